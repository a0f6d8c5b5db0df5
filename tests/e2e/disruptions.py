"""Keeps publishers and consumers running on two brokers while bundles move and brokers stop."""

import itertools
import math
import threading
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial

from harness.cluster import BROKERS, Cluster
from harness.waiting import wait_until

# Each publisher gets this many acknowledgements before each disruption, and again after it.
STEP = 100


class Worker(ABC):
    """A client on a thread of its own, which tries the other broker when it loses its connection."""

    connection_errors: tuple[type[Exception], ...] = (ConnectionError,)

    def __init__(self) -> None:
        self.stopping = threading.Event()

    @abstractmethod
    def serve(self, address: str) -> None:
        """Uses one connection until it fails or `stopping` is set."""

    def run(self, addresses: list[str]) -> None:
        for address in itertools.cycle(addresses):
            try:
                self.serve(address)
            except self.connection_errors as error:
                if not isinstance(error, ConnectionRefusedError):
                    print(f"{type(self).__name__} on {address}: {error!r}")
            if self.stopping.wait(0.1):
                return


class Publisher(Worker):
    """Publishes the numbers from 0 to below `limit`, and repeats each one until it is acknowledged."""

    limit: float = 0
    sent = acknowledged = 0


class Disruptions(ExitStack):
    """Runs the workers until the end of the `with` block. `caught_up` tells whether the consumers have all messages."""

    def __init__(
        self, cluster: Cluster, publishers: Sequence[Publisher], consumers: Sequence[Worker], caught_up: Callable[[], bool]
    ) -> None:
        super().__init__()
        self.cluster, self.publishers, self.caught_up = cluster, publishers, caught_up
        self.running: list[Future[None]] = []
        pool = self.enter_context(ThreadPoolExecutor(len(publishers) + len(consumers)))
        for number, worker in enumerate([*publishers, *consumers]):
            self.callback(worker.stopping.set)
            self.running.append(pool.submit(worker.run, cluster.addresses[:: -1 if number % 2 else 1]))

    def wait(self, condition: Callable[[], bool], what: str) -> None:
        """Raises the error of a worker that has failed."""
        wait_until(lambda: not any(worker.done() and worker.result() for worker in self.running) and condition(), what)

    def under_load(self, event: Callable[[], None]) -> None:
        targets = {publisher: publisher.acknowledged + STEP for publisher in self.publishers}
        for publisher in self.publishers:
            publisher.limit = math.inf
        self.wait(lambda: all(each.acknowledged >= target for each, target in targets.items()), "the publishers make progress")
        for publisher in self.publishers:
            publisher.limit = publisher.sent + 10 * STEP
        event()
        for publisher in self.publishers:
            publisher.limit = publisher.sent + STEP

    def settle(self) -> None:
        self.wait(lambda: all(each.acknowledged == each.sent >= each.limit for each in self.publishers), "all is acknowledged")
        self.wait(self.caught_up, "the consumers have every acknowledged message")

    def run(self, kills: int) -> None:
        """After one kill in three the broker restarts at once, and otherwise when the other one has taken over."""
        for event in (self.cluster.swap_bundles, self.cluster.split_bundles, partial(self.cluster.terminate, BROKERS[1])):
            self.under_load(event)
            self.settle()
        self.cluster.start_broker(BROKERS[1])
        for kill in range(kills):
            victim = BROKERS[kill % 2]
            self.cluster.spread_bundles()
            self.under_load(partial(self.cluster.kill, victim))
            if kill % 3 != 1:
                self.settle()
            self.cluster.start_broker(victim)
            self.settle()
        if kills > 1:
            self.run_slow_faults()

    def run_slow_faults(self) -> None:
        self.cluster.spread_bundles()
        self.under_load(partial(self.cluster.freeze, *BROKERS))
        self.settle()
        if self.cluster.bookies:
            self.under_load(partial(self.cluster.kill, "bookie-0"))
            self.cluster.start_bookie("bookie-0")
            self.settle()
