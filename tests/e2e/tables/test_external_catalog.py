"""Tables in Iceberg's own implementation of the REST catalog."""

from dataclasses import replace
from pathlib import Path

import pytest

from clients.java_program import JavaProgram
from e2e.kafka.clients import Kafka, numbered
from harness import tools
from harness.names import NAMESPACE
from harness.ports import free_port
from harness.presets import standalone, variables
from harness.rest import request
from harness.waiting import wait_until

from . import engines, faulty_worker
from .engines import Address
from .table import Table

# What the catalog's OAuth endpoint gives the client `geminga`.
TOKEN = "client-credentials-token:sub=geminga"


def start_catalog(port: int, directory: Path) -> JavaProgram:
    project = tools.CLIENTS / "java-iceberg"
    jars = tools.install_jars("iceberg-catalog", engines.ICEBERG_VERSION, project / "catalog.pom.xml")
    tools.compile_java(jars, directory, project / "Catalog.java")
    catalog = JavaProgram(f"{directory}:{jars}/*", "Catalog", str(port), str(directory), TOKEN)
    assert catalog.read() == "ready"
    return catalog


@pytest.mark.slow(1)
def test_an_external_catalog(binary: str, tables_program: str, tmp_path: Path, long: bool) -> None:
    port = free_port()
    url, program = f"http://127.0.0.1:{port}", str(faulty_worker.install(tmp_path, tables_program))
    server = standalone(binary, tmp_path, "kafka")
    server.environment |= variables("standalone_broker_tables", catalog_url=url, program=program)
    (credential := tmp_path / "credential").write_text("geminga:secret\n")
    login = {"catalog_oauth_url": f"{url}/v1/oauth/tokens", "catalog_credential_file": str(credential)}
    server.environment |= variables("standalone_broker_tables", **login)
    with server, Kafka(server.address) as kafka:
        topic, records = kafka.topic(), numbered(4)
        table = Table.of(server, f"{NAMESPACE}/{topic}")
        table = replace(table, address=Address(url, "", "public.default", topic, TOKEN), readers=engines.selected(long))
        with start_catalog(port, tmp_path):
            kafka.write(topic, records[:1])
            table.enable()
            table.copied(1)
            assert request(server.http, "GET", f"/iceberg/v1/public/namespaces/default/tables/{topic}")[0] == 404
        kafka.write(topic, records[1:2])
        status = table.wait_for(lambda status: status.get("error"), "the failure shows")
        assert "catalog did not answer" in status["error"] and status["lagMessages"] == 1
        faulty_worker.plan(tmp_path, "worker", "after")
        with start_catalog(port, tmp_path):
            table.copied(2)
            # Another engine commits between ours.
            engines.pyiceberg_table(table.address).delete("_offset = 0")
            kafka.write(topic, records[2:])
            wait_until(lambda: len(engines.pyiceberg(table.address)) >= 3, "the messages are copied")
            assert table.values(3) == [{"value": record.value} for record in records[1:]]
            table.call("DELETE", "partitions?force=true")
            catalog = engines.pyiceberg_catalog(table.address)
            wait_until(lambda: not catalog.list_tables(("public", "default")), "the table is dropped")
