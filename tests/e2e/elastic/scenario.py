"""Runs the package-index scenario on three etcd members, four bookies and two to four brokers while the cluster changes.

Each round has every event once, in an order drawn from the seed. An event checks that it had its effect, for example that
partitions got a new owner. The first round always runs to its end; later rounds end when the time is over.

  join   a broker starts                       move   a bundle is unloaded to another broker
  leave  a broker gets SIGTERM                 split  a bundle is split
  kill   a broker gets SIGKILL and restarts    drain  a bookie is drained during the rest of the round, then stopped
  pause  a broker is stopped until others own its partitions, and then continues

`durability/scenario.py` and `cluster/faults.py` describe the checks on the messages.
"""

import argparse
import random
import signal
import time
from collections import Counter
from functools import partial

from e2e.cluster.workload import NodesWorkload, log
from harness.cluster import Cluster
from harness.presets import SMALL_FILES
from harness.processes import scratch
from harness.waiting import WaitTimeout, wait_until

EVENTS = ["join", "leave", "kill", "pause", "move", "split", "drain"]
BROKERS = [f"broker-{number}" for number in range(4)]


class Scenario(NodesWorkload):
    def __init__(self, args: argparse.Namespace, nodes: Cluster) -> None:
        super().__init__(args, nodes)
        self.happened: Counter[str] = Counter()
        self.draining: str | None = None
        self.drained_last: str | None = None

    def any_broker(self, but: str | None = None) -> str:
        return self.dice.choice([name for name in self.nodes.names("broker") if name != but])

    def pick_owner(self) -> tuple[str, list[str]]:
        """Returns the owner of a random partition, and all its partitions."""
        asked = self.any_broker()
        owners = {partition: self.nodes.owner(partition, asked) for partition in self.partitions}
        owner = owners[self.dice.choice(self.partitions)]
        return owner, [partition for partition in owners if owners[partition] == owner]

    def await_takeover(self, former: str, partitions: list[str]) -> None:
        asked = self.any_broker(but=former)

        def taken_over() -> bool:
            try:
                return all(self.nodes.owner(partition, asked, timeout=2) != former for partition in partitions)
            except (OSError, WaitTimeout):
                return False

        wait_until(taken_over, f"new owners of the partitions of {former}")
        log(f"  {len(partitions)} partitions left {former}")

    def await_registration(self, name: str) -> None:
        asked, address = self.any_broker(but=name), self.nodes.address(name, "http")
        wait_until(lambda: address in self.nodes.rest(asked, "GET", "/admin/v2/brokers"), f"{name} in the list of brokers")

    def join(self) -> None:
        name = self.dice.choice([name for name in BROKERS if name not in self.nodes.running])
        self.nodes.start_broker(name)
        self.await_registration(name)
        log(f"  {name} joined")

    def leave(self) -> None:
        name, partitions = self.pick_owner()
        self.nodes.terminate(name)
        self.await_takeover(name, partitions)

    def kill(self) -> None:
        name, partitions = self.pick_owner()
        self.nodes.kill(name)
        self.await_takeover(name, partitions)
        self.nodes.start_broker(name)

    def pause(self) -> None:
        name, partitions = self.pick_owner()
        begun = time.time()
        self.nodes.running[name].send_signal(signal.SIGSTOP)
        self.address.avoid(name)
        self.await_takeover(name, partitions)
        time.sleep(self.dice.uniform(0, 2))
        self.nodes.running[name].send_signal(signal.SIGCONT)
        self.pauses.append((begun, time.time()))
        self.await_registration(name)

    def move(self) -> None:
        source, (partition, *_) = self.pick_owner()
        destination, bundle = self.any_broker(but=source), self.nodes.bundle(partition, source)
        self.nodes.move(bundle, self.any_broker(), destination)
        wait_until(lambda: bundle in self.nodes.owned_bundles(destination), f"{bundle} on {destination}")
        log(f"  {bundle} moved from {source} to {destination}")

    def split(self) -> None:
        """Splits the bundle with the most partitions, so that both halves are likely to have subscriptions."""
        asked = self.any_broker()
        ((bundle, count),) = Counter(self.nodes.bundle(partition, asked) for partition in self.partitions).most_common(1)
        self.nodes.split(bundle, asked)
        log(f"  {bundle} with {count} partitions was split")

    def bookies(self, *arguments: str) -> str:
        return self.nodes.geminga("admin", "bookies", *arguments, "--http", self.nodes.http_url(self.any_broker()))

    def drain(self) -> None:
        # The bookie that was drained last may have no ledger yet, and its drain would then test nothing.
        self.draining = self.dice.choice([name for name in self.nodes.names("bookie") if name != self.drained_last])
        self.drained_last = self.draining
        log("  " + self.bookies("drain", self.draining).strip())

    def finish_drain(self, name: str) -> None:
        """Checks with the bookie stopped that every closed ledger has all its copies, and puts the bookie back in service."""
        log("  " + self.bookies("drain", name, "--wait").strip())
        drain = self.nodes.rest(self.any_broker(), "GET", f"/admin/v2/bookies/status/{name}")["drain"]
        assert drain["drained"] and drain["ledgersMoved"] > 0, f"the drain of {name} moved nothing: {drain}"
        self.nodes.terminate(name)
        # The wait is far below `repair_after_ms`, so repair cannot make up for an incomplete drain.
        audit = self.audit(30)
        assert audit["whole_ms"] is not None, f"without the drained {name}: {audit['why_not']}"
        self.await_receipts()
        self.nodes.start_bookie(name)
        self.bookies("undrain", name)

    def attempt(self, event: str) -> bool:
        """Returns false if the balancer has split the bundle that a move or a split had chosen."""
        try:
            getattr(self, event)()
        except AssertionError as error:
            if "Invalid bundle range" not in str(error):
                raise
            return False
        return True

    def run(self) -> None:
        # The schedule has its own generator, because the number of other draws depends on the cluster's state.
        schedule = random.Random(self.seed)
        end = time.monotonic() + self.args.seconds

        def is_over() -> bool:
            return time.monotonic() >= end and all(self.happened[event] for event in self.args.events)

        while not is_over():
            for event in schedule.sample(self.args.events, len(self.args.events)):
                if is_over():
                    break
                time.sleep(schedule.uniform(0, 2))
                with self.event(event):
                    wait_until(partial(self.attempt, event), f"a {event} finds its bundle")
                self.happened[event] += 1
            if self.draining:
                with self.event(f"end of the drain of {self.draining}"):
                    self.finish_drain(self.draining)
                self.draining = None


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--server", required=True, help="the geminga binary")
    parser.add_argument("--consumer", required=True, help="the built tests/clients/go/scenario")
    parser.add_argument("--audit", required=True, help="the built tests/examples/audit")
    parser.add_argument("--etcd", required=True, help="the etcd binary")
    parser.add_argument("--rate", type=float, default=100, help="records per second (default 100)")
    parser.add_argument("--seed", type=int, default=int(time.time()))
    parser.add_argument("--seconds", type=float, default=120, help="how long events happen (default 120)")
    parser.add_argument("--events", nargs="+", choices=EVENTS, default=EVENTS, metavar="EVENT", help="default: all")
    args = parser.parse_args()
    if args.events.count("join") != args.events.count("leave"):
        parser.error("--events needs both join and leave, or neither")
    # The timeouts are the default ones: on a busy machine, only the test's own events should end a lease.
    with scratch() as directory, Cluster(args.server, directory, args.etcd, bookies=4, settings=SMALL_FILES) as nodes:
        nodes.start(brokers=3, etcd_members=3)
        scenario = Scenario(args, nodes)
        with scenario.running():
            scenario.run()
    events = ", ".join(f"{scenario.happened[event]} {event}" for event in args.events)
    print(f"figure: elastic scenario: seed {args.seed}, {events}; {len(scenario.writer.acked)} acknowledged: 0 violations")


if __name__ == "__main__":
    main()
