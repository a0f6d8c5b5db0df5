"""Writes `0.3/level-6.tar.xz`: a cluster with the state that is converted at level 7. Usage: level_6.py BINARY_OF_0_3"""

import base64
import json
import os
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

from e2e.amqp.clients import Amqp
from e2e.tiering.history import History, etcd_key
from harness.cluster import Cluster
from harness.presets import variables
from harness.rest import call
from harness.waiting import wait_until

from . import etcd_dump
from .deployment import BOOKIES, Deployment
from .make_fixtures import assert_portable, pack
from .releases import RELEASES

LEDGERS = 70


def deployment(binary: str, directory: Path) -> Deployment:
    """Has the settings of release 0.2, and one message in each ledger."""
    server = Deployment(binary, directory, "cluster", RELEASES[1], None)
    server.settings |= variables("broker", service_ledger_entries="1")
    return server


def fill(server: Deployment) -> None:
    """Leaves a topic whose record and view list all its ledgers, and a namespace that was deleted without a tombstone."""
    server.rest("POST", "namespaces/public/default/retention", {"retentionTimeInMinutes": -1, "retentionSizeInMB": -1})
    topic = History(server.url, server.http)
    with topic.client() as client:
        producer = client.create_producer(topic.name)
        for number in range(LEDGERS):
            producer.send(b"%d" % number, partition_key=str(number))
    topic.rest("PUT", "/compaction")
    wait_until(lambda: topic.rest("GET", "/compaction")["status"] == "SUCCESS", "the topic is compacted")
    for name in ("kept", "deleted"):
        server.rest("PUT", f"namespaces/public/{name}")
        with Amqp(server.addresses["amqp"]) as amqp:
            amqp.channel(virtual_host=f"public/{name}").exchange_declare("orders", durable=True)
    server.rest("DELETE", "namespaces/public/deleted")


def main(binary: str) -> None:
    with TemporaryDirectory() as path, deployment(os.path.abspath(binary), directory := Path(path)) as server:
        nodes = server.nodes
        assert isinstance(nodes, Cluster)
        level = {"key": etcd_key(nodes, "level/cluster"), "value": base64.b64encode(b"6").decode()}
        call(nodes.etcd_url, "POST", "/v3/kv/put", level)
        server.start(None)
        fill(server)
        view = History(server.url, server.http).rest("GET", "/internalStats")["compactedLedger"]["ledgerId"]
        server.stop()
        (directory / "expected.json").write_text(json.dumps({"etcd": etcd_dump.dump(nodes.etcd_url), "view": view}))
        pack(directory, [*BOOKIES, "expected.json"], archive := RELEASES[2].directory / "level-6.tar.xz")
        assert_portable(archive, [directory, Path.home()])


if __name__ == "__main__":
    main(sys.argv[1]) if len(sys.argv) == 2 else sys.exit(__doc__)
