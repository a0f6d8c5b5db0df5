"""Configures the harness's server or cluster for a fixture, in the same way for writing and for reading it."""

from contextlib import ExitStack, contextmanager
from typing import NamedTuple

from harness.cluster import Cluster
from harness.presets import write_config
from harness.rest import call
from harness.server import Server
from harness.waiting import TIMEOUT_S

STORE = '{ journal_file_size = "1 MiB", disk_reserve = "1 MiB", disk_enough = "64 MiB" }'
SERVICE = '{ max_message_size = "192 KiB", cursor_write_ms = 20, delay_buffer_entries = 16 }'
SETTINGS = f"""\
standalone.bookie = {STORE}
standalone.broker = {SERVICE}
bookie.max_message_size = "192 KiB"
bookie.store = {STORE}
broker.service = {SERVICE}
"""
BOOKIES = ["bookie-0", "bookie-1", "bookie-2"]


class Endpoints(NamedTuple):
    """The URLs of a ready line, and `host:port` for each scheme."""

    url: str
    http: str
    addresses: dict[str, str]

    def rest(self, method, path, body=None):
        return call(self.http, method, f"/admin/v2/{path}", body)


def endpoints(ready_line):
    urls = [word for word in ready_line.split() if "://" in word]
    return Endpoints(*urls[:2], dict(url.split("://") for url in urls))


@contextmanager
def prepare(binary, directory, kind, ports, bucket):
    """Yields a `Server` that is not started, or a `Cluster` in which only etcd runs."""
    offload = [f'{role}.offload = {{ url = "file://{bucket}", deletion_lag_s = 0 }}\n' for role in ("standalone", "broker")]
    config = write_config(directory, SETTINGS + "".join(offload if bucket else []))
    with ExitStack() as stack:
        if kind == "cluster":
            cluster = stack.enter_context(Cluster(binary, directory, config=config, broker_ports=ports, name="upgrade"))
            cluster.start_etcd()
            yield cluster
        else:
            yield stack.push(Server(binary, directory / "data", config, ports=ports))


def start(nodes, environment):
    if isinstance(nodes, Server):
        nodes.environment = environment
        nodes.start()
    else:
        nodes.settings = environment
        # The broker starts last: until a bookie is ready, etcd holds the port of its previous run.
        for name in BOOKIES:
            nodes.start_bookie(name)
        nodes.start_broker("broker")
    return endpoints(nodes.ready_line)


def stop(nodes):
    """Sends SIGTERM. etcd keeps running."""
    if isinstance(nodes, Server):
        nodes.stop(TIMEOUT_S)
        assert nodes.process.returncode == 0, f"exit status {nodes.process.returncode} after SIGTERM"
    else:
        for name in ["broker", *BOOKIES]:
            nodes.terminate(name)
