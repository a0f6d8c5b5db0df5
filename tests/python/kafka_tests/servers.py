"""A standalone server and a cluster of two brokers, with Kafka ports that stay the same across restarts."""

import re
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from bench import tools
from brokers import Admin
from nodes import Nodes
from nodes_workload import SETTINGS
from ports import free_port
from secure_clients import token, write_files
from server import Server

from .clients import TIMEOUT_S

TOPICS = "persistent/public/default"
# Small enough that most cases cross ledger boundaries.
CONFIG = """
[standalone]
broker = {{ ledger_entries = 10, max_message_size = "1MiB" }}
offload = {{ url = "file://{root}/bucket", deletion_lag_s = 0 }}
"""
SECURE_CONFIG = """
[standalone]
advertised_host = "localhost"
pulsar_tls_port = 0
https_port = 0
tls = {{ cert_file = "{root}/server.pem", key_file = "{root}/server.key", ca_file = "{root}/ca.pem" }}
auth = {{ token_secret_key_file = "{root}/secret.key", super_users = ["admin"] }}
"""
BROKERS = ["broker-0", "broker-1"]


class Standalone(Server):
    """With `secure`, it has authentication and a TLS port, and `root` holds the files of secure_clients.py."""

    def __init__(self, binary: str, root: Path, secure: bool) -> None:
        port, tls_port = free_port(), free_port()
        self.root, self.address, self.tls_address = root, f"127.0.0.1:{port}", f"localhost:{tls_port}"
        flags = ["--kafka-port", str(port)]
        if secure:
            write_files(root)
            flags += ["--kafka-tls-port", str(tls_port)]
        (root / "bucket").mkdir()
        (root / "geminga.toml").write_text((SECURE_CONFIG if secure else CONFIG).format(root=root))
        super().__init__(binary, str(root / "data"), str(root / "geminga.toml"), flags=flags)
        self.rest = Admin(f"http://127.0.0.1:{self.ports[1]}", token("admin") if secure else "")

    def restart(self) -> None:
        """Kills the server with SIGKILL and starts it again."""
        self.kill()
        self.start()

    def create_tenant(self, tenant: str) -> str:
        """Creates a tenant, whose admin role is `TENANT-admin`, with one namespace. Returns the namespace."""
        self.rest("PUT", f"tenants/{tenant}", {"allowedClusters": ["standalone"], "adminRoles": [f"{tenant}-admin"]})
        self.rest("PUT", f"namespaces/{tenant}/main")
        return f"{tenant}/main"


class Cluster(Nodes):
    @property
    def bootstrap(self) -> str:
        return ",".join(self.address(name, "kafka") for name in BROKERS)

    def start_broker(self, name: str) -> None:
        self.start_node(
            name, "broker", " ".join(f"--{kind}-port {self.ports[name, kind]}" for kind in ("pulsar", "http", "kafka"))
        )

    def place(self, partition: str, broker: str) -> None:
        """Moves the bundle of a partition to a broker."""
        if (owner := self.owner(partition, broker)) != broker:
            self.move(self.bundle(partition, broker), owner, broker)


def get_text(url: str) -> str:
    with urllib.request.urlopen(url, timeout=TIMEOUT_S) as response:
        return str(response.read(), "utf-8")


def metric(url: str, name: str) -> list[float]:
    """Returns the values of all series of a metric."""
    return [float(value) for value in re.findall(rf"\n{name}(?:{{.*}})? (\S+)", get_text(f"{url}/metrics"))]


def assert_no_panic(root: Path) -> None:
    for log in root.glob("*.log"):
        assert "panicked" not in log.read_text(errors="replace"), f"see the panic in {log}"


@contextmanager
def start_standalone(binary: str, root: Path, secure: bool = False) -> Iterator[Standalone]:
    server = Standalone(binary, root, secure)
    try:
        yield server.start()
    finally:
        if server.process:
            server.kill()
    assert_no_panic(root)


@contextmanager
def start_cluster(binary: str, root: Path) -> Iterator[Cluster]:
    with Cluster(binary, root, SETTINGS | {"GEMINGA_BROKER_LEASE_MS": "6000"}) as cluster:
        cluster.start_cluster(tools.etcd(), etcd_members=1, bookies=3, brokers=len(BROKERS))
        yield cluster
    assert_no_panic(root)
