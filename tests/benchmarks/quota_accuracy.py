"""Measures how closely two brokers keep the quotas of a tenant and of a resource group.

tests/py benchmarks.quota_accuracy BINARY ETCD
"""

import itertools
import sys
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pulsar

from harness.cluster import BROKERS, Broker, Cluster
from harness.processes import scratch
from harness.rest import Admin

RATE = 500
SECONDS = 12
PAYLOAD = bytes(500)
QUIET = pulsar.ConsoleLogger(pulsar.LoggerLevel.Error)
# The messages per second that a broker's producer offers at a time.
Demand = Callable[[int, float], float]
DEMANDS: dict[str, Demand] = {
    "even": lambda broker, at: 2 * RATE,
    "all on one broker": lambda broker, at: 2 * RATE if broker == 0 else 0,
    "heavy and light": lambda broker, at: 2 * RATE if broker == 0 else RATE / 10,
    "moves every 3 s": lambda broker, at: 2 * RATE if broker == at // 3 % 2 else 0,
}


class Tenant:
    """A new tenant with one topic on each broker."""

    def __init__(self, brokers: list[Broker], name: str) -> None:
        self.admin, self.brokers, self.name = Admin(brokers[0].http), brokers, name
        self.admin("PUT", f"tenants/{name}", {"allowedClusters": ["local"]})
        self.topics = [f"{name}/n{index}/t" for index in range(2)]
        for index, broker in enumerate(brokers):
            self.admin("PUT", f"namespaces/{name}/n{index}", {"bundles": {"numBundles": 1}})
            time.sleep(0.5)
            destination = broker.http.removeprefix("http://")
            self.admin("PUT", f"namespaces/{name}/n{index}/0x00000000_0xffffffff/unload?destinationBroker={destination}")
            # A redirect would fail this request, so it also checks the owner.
            Admin(broker.http)("PUT", f"persistent/{self.topics[index]}")
        self.clients = [pulsar.Client(broker.url, logger=QUIET) for broker in brokers]

    def set_quota(self, **quota: int) -> None:
        self.admin("POST", f"tenants/{self.name}/quota", quota)
        time.sleep(1)

    def subscribe(self) -> list[pulsar.Consumer]:
        return [client.subscribe(topic, "s") for client, topic in zip(self.clients, self.topics, strict=True)]

    def publish(self, demand: Demand, seconds: float) -> list[float]:
        """Returns the time of each receipt. A producer stops when it is closed."""
        start, receipts = time.monotonic(), []

        def run(broker: int) -> None:
            producer = self.clients[broker].create_producer(self.topics[broker], send_timeout_millis=3000)
            in_flight = threading.Semaphore(RATE // 2)

            def confirmed(result: pulsar.Result, _: object) -> None:
                in_flight.release()
                if result == pulsar.Result.Ok:
                    receipts.append(time.monotonic() - start)

            for tick in itertools.count():
                time.sleep(max(0, start + tick / 50 - time.monotonic()))
                if (at := time.monotonic() - start) > seconds:
                    return
                for _ in range(int(demand(broker, at) / 50)):
                    if in_flight.acquire(blocking=False):
                        producer.send_async(PAYLOAD, confirmed)

        list(ThreadPoolExecutor().map(run, range(2)))
        return receipts

    def close(self) -> None:
        for client in self.clients:
            client.shutdown()


def steady_rate(times: list[float]) -> float:
    """The rate after the initial burst."""
    return sum(3 <= at < SECONDS for at in times) / (SECONDS - 3)


def publish_rate(tenant: Tenant, demand: Demand) -> float:
    tenant.set_quota(publishRateInMsgs=RATE)
    return steady_rate(tenant.publish(demand, SECONDS)) / RATE


def group_rate(tenant: Tenant) -> float:
    tenant.admin("PUT", "resourcegroups/g", {"publishRateInMsgs": RATE})
    for index in range(2):
        tenant.admin("POST", f"namespaces/{tenant.name}/n{index}/resourcegroup/g")
    time.sleep(1)
    return steady_rate(tenant.publish(DEMANDS["heavy and light"], SECONDS)) / RATE


def dispatch_rate(tenant: Tenant) -> float:
    tenant.set_quota(dispatchRateInMsgs=RATE)
    consumers, times, start = tenant.subscribe(), [], time.monotonic()

    def consume(consumer: pulsar.Consumer) -> None:
        while time.monotonic() < start + SECONDS:
            with suppress(pulsar.Timeout):
                consumer.receive(100)
                times.append(time.monotonic() - start)

    with ThreadPoolExecutor() as pool:
        pool.map(consume, consumers)
        tenant.publish(DEMANDS["heavy and light"], SECONDS)
    return steady_rate(times) / RATE


def storage(tenant: Tenant) -> float:
    quota = 3_000_000
    tenant.set_quota(maxStorageBytes=quota)
    for consumer in tenant.subscribe():
        consumer.close()
    tenant.publish(lambda broker, at: RATE, SECONDS)
    return tenant.admin("GET", f"tenants/{tenant.name}/usage")["storageSize"] / quota


def connections(tenant: Tenant) -> float:
    tenant.set_quota(maxConnections=20)

    def connect(index: int) -> bool:
        client = pulsar.Client(tenant.brokers[index % 2].url, logger=QUIET)
        tenant.clients.append(client)
        with suppress(pulsar.NotAllowedError):
            producers.append(client.create_producer(tenant.topics[index % 2]))
            return True
        return False

    producers: list[pulsar.Producer] = []
    return sum(ThreadPoolExecutor(60).map(connect, range(60))) / 20


def main(binary: str, etcd: str) -> None:
    cases: dict[str, Callable[[Tenant], float]] = {
        f"publish rate, {name}": lambda tenant, demand=demand: publish_rate(tenant, demand) for name, demand in DEMANDS.items()
    }
    cases |= {"resource group": group_rate, "dispatch rate": dispatch_rate, "storage": storage, "connections": connections}
    settings = {"GEMINGA_BROKER_SERVICE_BALANCER_AUTO_MOVE": "false"}
    with scratch() as directory, Cluster(binary, directory, etcd, settings=settings) as cluster:
        cluster.start(brokers=0)
        brokers = [cluster.start_broker(name) for name in BROKERS]
        for index, (name, measure) in enumerate(cases.items()):
            tenant = Tenant(brokers, f"tenant{index}")
            print(f"{name}: {measure(tenant):.1%} of the quota", flush=True)
            tenant.close()


if __name__ == "__main__":
    main(*sys.argv[1:])
