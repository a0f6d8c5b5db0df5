"""Causes one fault on three brokers in network namespaces, under Pulsar, Kafka, AMQP and MQTT clients. Needs root.

The affected broker is the leader and owns all bundles. The last line of the output has the measured seconds, as JSON.
"""

import argparse
import itertools
import json
import os
import subprocess
import time
from contextlib import AbstractContextManager, ExitStack
from functools import partial
from typing import NamedTuple

from clients.suites.support import enter_private_network
from harness import tools
from harness.names import NAMESPACE
from harness.network import NetworkCluster, require_namespaces
from harness.presets import NO_BALANCING
from harness.processes import scratch
from harness.rest import metric, request
from harness.waiting import TIMEOUT_S, wait_until

from .clients import PROTOCOLS, Client

# Of the two ends of one broken link, the broker with the higher address leaves.
OTHERS, VICTIM = ["broker-0", "broker-1"], "broker-2"
BROKERS, BOOKIES = [*OTHERS, VICTIM], ["bookie-0", "bookie-1", "bookie-2"]
# The time that a default client gets to notice a frozen broker.
NOTICE_TIMEOUT_S = 300


class Fault(NamedTuple):
    """The packets between `near` and `far` are lost. `doctor` must name each of these links."""

    near: list[str]
    far: list[str]
    is_one_way: bool = False
    rule: str = "drop"


FAULTS = {
    "frozen": Fault(OTHERS, [VICTIM]),
    "bookies": Fault([VICTIM], BOOKIES),
    "brokers": Fault(OTHERS, [VICTIM]),
    "two-bookies-one-way": Fault([VICTIM], BOOKIES[1:], is_one_way=True),
    "brokers-one-way": Fault(OTHERS, [VICTIM], is_one_way=True),
    "brokers-rejected": Fault(OTHERS, [VICTIM], is_one_way=True, rule="tcp dport 6000 reject with tcp reset"),
    "bookies-large-packets": Fault([VICTIM], BOOKIES, rule="meta length gt 1400 drop"),
    "brokers-large-packets": Fault(OTHERS, [VICTIM], rule="meta length gt 1400 drop"),
    "one-link": Fault(OTHERS[:1], [VICTIM]),
    "etcd": Fault(["etcd-0"], [VICTIM]),
    "all-nodes": Fault([*OTHERS, *BOOKIES, "etcd-0"], [VICTIM]),
}
# No broker may leave because of these.
TOLERATED = [Fault(BROKERS, BOOKIES[:1]), Fault([VICTIM], BOOKIES[:1]), Fault(BROKERS, BOOKIES), Fault(BROKERS, BROKERS)]


def await_progress(clients: list[Client], since: float, timeout: float = TIMEOUT_S) -> dict[str, float]:
    """Returns the time of each client's first message after `since`."""
    return {it.file.name: wait_until(partial(it.first_after, since), f"{it.file.name} goes on", timeout) for it in clients}


class Scenario:
    def __init__(self, cluster: NetworkCluster, stack: ExitStack) -> None:
        self.cluster, self.stack = cluster, stack
        self.publishers: list[list[Client]] = []
        for name in BROKERS:
            cluster.host(name)
        cluster.start(0)
        cluster.start_broker(VICTIM, "--link-port=6000")
        boundaries = cluster.get(f"/admin/v2/namespaces/{NAMESPACE}/bundles")["boundaries"]
        self.bundles = ["_".join(pair) for pair in itertools.pairwise(boundaries)]
        self.move_bundles_to_victim()
        assert cluster.host(VICTIM) in str(cluster.get("/admin/v2/brokers/leaderBroker"))
        for name in OTHERS:
            cluster.start_broker(name)
        subscribers = self.clients("subscriber", OTHERS, consumes=True)
        await_progress(subscribers, 0)
        for client in subscribers:
            client.stop()
        self.direct, self.indirect = self.clients("direct", BROKERS[::-1]), self.clients("indirect", OTHERS)
        wait_until(lambda: all(len(it.noted()) > 5 for it in self.direct + self.indirect), "all clients publish")

    def move_bundles_to_victim(self) -> None:
        for bundle in self.bundles:
            self.cluster.move(bundle, VICTIM, VICTIM)

    def clients(self, role: str, brokers: list[str], consumes: bool = False) -> list[Client]:
        """Starts one client per protocol."""
        started = []
        for protocol in PROTOCOLS:
            addresses = [self.cluster.address(name, protocol) for name in brokers]
            started.append(Client(protocol, addresses, self.cluster.directory / f"{role}-{protocol}", consumes))
            self.stack.callback(started[-1].stop)
        if not consumes:
            self.publishers.append(started)
        return started

    def cut(self, fault: Fault) -> AbstractContextManager[None]:
        links = {(near, far) for near in fault.near for far in fault.far if near != far}
        return self.cluster.cut(links if fault.is_one_way else links | {link[::-1] for link in links}, fault.rule)

    def label(self, node: str) -> str:
        return self.cluster.address(node, "http") if node in BROKERS else node

    def counts(self, name: str, brokers: list[str] = BROKERS) -> list[float]:
        return [sum(metric(self.cluster.http_url(broker), f"geminga_broker_{name}")) for broker in brokers]

    def registered(self) -> list[str]:
        listed = self.cluster.rest(OTHERS[1], "GET", f"/admin/v2/brokers/{self.cluster.name}")
        return [name for name in BROKERS if self.label(name) in listed]

    def readiness(self) -> int:
        return request(self.cluster.http_url(VICTIM), "GET", "/admin/v2/brokers/ready")[0]

    def await_doctor(self, fault: Fault, *causes: str) -> None:
        def check() -> bool:
            findings = self.cluster.rest(OTHERS[1], "GET", "/admin/v2/doctor")["findings"]
            texts = [it["text"].split(" cannot reach ") for it in findings if it["cause"].endswith("_link_broken")]
            for near, far in itertools.product(set(fault.near) & set(BROKERS), fault.far):
                assert near == far or any(self.label(near) in a and self.label(far) in b for a, b in texts), findings
            assert {it["cause"] for it in findings} >= set(causes), findings
            print(*(f"{it['cause']}: {it['text']}" for it in findings), sep="\n", flush=True)
            return True

        wait_until(check, "doctor names the links", ignoring=(AssertionError,))

    def await_healing(self) -> None:
        wait_until(lambda: self.registered() == BROKERS and self.readiness() == 200, "all brokers are registered")
        wait_until(lambda: not any(self.counts("unreachable_(?:brokers|bookies)")), "all links work")

    def await_delivery(self, consumers: list[Client]) -> None:
        expected = [{body for it in publishers for body in it.noted()} for publishers in zip(*self.publishers, strict=True)]

        def check() -> bool:
            for consumer, bodies in zip(consumers, expected, strict=True):
                assert not (missing := bodies - consumer.noted().keys()), sorted(missing)[:10]
            return True

        wait_until(check, "all acknowledged messages arrive", ignoring=(AssertionError,))

    def fail_over(self, name: str, awaits_all: bool) -> dict[str, float]:
        """Returns the seconds from the fault until the broker has left, and until each publisher's next receipt."""
        fault, is_frozen = FAULTS[name], name == "frozen"
        with self.cluster.suspended(VICTIM) if is_frozen else self.cut(fault):
            begun = time.monotonic()
            while self.registered() != OTHERS:
                assert time.monotonic() < begun + TIMEOUT_S, f"registered: {self.registered()}"
                time.sleep(0.05)
            left = time.monotonic()
            times = {"left": left} | await_progress(self.clients("new", OTHERS), left)
            # A frozen broker closes no connection. Only AMQP and MQTT clients of other brokers have none to it.
            waiting = self.indirect[2:] if is_frozen and not awaits_all else self.direct + self.indirect
            if name == "etcd":
                wait_until(lambda: self.readiness() == 503, "the broker isolates itself")
            else:
                self.await_doctor(fault, "broker_evicted" if is_frozen or "etcd-0" in fault.near else "broker_isolated")
            times |= await_progress(waiting, left, NOTICE_TIMEOUT_S if awaits_all else TIMEOUT_S)
            consumers = self.clients("consumer", OTHERS, consumes=True)
            self.await_delivery(consumers)
            assert self.registered() == OTHERS
            if is_frozen:
                assert sum(self.counts("evictions_total", OTHERS)) == 1
            else:
                assert (self.readiness(), self.counts("isolated")) == (503, [0, 0, 1])
            if name == "bookies":
                status, text = request(self.cluster.http_url(VICTIM), "GET", f"/lookup/v2/topic/persistent/{NAMESPACE}/any")
                assert status == 503 and "cut off" in text, text
        self.await_healing()
        self.move_bundles_to_victim()
        returned = self.clients("returned", [VICTIM])
        await_progress(returned + self.direct + self.indirect, time.monotonic())
        self.await_delivery(consumers)
        assert self.counts("isolations_total") == [0, 0, not is_frozen] and self.counts("evictions_total", [VICTIM]) == [0]
        return {key: round(at - begun, 1) for key, at in times.items()}

    def expect_no_departure(self, seconds: float) -> None:
        until = time.monotonic() + seconds
        while time.monotonic() < until:
            assert self.registered() == BROKERS and not any(self.counts("(?:evictions|isolations)_total"))
            time.sleep(1)

    def tolerate_faults(self) -> None:
        for fault in TOLERATED:
            with self.cut(fault):
                self.await_doctor(fault)
                self.expect_no_departure(10)
            self.await_healing()
        with self.cluster.suspended(*BROKERS):
            time.sleep(4)
        self.expect_no_departure(5)

    def avoid_impaired_broker(self) -> None:
        """A broker that reaches its quorums but misses three of five bookies could not recover the open ledgers."""
        for name in ("bookie-3", "bookie-4"):
            self.cluster.start_bookie(name)
        fault = Fault(OTHERS[:1], BOOKIES)
        with self.cut(fault):
            self.await_doctor(fault)
            self.cluster.kill(VICTIM)
            await_progress(self.indirect, time.monotonic())
            assert self.registered() == OTHERS and not self.cluster.owned_bundles(OTHERS[0])

    def saturate(self, processes: int) -> None:
        with ExitStack() as busy:
            for _ in range(processes):
                busy.callback(busy.enter_context(subprocess.Popen(["sha256sum", "/dev/zero"])).kill)
            self.expect_no_departure(600)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary")
    parser.add_argument("fault", choices=[*FAULTS, "tolerated", "impaired", "full-cpu"])
    parser.add_argument("--etcd")
    parser.add_argument("--await-all", action="store_true", help="wait until every client has noticed a frozen broker")
    parser.add_argument("--busy", type=int, default=4 * len(os.sched_getaffinity(0)), help="the busy processes of full-cpu")
    args = parser.parse_args()
    require_namespaces()
    etcd = args.etcd or tools.etcd()
    enter_private_network()
    with scratch() as root, ExitStack() as stack:
        cluster = NetworkCluster(args.binary, root, etcd, settings=NO_BALANCING, broker_ports=["http", *PROTOCOLS])
        stack.enter_context(cluster)
        scenario = Scenario(cluster, stack)
        if args.fault in FAULTS:
            print(json.dumps(scenario.fail_over(args.fault, args.await_all)))
            return
        if args.fault == "impaired":
            scenario.avoid_impaired_broker()
        elif args.fault == "tolerated":
            scenario.tolerate_faults()
        else:
            scenario.saturate(args.busy)
        await_progress(scenario.direct + scenario.indirect, time.monotonic())
        scenario.await_delivery(scenario.clients("consumer", OTHERS, consumes=True))


if __name__ == "__main__":
    main()
