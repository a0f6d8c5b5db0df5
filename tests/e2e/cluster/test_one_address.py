"""The official client and REST calls behind a round-robin TCP load balancer."""

import itertools
import ssl
from collections.abc import Callable
from pathlib import Path

import pulsar

from harness.cluster import BROKERS, Broker, Cluster
from harness.presets import variables
from harness.rest import Admin
from harness.security import LOCALHOST, LOOPBACK, token, write_certificates, write_files
from harness.server import TLS_PORTS

from .load_balancer import LoadBalancer

PARTITIONS = 12
SHORT_LEASE = variables("broker", lease_ms="3000", metadata_call_timeout_ms="1000")
QUIET = pulsar.ConsoleLogger(pulsar.LoggerLevel.Error)


class Traffic:
    """A producer and a consumer of a partitioned topic."""

    def __init__(self, client: pulsar.Client, topic: str) -> None:
        self.consumer = client.subscribe(topic, "s")
        self.producer = client.create_producer(topic, send_timeout_millis=0)
        self.numbers = itertools.count()

    def round_trip(self) -> None:
        missing = {b"%d" % next(self.numbers) for _ in range(2 * PARTITIONS)}
        for payload in missing:
            self.producer.send_async(payload, lambda *_: None)
        while missing:
            message = self.consumer.receive(90_000)
            missing.discard(message.data())
            self.consumer.acknowledge(message)


def spread_partitions(admin: Admin, brokers: list[Broker], client_of: Callable[[str], pulsar.Client]) -> None:
    """Creates the topic `t` and looks its partitions up at both brokers, so that each owns some."""
    admin("PUT", "persistent/public/default/t/partitions", PARTITIONS)
    clients = [client_of(broker.url) for broker in brokers]
    for index in range(PARTITIONS):
        clients[index % 2].create_producer(f"t-partition-{index}").close()
    for client in clients:
        client.close()
    partitions = admin("GET", "persistent/public/default/t/partitioned-stats")["partitions"].values()
    owners = {partition.get("ownerBroker") for partition in partitions} - {None}
    assert len(owners) == 2, owners


def check_relayed(admin: Admin, balancer: LoadBalancer) -> None:
    """Checks that single-topic calls are answered without a redirect, and that no client bypassed the balancer."""
    for index in range(PARTITIONS):
        stats = admin("GET", f"persistent/public/default/t-partition-{index}/stats")
        addresses = {publisher["address"] for publisher in stats["publishers"]}
        assert addresses and addresses <= balancer.sources, (addresses, balancer.sources)


def plain_client(url: str) -> pulsar.Client:
    return pulsar.Client(url, logger=QUIET)


def test_default_settings_on_loopback(binary: str, etcd: str, tmp_path: Path) -> None:
    with Cluster(binary, tmp_path, etcd) as local:
        local.start(brokers=0)
        brokers = [local.start_broker(name) for name in BROKERS]
        spread_partitions(Admin(brokers[0].http), brokers, plain_client)
        balancer = LoadBalancer([broker.url for broker in brokers])
        # Whether a connection reaches the owner or is relayed depends on its turn, so use several clients.
        for _ in range(3):
            client = plain_client(balancer.url)
            Traffic(client, "t").round_trip()
            client.close()


def certificates(root: Path) -> dict[str, str]:
    """Writes the files of both CAs, and returns the settings for mutual TLS."""
    write_files(root)
    write_certificates(root, "cluster", node=[LOCALHOST, LOOPBACK])
    files = {"ca": "cluster.pem", "cert": "node.pem", "key": "node.key"}
    return {f"tls_cluster_{key}_file": str(root / name) for key, name in files.items()}


def test_relay_with_tls_and_authentication(binary: str, etcd: str, tmp_path: Path) -> None:
    root = tmp_path
    mutual_tls = certificates(root)
    files = {"tls_cert": "server.pem", "tls_key": "server.key", "tls_ca": "ca.pem", "auth_token_secret_key": "secret.key"}
    settings = mutual_tls | {f"{key}_file": str(root / name) for key, name in files.items()}
    # `node` is the name in the brokers' own certificate, which a relayed client must not inherit.
    settings["auth_super_users"] = "admin,node"
    flags = "--relay --no-plain-ports --advertised-host localhost".split()
    trust = {"tls_trust_certs_file_path": str(root / "ca.pem"), "tls_validate_hostname": True, "logger": QUIET}
    certificate = pulsar.AuthenticationTLS(str(root / "app.pem"), str(root / "app.key"))
    environment = SHORT_LEASE | variables("bookie", **mutual_tls) | variables("broker", **settings)
    with Cluster(binary, root, etcd, settings=environment, broker_ports=TLS_PORTS) as local:
        local.start(brokers=0)
        brokers = [local.start_broker(name, *flags) for name in BROKERS]
        balancer = LoadBalancer([broker.url for broker in brokers])
        tls = ssl.create_default_context(cafile=root / "ca.pem")
        admin = Admin(LoadBalancer([broker.http for broker in brokers]).url, token("admin"), tls)
        admin("POST", "namespaces/public/default/permissions/app", ["produce", "consume"])
        as_admin = pulsar.AuthenticationToken(token("admin"))
        spread_partitions(admin, brokers, lambda url: pulsar.Client(url, authentication=as_admin, **trust))
        for authentication in (pulsar.AuthenticationToken(token("app")), certificate):
            client = pulsar.Client(balancer.url, authentication=authentication, **trust)
            traffic = Traffic(client, "t")
            traffic.round_trip()
            check_relayed(admin, balancer)
            if authentication is certificate:
                local.kill(BROKERS[0])
                traffic.round_trip()
            client.close()
