"""A standalone server and a cluster of two brokers, with a protocol's ports, which stay the same across restarts.

`protocol` names one protocol, or several with spaces between them. `address` and `addresses` are those of the first.
"""

import re
import signal
import ssl
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from bench import tools
from brokers import Admin
from nodes import NAMESPACE, Nodes
from nodes_workload import SETTINGS
from ports import free_port
from secure_clients import token, write_files
from server import Server

from .common import TIMEOUT_S, unique, wait_until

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
# The cases place the bundles themselves.
NO_BALANCING = {f"GEMINGA_BROKER_SERVICE_BALANCER_AUTO_{action}": "false" for action in ("MOVE", "SPLIT")}
# The NAME in each flag `--NAME-port` of a protocol that has several ports.
PORTS = {"nsq": ["nsq", "nsq-http"]}
# The same for TLS, unless it is `PROTOCOL-tls`. NSQ and RocketMQ accept TLS on their main port.
TLS_PORTS = {"nsq": ["nsq", "nsq-https"], "rocketmq": ["rocketmq"]}


def port_names(protocol: str) -> list[str]:
    return [name for each in protocol.split() for name in PORTS.get(each, [each])]


def tls_port_names(protocol: str) -> list[str]:
    return [name for each in protocol.split() for name in TLS_PORTS.get(each, [f"{each}-tls"])]


class Standalone(Server):
    """With `secure`, it has authentication and a TLS port, and `root` holds the files of secure_clients.py."""

    def __init__(self, binary: str, root: Path, protocol: str, secure: bool) -> None:
        plain, tls = port_names(protocol), tls_port_names(protocol)
        self.root, self.port_of = root, {name: free_port() for name in {*plain, *tls}}
        self.address, self.tls_address = self.address_of(plain[0]), f"localhost:{self.port_of[tls[0]]}"
        flags = [f"--{name}-port={port}" for name, port in self.port_of.items() if secure or name in plain]
        if secure:
            write_files(root)
        (root / "bucket").mkdir()
        (root / "geminga.toml").write_text((SECURE_CONFIG if secure else CONFIG).format(root=root))
        super().__init__(binary, str(root / "data"), str(root / "geminga.toml"), flags=flags)
        self.rest = Admin(f"http://127.0.0.1:{self.ports[1]}", token("admin") if secure else "")

    def address_of(self, port_name: str) -> str:
        return f"127.0.0.1:{self.port_of[port_name]}"

    def restart(self) -> None:
        """Kills the server with SIGKILL and starts it again."""
        self.kill()
        self.start()

    def tls_context(self, with_certificate: bool = False) -> ssl.SSLContext:
        """The client certificate has the role `app`."""
        context = ssl.create_default_context(cafile=self.root / "ca.pem")
        if with_certificate:
            context.load_cert_chain(self.root / "app.pem", self.root / "app.key")
        return context

    def create_tenant(self, tenant: str) -> str:
        """Creates a tenant, whose admin role is `TENANT-admin`, with one namespace. Returns the namespace."""
        self.rest("PUT", f"tenants/{tenant}", {"allowedClusters": ["standalone"], "adminRoles": [f"{tenant}-admin"]})
        self.rest("PUT", f"namespaces/{tenant}/main")
        return f"{tenant}/main"

    def tenant_with_quota(self, **quota: int) -> tuple[str, str]:
        """Returns the admin role and the namespace of a new tenant."""
        tenant = unique("tenant")
        namespace = self.create_tenant(tenant)
        self.rest("POST", f"tenants/{tenant}/quota", quota)
        return f"{tenant}-admin", namespace


class Cluster(Nodes):
    """Its brokers always have a Kafka port too."""

    def __init__(self, binary: str, root: Path, protocol: str, lease_ms: int) -> None:
        super().__init__(binary, root, SETTINGS | NO_BALANCING | {"GEMINGA_BROKER_LEASE_MS": str(lease_ms)})
        self.protocols = {"pulsar", "http", "kafka", *port_names(protocol)}
        self.addresses = [self.address(name, port_names(protocol)[0]) for name in BROKERS]

    @property
    def bootstrap(self) -> str:
        return ",".join(self.address(name, "kafka") for name in BROKERS)

    def start_broker(self, name: str) -> None:
        self.start_node(name, "broker", " ".join(f"--{kind}-port {self.ports[name, kind]}" for kind in self.protocols))

    def place(self, partition: str, broker: str) -> None:
        """Moves the bundle of a partition to a broker."""
        if (owner := self.owner(partition, broker)) != broker:
            self.move(self.bundle(partition, broker), owner, broker)

    def spread_bundles(self) -> None:
        """Gives each broker half of the default namespace's bundles."""
        count = self.rest(BROKERS[0], "GET", f"/admin/v2/namespaces/{NAMESPACE}/bundles")["numBundles"]
        topics: dict[str, str] = {}
        while len(topics) < count:
            topic = unique("probe")
            topics[self.bundle(topic, BROKERS[0])] = topic
        for number, topic in enumerate(topics.values()):
            self.place(topic, BROKERS[number % 2])

    def swap_bundles(self) -> None:
        owned = {broker: self.owned_bundles(broker) for broker in BROKERS}
        for source, destination in (BROKERS, BROKERS[::-1]):
            for bundle in owned[source]:
                self.move(bundle, source, destination)

    def split_bundles(self) -> None:
        for bundle in {bundle for broker in BROKERS for bundle in self.owned_bundles(broker)}:
            self.split(bundle, BROKERS[0])

    @contextmanager
    def suspended(self, *names: str) -> Iterator[None]:
        with ExitStack() as stack:
            for name in names:
                self.running[name].send_signal(signal.SIGSTOP)
                stack.callback(self.running[name].send_signal, signal.SIGCONT)
            yield

    def freeze(self, broker: str, other: str) -> None:
        """Suspends a broker until its lease has expired and the other has taken one of its bundles."""
        bundles = set(self.owned_bundles(broker))
        with self.suspended(broker):
            wait_until(lambda: bundles.intersection(self.owned_bundles(other)), "the other broker takes over")

    def metric(self, name: str) -> list[float]:
        return [value for broker in BROKERS for value in metric(self.http_url(broker), name)]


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
def start_standalone(binary: str, root: Path, protocol: str, *flags: str, secure: bool = False) -> Iterator[Standalone]:
    server = Standalone(binary, root, protocol, secure)
    server.flags += flags
    try:
        yield server.start()
    finally:
        if server.process:
            server.kill()
    assert_no_panic(root)


@contextmanager
def cluster_up(binary: str, root: Path, protocol: str) -> Iterator[str]:
    """Runs `geminga cluster up`, and yields the protocol's address from its ready line."""
    ports = [f"--{kind}-port=0" for kind in ("pulsar", "http", *port_names(protocol))]
    try:
        ready = tools.output(binary, "cluster", "up", "--dir", root, "--etcd", tools.etcd(), *ports)
        yield ready.split(f"{port_names(protocol)[0]}://")[1].split()[0]
    finally:
        tools.output(binary, "cluster", "down", "--dir", root)


@contextmanager
def start_cluster(binary: str, root: Path, protocol: str, lease_ms: int = 6000) -> Iterator[Cluster]:
    with Cluster(binary, root, protocol, lease_ms) as cluster:
        cluster.start_cluster(tools.etcd(), etcd_members=1, bookies=3, brokers=len(BROKERS))
        yield cluster
    assert_no_panic(root)
