"""One namespace of a standalone server, with its backups."""

from contextlib import ExitStack

import pulsar

from e2e.kafka.clients import Kafka, pulsar_client, sasl_plain
from harness.names import unique
from harness.waiting import TIMEOUT_S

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

    def read(self, namespace, **options):
        reader, found = self.client.create_reader(f"{namespace}/t", pulsar.MessageId.earliest, **options), []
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

    def ledgers(self):
        return self.rest("GET", f"persistent/{self.name}/t/internalStats")["ledgers"]
