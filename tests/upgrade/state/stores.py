"""A tenant's own object store, with ledgers and with the copies of a topic's schema and compacted view."""

import json

from .. import traffic
from ..contents import SCHEMAS
from ..deployment import Deployment

# `traffic.publish` gives the fourth message of a call the key of the first.
OLD = [json.dumps({"text": f"old {number}"}) for number in range(4)]
NEW = json.dumps({"text": "new"})


def append_and_offload(server: Deployment, topic: str, payloads: list[str]) -> None:
    with traffic.connect(server.url) as client:
        traffic.publish(client, topic, payloads, SCHEMAS[0])
    server.rest("PUT", f"persistent/{topic}/compaction")
    traffic.await_status(server, f"persistent/{topic}/compaction")
    server.rest("PUT", f"persistent/{topic}/unload")
    before = set(server.directory.glob("tenant-bucket/**/*"))
    server.geminga("admin", "offload", topic)
    traffic.await_status(server, f"persistent/{topic}/offload")
    assert set(server.directory.glob("tenant-bucket/**/*")) - before, "nothing was written to the tenant's store"


def check(server: Deployment, topic: str, messages: list[str], view: list[str]) -> None:
    assert traffic.payloads(server, topic, messages[-1]) == messages
    assert traffic.payloads(server, topic, messages[-1], is_read_compacted=True) == view
    assert json.loads(server.rest("GET", f"schemas/{topic}/schema")["data"]) == SCHEMAS[0]


def write(server: Deployment, name: str) -> None:
    append_and_offload(server, f"{traffic.create_namespace(server, name, retention_policies=traffic.FOREVER)}/orders", OLD)


def after_upgrade(server: Deployment, name: str, saved: None) -> None:
    check(server, f"{name}/main/orders", OLD, OLD[1:])
    append_and_offload(server, f"{name}/main/orders", [NEW])


def after_restart(server: Deployment, name: str, saved: None) -> None:
    check(server, f"{name}/main/orders", [*OLD, NEW], [*OLD[1:3], NEW])


def after_rebuild(server: Deployment, name: str, saved: None) -> None:
    check(server, f"{name}/main/orders", OLD, OLD[1:])
