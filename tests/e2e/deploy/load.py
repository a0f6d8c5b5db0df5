"""Publishes with default clients of four protocols, and checks that every acknowledged message arrives in order."""

import tempfile
import time
from contextlib import ExitStack, contextmanager
from itertools import pairwise
from pathlib import Path

from benchmarks.elastic import SteadyLoad
from e2e.partitions.clients import PROTOCOLS, Client
from e2e.partitions.scenario import await_progress
from harness.names import NAMESPACE
from harness.ports import USUAL_PORTS

from .commands import LIMIT_S, eventually

# Enough to reach every bundle.
TOPICS = 16


class Load(ExitStack):
    def __init__(self, host):
        super().__init__()
        self.host = host
        self.directory = Path(tempfile.mkdtemp(dir="."))
        self.consumers = []
        self.publishers = []
        self.spread = []

    def start(self, protocols=tuple(PROTOCOLS)):
        self.consumers = [self.client("consumer", protocol) for protocol in protocols]
        await_progress(self.consumers, 0, LIMIT_S)
        self.publishers = [self.client("publisher", protocol) for protocol in protocols]
        await_progress(self.publishers, 0, LIMIT_S)

    def client(self, role, protocol):
        file = self.directory / f"{role}-{protocol}"
        client = Client(protocol, [f"{self.host}:{USUAL_PORTS[protocol]}"], file, consumes=role == "consumer")
        self.callback(client.stop)
        return client

    def add_topics(self):
        """Starts one more Go client, which publishes to topics of its own."""
        topics = [f"{NAMESPACE}/spread-{len(self.spread)}-{number}" for number in range(TOPICS)]
        flags = ["-url", f"pulsar://{self.host}:6650", "-interval", "200ms"]
        self.spread.append(self.enter_context(SteadyLoad.started("steady", flags, topics, LIMIT_S)))

    def remove_topics(self):
        self.spread.pop().process.kill()

    @contextmanager
    def through(self, event):
        """Prints the longest pause of each publisher during the block, and checks the messages afterwards."""
        for client in self.spread:
            client.measure()
        begun = time.monotonic()
        yield
        await_progress(self.publishers, time.monotonic(), LIMIT_S)
        pauses = {}
        for client in self.publishers:
            times = pairwise(client.noted().values())
            pauses[client.file.name.split("-")[1]] = max(end - start for start, end in times if end > begun)
        if self.spread:
            pauses["pulsar in Go"] = max(max(client.measure()[0]) for client in self.spread)
        listed = ", ".join(f"{name} {seconds:.1f}" for name, seconds in pauses.items())
        print(f"figure: {event} ({time.monotonic() - begun:.0f} s): longest pause in seconds: {listed}")
        for publisher, consumer in zip(self.publishers, self.consumers, strict=True):
            check_delivery(publisher.noted(), consumer)


def check_delivery(acknowledged, consumer):
    def arrives():
        assert not (missing := acknowledged.keys() - consumer.noted().keys()), sorted(missing)[:10]

    eventually(arrives)
    assert [body for body in consumer.noted() if body in acknowledged] == list(acknowledged), f"{consumer.file.name}: wrong order"
