"""Compaction, the deletion of files, `fsck`, and tables in S3."""

import os
import shutil
from dataclasses import replace
from pathlib import Path

import pytest

from e2e.kafka.clients import Kafka, numbered
from e2e.tiering.s3 import KEYS, S3, tiering
from harness.names import NAMESPACE
from harness.presets import standalone, variables, write_config
from harness.processes import capture
from harness.server import PLAIN_PORTS, Server
from harness.waiting import wait_until

from . import engines
from .table import Table

pytestmark = [pytest.mark.usefixtures("tables_program"), pytest.mark.slow(1.5)]


def fsck(server: Server) -> tuple[int, str]:
    flags = ["--role=standalone", f"--config={server.config}", f"--data-dir={server.data_dir}"]
    return capture(server.binary, "admin", "storage", "fsck", *flags, environment=server.environment)


def test_small_files_are_merged_and_unreferenced_ones_deleted(binary: str, tmp_path: Path, long: bool) -> None:
    server = standalone(binary, tmp_path, "kafka")
    server.environment |= variables("standalone_broker_tables", snapshot_age_s="10")
    with server, Kafka(server.address) as kafka:
        table = replace(Table.of(server, f"{NAMESPACE}/{kafka.topic()}"), readers=engines.selected(long))
        table.enable()
        records = numbered(8)
        for count, record in enumerate(records, 1):
            kafka.write(table.topic, [record])
            table.wait_for(lambda status, count=count: status["rows"] == count, "the message is copied")  # type: ignore[misc]
            if count == 1:
                # A crash leaves such a file.
                (first,) = table.files("data/*")
                shutil.copy(first, first.with_name(f"{first.name.split('-')[0]}-{'0' * 16}.parquet"))
        # There is one file for each day, if midnight has passed during the test.
        days = {row["_publish_time"].date() for row in table.rows()}
        if len(days) == 1:
            table.wait_for(lambda status: status["files"] == 1, "the files are merged")
            wait_until(lambda: len(table.files("data/*")) == 1, "the other files are deleted")
            assert len(engines.pyiceberg_table(table.address).snapshots()) == 1
        assert table.values(8) == [{"value": record.value} for record in records]

        kept = max(table.files("data/*"))
        server.stop()
        status, output = fsck(server)
        assert status == 0, output
        kept.unlink()
        status, output = fsck(server)
        assert status == 3 and f"{kept.name} is missing" in output, output


def test_a_table_in_s3(binary: str, s3: None, tmp_path: Path) -> None:
    store = S3(tmp_path).start()
    server = Server(
        binary, tmp_path / "data", write_config(tmp_path, tiering(store.port)), ports=["kafka", *PLAIN_PORTS], environment=KEYS
    )
    try:
        with server, Kafka(server.address) as kafka:
            table = Table.of(server, f"{NAMESPACE}/{kafka.topic()}")
            login = (f"http://127.0.0.1:{store.port}", KEYS["AWS_ACCESS_KEY_ID"], KEYS["AWS_SECRET_ACCESS_KEY"])
            table = replace(table, address=table.address._replace(s3=login), readers=engines.selected(long=False))
            # They need a multipart upload.
            records = [record._replace(value=os.urandom(900_000)) for record in numbered(20)]
            kafka.write(table.topic, records)
            table.enable()
            assert [row["value"] for row in table.copied(20)] == [record.value for record in records]
            table.call("DELETE", "partitions?force=true")
            wait_until(lambda: not any("/tables/" in name for name in store.objects()), "the files are deleted")
    finally:
        store.stop()
