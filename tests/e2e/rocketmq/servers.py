"""The servers as the cases see them."""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from benchmarks import apache_rocketmq
from benchmarks.rocketmq_admin import DELAY_MS, MAX_CHECKS, Admin, GemingaAdmin, RocketMqAdmin
from harness.cluster import BROKERS, Cluster

# These shorten RocketMQ's timers to those that the cases set on Geminga.
BROKER: apache_rocketmq.Settings = {
    "transactionTimeOut": DELAY_MS,
    "transactionCheckInterval": 5 * DELAY_MS,  # It must exceed the 3 s for which RocketMQ buffers decisions.
    "transactionCheckMax": MAX_CHECKS,
}
PROXY: apache_rocketmq.Settings = {"minInvisibleTimeMillsForRecv": 1000, "grpcClientConsumerMinLongPollingTimeoutMillis": 200}


@dataclass
class Target:
    """One or two brokers of Geminga, or Apache RocketMQ."""

    addresses: list[str]
    admin: Admin

    @property
    def name_servers(self) -> str:
        return self.admin.name_server if isinstance(self.admin, RocketMqAdmin) else ";".join(self.addresses)

    @property
    def remoting_addresses(self) -> list[str]:
        return [f"127.0.0.1:{self.admin.port}"] if isinstance(self.admin, RocketMqAdmin) else self.addresses


def cluster_admin(cluster: Cluster) -> GemingaAdmin:
    return GemingaAdmin(lambda method, path, body: cluster.rest(BROKERS[0], method, f"/admin/v2/{path}", body))


@contextmanager
def start_reference(root: Path) -> Iterator[Target]:
    with apache_rocketmq.standalone(root, apache_rocketmq.SHORT_RUN_OPTIONS, BROKER, PROXY) as (service, admin):
        yield Target([service.address], admin)
