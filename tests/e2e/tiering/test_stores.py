"""A store per tenant."""

from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

import pytest

from e2e.topics.context import Context, Record
from harness.names import payloads
from harness.waiting import wait_until

from .s3 import BUCKET, KEYS, S3, Proxy
from .tiered import Tiered, objects

RECORDS = [Record("", payload) for payload in payloads(15)]


def context_of(tiered: Tiered) -> closing[Context]:
    server = tiered.server
    return closing(Context(server.url, server.http, "public/tiered", server.root, server))


def filled_topic(tiered: Tiered, context: Context, tenant: str) -> str:
    topic = f"persistent://{tiered.server.create_tenant(tenant)}/orders"
    context.call("PUT", topic)
    context.call("PUT", f"{topic}/subscription/keep")
    context.publish(topic, RECORDS[:5])
    return topic


def directory_store(root: Path, name: str, *tenants: str) -> dict[str, object]:
    return {"name": name, "url": f"file://{root}/{name}", "tenants": tenants}


def test_objects_are_read_rebuilt_and_deleted_where_they_were_written(binary: str, tmp_path: Path) -> None:
    tiered = Tiered(binary, tmp_path)

    def counts() -> list[int]:
        return [len(objects(tmp_path / name)) for name in ("default", "one", "two")]

    with tiered.server, context_of(tiered) as context:
        topic = filled_topic(tiered, context, "acme-eu")
        tiered.offload(topic)
        for records, tenant, expected in [(RECORDS[5:10], "acme", [1, 1, 0]), (RECORDS[10:], "acme-*", [1, 1, 1])]:
            stores = [
                directory_store(tmp_path, "one", "a*"),
                directory_store(tmp_path, "two", tenant),
                directory_store(tmp_path, "unused"),
            ]
            tiered.configure(*stores)
            context.restart()
            context.publish(topic, records)
            tiered.offload(topic)
            assert counts() == expected
        tiered.lose_all_but_the_stores()

        tiered.configure(*stores[1:])
        assert "GM-6012" in tiered.storage("fsck", exit_code=1)
        context.restart()
        status, text = context.request("GET", f"{topic}/examinemessage?initialPosition=earliest&messagePosition=7")
        assert status >= 500 and "'one' is not configured" in text, text

        tiered.configure(*stores)
        (stray := tmp_path / "two/standalone/stray").write_text("x")
        assert "unknown: store two: standalone/stray" in tiered.storage("fsck", exit_code=4)
        stray.unlink()
        context.restart()
        assert context.read(topic) == RECORDS
        context.call("DELETE", f"{topic}?force=true")
        wait_until(lambda: counts() == [0, 0, 0], "all stores are empty")


def test_a_wrong_store_stops_only_its_tenants(binary: str, tmp_path: Path) -> None:
    tiered = Tiered(binary, tmp_path)
    tiered.configure(directory_store(tmp_path, "one", "acme"))
    with tiered.server, context_of(tiered) as context:
        topic, other = filled_topic(tiered, context, "acme"), filled_topic(tiered, context, "other")
        tiered.offload(topic)
        context.publish(topic, RECORDS[5:])
        (tmp_path / "one").rename(tmp_path / "moved")
        context.restart()
        tiered.start_offload(topic)
        assert "GM-6011" in tiered.offload_error(topic)
        assert "store one: GM-6011" in " ".join(tiered.admin("doctor", f"--http={tiered.server.http}")[1].split())
        tiered.offload(other)
        assert len(objects(tmp_path / "default")) == 1 and not (tmp_path / "one").exists()
        (tmp_path / "moved").rename(tmp_path / "one")
        tiered.offload(topic)
        assert context.read(topic) == RECORDS


class KeyRecorder(Proxy):
    """Records the bucket and the KMS key of each upload."""

    def __init__(self, port: int) -> None:
        self.keys: set[tuple[str, str | None]] = set()
        super().__init__(port)

    def handle(self, request: Any) -> None:
        if request.command == "PUT":
            self.keys.add((request.path.split("/")[1], request.headers.get("x-amz-server-side-encryption-aws-kms-key-id")))
        super().handle(request)


@pytest.mark.usefixtures("s3")
def test_each_bucket_has_its_own_credentials_and_key(binary: str, tmp_path: Path) -> None:
    tiered, s3 = Tiered(binary, tmp_path, ledger_entries=1), S3(tmp_path)
    (tmp_path / "objects/encrypted").mkdir()
    with ExitStack() as stack:
        stack.callback(s3.stop)
        proxy = KeyRecorder(s3.start().port)
        stack.callback(proxy.stop)

        def store(tenant: str, path: str, **more: str) -> dict[str, object]:
            return {
                "name": tenant,
                "tenants": [tenant],
                "url": f"s3://{path}",
                "endpoint": f"http://127.0.0.1:{proxy.port}",
                **more,
            }

        encrypted = store("bank", "encrypted", env_prefix="OWN_", encryption_key="alias/bank")
        tiered.configure(store("acme", f"{BUCKET}/a", env_prefix="OWN_"), store("other", f"{BUCKET}/b"), encrypted)
        tiered.server.environment = dict.fromkeys(KEYS, "wrong") | {f"OWN_{name}": value for name, value in KEYS.items()}
        stack.enter_context(tiered.server)
        context = stack.enter_context(context_of(tiered))
        acme, other, bank = (filled_topic(tiered, context, tenant) for tenant in ("acme", "other", "bank"))

        for bucket, status in [("encrypted", 501), (BUCKET, 204)]:
            policy = {"managedLedgerOffloadBucket": bucket, "managedLedgerOffloadDeletionLagInMillis": 3_600_000}
            assert context.request("POST", f"{acme}/offloadPolicies", policy)[0] == status
        tiered.offload(acme)
        proxy.set()
        context.call("DELETE", f"{acme}/offloadPolicies")
        wait_until(lambda: len(proxy.seen) >= 12, "the objects are checked")
        assert proxy.seen == ["range", *["size", "range"] * 5, "range"], "one batch, between two reads of the identity"
        context.restart()
        assert context.read(acme) == RECORDS[:5]

        tiered.start_offload(other)
        assert "GM-4010" in tiered.offload_error(other)
        # The S3 server cannot encrypt, so only the request is checked.
        tiered.start_offload(bank)
        wait_until(lambda: len(proxy.keys) > 1, "the encrypted bucket has a request")
        assert proxy.keys == {(BUCKET, None), ("encrypted", "alias/bank")}
        assert not objects(tmp_path / "default")
