"""The replicating clusters, and the links between them."""

import contextlib
import socket
import threading
import urllib.error
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any

import pulsar

from e2e.cluster.load_balancer import LoadBalancer
from harness import waiting
from harness.rest import Admin
from harness.server import Server

# The limit for anything that must happen. Pulsar's replicator waits up to 60 s between attempts.
TIMEOUT_S = 120
# A REST error counts as "not yet", because the topic may be missing or moving.
wait_until = partial(waiting.wait_until, timeout=TIMEOUT_S, ignoring=(urllib.error.HTTPError,))


class Link(LoadBalancer):
    """The way into a cluster for other clusters' replicators."""

    def __init__(self, urls: list[str]) -> None:
        self.lock, self.is_cut = threading.Lock(), False
        self.sockets: list[socket.socket] = []
        super().__init__(urls)

    def connect(self) -> socket.socket | None:
        with self.lock, contextlib.suppress(OSError):
            if not self.is_cut and (connection := super().connect()):
                self.sockets.append(connection)
                return connection
        return None

    def cut(self) -> None:
        with self.lock:
            self.is_cut = True
            while self.sockets:
                with contextlib.suppress(OSError):
                    self.sockets.pop().shutdown(socket.SHUT_RDWR)

    def restore(self) -> None:
        self.is_cut = False


@dataclass
class Site:
    name: str
    url: str
    admin: Admin
    link: Link
    client: pulsar.Client
    # Kills a broker. None for Apache Pulsar.
    crash: Callable[[], None] | None

    def status(self, method: str, path: str, body: Any = None) -> int:
        """200 for any success."""
        try:
            self.admin(method, path, body)
        except urllib.error.HTTPError as error:
            return error.code
        return 200

    def stats(self, topic: str) -> Any:
        return self.admin("GET", f"persistent/{topic}/stats")

    def replicator(self, topic: str, target: "Site") -> Any:
        return self.stats(topic)["replication"].get(target.name, {})

    def await_replicated(self, topic: str, target: "Site") -> None:
        wait_until(lambda: self.replicator(topic, target).get("replicationBacklog") == 0, f"{self.name} has no backlog")

    def await_cause(self, topic: str, cause: str) -> None:
        path = f"persistent/{topic}/explain"
        wait_until(lambda: any(it["cause"] == cause for it in self.admin("GET", path)["findings"]), f"explain says {cause}")

    def publish(self, topic: str, payloads: Iterable[bytes], **options: Any) -> None:
        producer = self.client.create_producer(topic)
        for payload in payloads:
            producer.send(payload, **options)
        producer.close()

    def subscribe(self, topic: str, name: str = "s", **options: Any) -> pulsar.Consumer:
        return self.client.subscribe(topic, name, initial_position=pulsar.InitialPosition.Earliest, **options)

    def contents(self, topic: str) -> list[bytes]:
        """Everything that the topic holds now."""
        self.publish(topic, [b"end"], disable_replication=True)
        consumer = self.subscribe(topic, "contents")
        found = list(iter(lambda: receive(consumer).data(), b"end"))
        consumer.close()
        return found


def await_partitions(site: Site, topic: str, count: int) -> None:
    path = f"persistent/{topic}/partitions"
    wait_until(lambda: site.admin("GET", path)["partitions"] == count, f"{site.name} has {count} partitions")


def receive(consumer: pulsar.Consumer) -> pulsar.Message:
    return consumer.receive(TIMEOUT_S * 1000)


@dataclass
class World:
    """What one case starts. `pulsar` has the service URL and the HTTP URL of an Apache Pulsar."""

    binary: str
    directory: Path
    tenant: str
    pulsar: list[str] | None
    stack: contextlib.ExitStack = field(default_factory=contextlib.ExitStack)

    @property
    def namespace(self) -> str:
        return f"{self.tenant}/ns"

    def site(self, urls: list[str], admin: Admin, crash: Callable[[], None] | None, **options: Any) -> Site:
        name = admin("GET", "brokers/configuration/runtime")["clusterName"]
        logger = pulsar.FileLogger(pulsar.LoggerLevel.Warn, str(self.directory / "client.log"))
        client = pulsar.Client(urls[0], logger=logger, operation_timeout_seconds=TIMEOUT_S, **options)
        self.stack.callback(client.shutdown)
        return Site(name, urls[0], admin, Link(urls), client, crash)

    def server(self, name: str, settings: str = "ledger_entries = 300") -> Server:
        config = self.directory / f"{name}.toml"
        config.write_text(f'[standalone.broker]\nreplication_name = "{name}"\n{settings}\n')
        return self.stack.enter_context(Server(self.binary, self.directory / name, config))

    def standalone(self, name: str) -> Site:
        server = self.server(name)
        return self.site([server.url], server.rest, server.restart)

    def pair(self, start: Callable[[str], Site] | None = None) -> tuple[Site, Site]:
        """Two clusters that replicate the namespace. The second has the default name, and may be Apache Pulsar."""
        start = start or self.standalone
        east = start(f"east-{self.tenant}")
        west = self.site(self.pulsar[:1], Admin(self.pulsar[1]), None) if self.pulsar else start("standalone")
        self.join(east, west)
        return east, west

    def join(self, *sites: Site) -> None:
        names = [site.name for site in sites]
        for site in sites:
            for other in sites:
                if other.name not in site.admin("GET", "clusters"):
                    site.admin(
                        "PUT", f"clusters/{other.name}", {"brokerServiceUrl": other.link.url, "serviceUrl": other.admin.url}
                    )
            site.admin("PUT", f"tenants/{self.tenant}", {"allowedClusters": names, "adminRoles": ["replicator"]})
            retention = {"retentionTimeInMinutes": -1, "retentionSizeInMB": -1}
            policies = {"replication_clusters": [site.name], "deduplicationEnabled": True, "retention_policies": retention}
            site.admin("PUT", f"namespaces/{self.namespace}", policies)
        for site in sites:
            self.set_policy(site, "replication", names)
            if not site.crash:
                self.stack.callback(self.set_policy, site, "replication", [site.name])

    def set_policy(self, site: Site, policy: str, value: Any) -> None:
        site.admin("POST", f"namespaces/{self.namespace}/{policy}", value)

    def topic(self, site: Site, name: str = "t") -> str:
        site.admin("PUT", f"persistent/{self.namespace}/{name}")
        return f"{self.namespace}/{name}"
