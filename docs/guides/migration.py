"""Rehearses a migration: moves a new tenant from a running cluster on this machine to a new Geminga server, and back."""

import argparse
import json
import os
import subprocess
import sys
import tempfile
import time
import urllib.request
import uuid
from contextlib import closing

import pulsar


class Cluster:
    def __init__(self, binary: str, name: str, url: str, http: str) -> None:
        self.binary, self.name, self.url, self.http = binary, name, url, http
        self.client = pulsar.Client(url, logger=pulsar.ConsoleLogger(pulsar.LoggerLevel.Error))

    def admin(self, command: str) -> str:
        return subprocess.check_output([self.binary, "admin", *command.split(), "--http", self.http], text=True)

    def replicate_subscription(self, topic: str) -> None:
        url = f"{self.http}/admin/v2/persistent/{topic}/subscription/billing/replicatedSubscriptionStatus"
        urllib.request.urlopen(urllib.request.Request(url, b"true", {"Content-Type": "application/json"}), timeout=60).close()

    def backlog(self, topic: str) -> int:
        return int(json.loads(self.admin(f"subscriptions stats {topic} billing --output json"))["msgBacklog"])


def connect(old: Cluster, new: Cluster, tenant: str) -> None:
    old.admin(f"namespaces policies set {tenant}/eu deduplication on")
    new.admin(f"import --from {old.http} --tenant {tenant}")
    new.admin(f"subscriptions create {tenant}/eu/orders billing")
    for here, there in (new, old), (old, new):
        here.admin(f"clusters create {there.name} --peer-url {there.url} --peer-http {there.http}")
        here.admin(f"tenants update {tenant} --allowed-clusters {old.name},{new.name}")
    old.admin(f"subscriptions create {tenant}/eu/orders pulsar.repl.{new.name} --from earliest")
    for here in new, old:
        here.admin(f"namespaces policies set {tenant}/eu replication {old.name},{new.name}")
        here.replicate_subscription(f"{tenant}/eu/orders")
    old.admin(f"topics unload {tenant}/eu/orders")


def receive(consumer: pulsar.Consumer) -> int:
    message = consumer.receive(timeout_millis=120_000)
    consumer.acknowledge(message)
    return int(message.data())


def move(source: Cluster, target: Cluster, topic: str, first: int) -> int:
    """Publishes and consumes on the source, and then moves the consumer. Returns the number of the next order."""
    order, deadline = first, time.monotonic() + 120
    with closing(source.client.create_producer(topic)) as producer:
        with closing(source.client.subscribe(topic, "billing")) as consumer:
            # Nothing consumes on the target, so its backlog shrinks only when the position follows.
            previous = 0
            while (backlog := target.backlog(topic)) >= previous:
                if time.monotonic() > deadline:
                    sys.exit(f"wrong: the subscription does not follow to {target.name}")
                producer.send(str(order).encode())
                while receive(consumer) != order:
                    pass
                order, previous = order + 1, backlog
                time.sleep(0.1)
        producer.send(str(order).encode())
    with closing(target.client.subscribe(topic, "billing")) as consumer:
        received = [receive(consumer)]
        while received[-1] != order:
            received.append(receive(consumer))
    print(f"consumed orders {first} to {order - 1} on {source.name}, then {received[0]} to {order} on {target.name}")
    if received != list(range(received[0], order + 1)) or received[0] <= 0:
        sys.exit(f"wrong: expected only the last orders, without a gap, but received {received}")
    return order + 1


def rehearse(old: Cluster, new: Cluster) -> None:
    tenant = f"shop-{uuid.uuid4().hex[:8]}"
    topic = f"{tenant}/eu/orders"
    old.admin(f"tenants create {tenant} --allowed-clusters {old.name}")
    old.admin(f"namespaces create {tenant}/eu")
    old.client.subscribe(topic, "billing").close()
    with closing(old.client.create_producer(topic)) as producer:
        producer.send(b"-1")
    connect(old, new, tenant)
    deadline = time.monotonic() + 120
    while not new.backlog(topic):
        if time.monotonic() > deadline:
            sys.exit("wrong: the backlog from before the replication was not copied")
        time.sleep(0.1)
    move(new, old, topic, first=move(old, new, topic, first=0))
    for here, there in (new, old), (old, new):
        here.admin(f"namespaces policies set {tenant}/eu replication {here.name}")
        here.admin(f"tenants update {tenant} --allowed-clusters {here.name}")
        here.admin(f"clusters delete {there.name}")


def main(binary: str, old: Cluster) -> None:
    name = f"geminga-{uuid.uuid4().hex[:8]}"
    environment = os.environ | {"GEMINGA_STANDALONE_BROKER_REPLICATION_NAME": name}
    with tempfile.TemporaryDirectory() as data, closing(old.client):
        command = [binary, "standalone", "--data-dir", data, "--pulsar-port", "0", "--http-port", "0", "--log", "error"]
        with subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, text=True) as server:
            try:
                assert server.stdout
                new = Cluster(binary, name, *server.stdout.readline().split()[1:3])
                with closing(new.client):
                    rehearse(old, new)
            finally:
                server.kill()


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", help="the geminga binary")
    parser.add_argument("url", nargs="?", default="pulsar://127.0.0.1:6650")
    parser.add_argument("http", nargs="?", default="http://127.0.0.1:8080")
    parser.add_argument("--name", default="standalone", help="the name of the running cluster")
    arguments = parser.parse_args()
    main(arguments.binary, Cluster(arguments.binary, arguments.name, arguments.url, arguments.http))
