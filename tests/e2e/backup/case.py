"""One namespace of a standalone server or of a deployment, with its backups."""

from contextlib import ExitStack

import pulsar

from e2e.kafka.clients import Kafka, pulsar_client, sasl_plain
from harness.names import unique
from harness.waiting import TIMEOUT_S, wait_until

from .commands import Backups

FOREVER = {"retentionTimeInMinutes": -1, "retentionSizeInMB": -1}


class Case(ExitStack):
    """A new namespace, a free name beside it, and a place for its backups."""

    def __init__(self, server, place):
        super().__init__()
        self.server, self.rest, self.backups = server, server.rest, Backups(server.binary, place, server.http)
        self.tenant = server.create_tenant(unique("tenant")).split("/")[0]
        self.name, self.copy = f"{self.tenant}/source", f"{self.tenant}/copy"
        self.rest("PUT", f"namespaces/{self.name}")
        self.client = self.enter_context(pulsar_client(server.url))

    def keep_messages(self):
        self.rest("POST", f"namespaces/{self.name}/retention", FOREVER)

    def kafka(self, namespace):
        return self.enter_context(Kafka(self.server.address_of("kafka"), **sasl_plain(namespace)))

    def publish(self, numbers, namespace="", topic="t"):
        producer = self.client.create_producer(f"{namespace or self.name}/{topic}")
        ids = [producer.send(b"%d" % number, partition_key=f"key-{number % 3}") for number in numbers]
        producer.close()
        return ids

    def read(self, namespace, topic="t", **options):
        reader, found = self.client.create_reader(f"{namespace}/{topic}", pulsar.MessageId.earliest, **options), []
        while reader.has_message_available():
            message = reader.read_next(TIMEOUT_S * 1000)
            found.append((int(message.data()), message.message_id().ledger_id(), message.message_id().entry_id()))
        reader.close()
        return found

    def numbers(self, namespace, **options):
        return [number for number, *_ in self.read(namespace, **options)]

    def back_up(self, *flags):
        return self.backups.run("create", f"--namespace={self.name}", *flags)

    def restore_copy(self, *flags):
        return self.backups.run("restore", f"--as={self.copy}", *flags)

    def ledgers(self, namespace="", topic="t"):
        return self.rest("GET", f"persistent/{namespace or self.name}/{topic}/internalStats")["ledgers"]

    def offload(self, topic="t"):
        """Offloads all ledgers but the newest."""
        path = f"persistent/{self.name}/{topic}"
        for newest in self.ledgers(topic=topic)[-1:]:
            self.rest("PUT", f"{path}/offload", {"ledgerId": newest["ledgerId"], "entryId": 0, "partitionIndex": -1})
            wait_until(lambda: self.rest("GET", f"{path}/offload")["status"] == "SUCCESS", "the ledgers are offloaded")

    def compact(self, topic="t"):
        self.rest("PUT", f"persistent/{self.name}/{topic}/compaction")
        wait_until(lambda: self.rest("GET", f"persistent/{self.name}/{topic}/compaction")["status"] == "SUCCESS", "compaction")

    def backlog(self, topic="t", subscription="s"):
        """Returns the numbers that a subscription gets, and acknowledges none."""
        last = self.numbers(self.name, topic=topic)[-1:]
        consumer = self.client.subscribe(f"{self.name}/{topic}", subscription)
        stats = self.rest("GET", f"persistent/{self.name}/{topic}/stats?getPreciseBacklog=true")
        found = []
        while stats["subscriptions"][subscription]["msgBacklog"] and found[-1:] != last:
            found.append(int(consumer.receive(TIMEOUT_S * 1000).data()))
        consumer.close()
        return found

    def acknowledge(self, count, topic="t"):
        """Acknowledges the next messages of the subscription `s` durably, and returns their numbers."""
        skipped = self.backlog(topic)[:count]
        self.rest("POST", f"persistent/{self.name}/{topic}/subscription/s/skip/{len(skipped)}")
        return skipped
