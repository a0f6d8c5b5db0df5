"""A producer and a consumer of one topic that keep running through faults."""

import threading
import time
from contextlib import suppress

import pulsar

from harness.waiting import wait_until

IN_FLIGHT = 200
FOREVER_MS = 2**31 - 1


class Load:
    """Publishes numbers without a pause. Leaving the `with` block checks that all of them arrive in order."""

    def __init__(self, client: pulsar.Client, topic: str) -> None:
        self.consumer = client.subscribe(topic, "all")
        self.producer = client.create_producer(topic, send_timeout_millis=0)
        self.sent, self.stopping, self.results, self.received = 0, False, [], []
        self.receipt_times: list[float] = []
        self.threads = [threading.Thread(target=work, daemon=True) for work in (self.produce, self.consume)]

    def __enter__(self) -> "Load":
        for thread in self.threads:
            thread.start()
        return self

    def __exit__(self, error, *_) -> None:
        self.stopping = True
        self.threads[0].join()
        try:
            if not error:
                wait_until(lambda: len(self.results) == self.sent, "every send has a result")
                assert set(self.results) == {pulsar.Result.Ok}, set(self.results)
                wait_until(lambda: self.sent - 1 in self.received, "the last message arrives")
                # A message may be repeated, but none may arrive before an earlier one.
                early = [(place, number) for place, number in enumerate(dict.fromkeys(self.received)) if place != number]
                assert not early, f"(expected, received): {early}"
        finally:
            self.consumer.close()
            self.threads[1].join()

    def produce(self) -> None:
        def done(result, _id):
            self.receipt_times.append(time.monotonic())
            self.results.append(result)

        while not self.stopping:
            if self.sent - len(self.results) < IN_FLIGHT:
                self.producer.send_async(b"%d" % self.sent, done)
                self.sent += 1
            time.sleep(0.01)

    def consume(self) -> None:
        with suppress(pulsar.AlreadyClosed, pulsar.Interrupted):
            while True:
                # Without a timeout, the client itself sometimes swaps two messages.
                message = self.consumer.receive(FOREVER_MS)
                self.received.append(int(message.data()))
                self.consumer.acknowledge(message)

    def await_progress(self) -> None:
        """Waits until a message that is sent after the call has arrived."""
        wanted = self.sent + 10
        wait_until(lambda: len(self.results) > wanted and wanted in self.received, "the load goes on")
