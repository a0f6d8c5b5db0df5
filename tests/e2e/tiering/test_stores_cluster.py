"""A tenant's own store in a cluster."""

import subprocess
from contextlib import closing
from pathlib import Path

import pytest

from e2e.topics.context import Context
from harness.cluster import BROKERS, Cluster
from harness.presets import NO_BALANCING, SMALL_FILES, write_config
from harness.waiting import TIMEOUT_S, wait_until

from .test_stores import RECORDS
from .tiered import objects

TOPIC = "persistent://public/default/orders"
DEFAULT = """
[broker.offload]
url = "file://{root}/default"
deletion_lag_s = 0
removal_grace_s = 0
settle_s = 1
sweep_interval_s = 1
"""
NAMED = DEFAULT + 'stores = [{{ name = "own", url = "file://{root}/own", tenants = ["public"] }}]'


@pytest.mark.usefixtures("etcd")
def test_a_topic_keeps_its_store_on_every_broker(binary: str, tmp_path: Path) -> None:
    def configure(text: str) -> Path:
        return write_config(tmp_path, text.format(root=tmp_path))

    def admin(*arguments: str) -> tuple[int, str]:
        environment = {"GEMINGA_BROKER_CLUSTER": cluster.name, "GEMINGA_BROKER_METADATA_URL": f"etcd:{cluster.etcd_url}"}
        done = subprocess.run([binary, "admin", *arguments], env=environment, capture_output=True, text=True, timeout=TIMEOUT_S)
        return done.returncode, done.stdout + done.stderr

    def fsck(text: str) -> tuple[int, str]:
        return admin("storage", "fsck", "--verify", "--role=broker", f"--config={configure(text)}")

    def offload_on(broker: str) -> tuple[int, str]:
        context.unload(TOPIC)
        cluster.place("orders", broker)
        return admin("offload", TOPIC, "--wait", f"--http={context.http}")

    with Cluster(binary, tmp_path, settings=SMALL_FILES | NO_BALANCING, config=configure(NAMED)) as cluster:
        cluster.start(len(BROKERS))
        with closing(Context(cluster.url, cluster.http, "public/tiered", tmp_path)) as context:
            context.subscribe(TOPIC).close()
            for broker, records in zip(BROKERS, [RECORDS[:5], RECORDS[5:10]], strict=True):
                context.publish(TOPIC, records)
                assert offload_on(broker)[0] == 0
            assert "GM-6012" in fsck(DEFAULT)[1]

            configure(DEFAULT)
            cluster.start_broker("broker-lacking")
            cluster.place("orders", "broker-lacking")
            context.publish(TOPIC, RECORDS[10:])
            code, output = offload_on("broker-lacking")
            assert code != 0 and "'own' is not configured" in output, output
            status, text = context.request("GET", f"{TOPIC}/examinemessage?initialPosition=earliest&messagePosition=1")
            assert status >= 500 and "'own' is not configured" in text, text

            assert offload_on(BROKERS[0])[0] == fsck(NAMED)[0] == 0
            assert context.read(TOPIC) == RECORDS
            assert len(objects(tmp_path / "own")) == 3 and not objects(tmp_path / "default")
            cluster.place("orders", "broker-lacking")
            context.call("DELETE", f"{TOPIC}?force=true")
            wait_until(lambda: not objects(tmp_path / "own"), "another broker has deleted the objects")
