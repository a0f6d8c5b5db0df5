"""Each of the six protocols publishes to one topic, and each reads all messages. docs/protocols/mixing.md has the mapping."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack
from typing import NamedTuple

from e2e.amqp.clients import Amqp
from e2e.kafka.clients import Record, kafka_at, pulsar_read, pulsar_write
from e2e.mqtt.clients import Mqtt
from e2e.nsq.client import Nsq
from e2e.rocketmq.clients import Client, timestamp
from harness.cluster import BROKERS, Cluster
from harness.names import TOPICS
from harness.server import Server

PROTOCOLS = ["pulsar", "kafka", "mqtt", "amqp", "nsq", "rocketmq"]
# MQTT clients use no other topic.
TOPIC = "mqtt"
TIME_S = 1_700_000_000


class Message(NamedTuple):
    body: bytes
    key: str = ""
    origin: str = ""
    """The header `origin`."""
    has_producer_time: bool = False


def body_of(writer: str) -> bytes:
    return b"\x00\xff\n" + writer.encode()


def expected(writer: str, reader: str) -> Message:
    if "nsq" in (writer, reader):
        return Message(body_of(writer), "$no-key" if reader == "mqtt" else "")
    return Message(body_of(writer), f"key/{writer}", writer, "mqtt" not in (writer, reader))


def from_record(record: Record) -> Message:
    key, origin = record.key or b"", dict(record.headers).get("origin") or b""
    return Message(record.value or b"", key.decode(), origin.decode(), record.timestamp == TIME_S * 1000)


class Clients(ExitStack):
    """A subscribed client of each protocol."""

    def __init__(self, address: Callable[[str], str]) -> None:
        super().__init__()
        self.url = f"pulsar://{address('pulsar')}"
        self.kafka = self.enter_context(kafka_at(address("kafka")))
        self.mqtt = self.enter_context(Mqtt(address("mqtt"))).client().subscribe("#").subscribe("$no-key")
        self.amqp = self.enter_context(Amqp(address("amqp"))).channel()
        self.amqp.consume(self.amqp.bound("amq.fanout", name=f"amq.{TOPIC}-partition-0"), auto_ack=True)
        self.nsq = self.enter_context(Nsq(address("nsq"))).subscribe(TOPIC)
        self.rocketmq = self.enter_context(Client(address("rocketmq"))).consumer(TOPIC, "group")
        assert not self.rocketmq.poll()

    def write(self, protocol: str) -> None:
        body, key, headers = body_of(protocol), f"key/{protocol}", {"origin": protocol}
        record = Record(key.encode(), body, (("origin", protocol.encode()),), TIME_S * 1000)
        match protocol:
            case "pulsar":
                pulsar_write(self.url, TOPIC, [record], batching_enabled=True)
            case "kafka":
                self.kafka.write(TOPIC, [record])
            case "mqtt":
                self.mqtt.publish(key, body, UserProperty=list(headers.items()))
            case "amqp":
                self.amqp.publish(key, body, exchange="amq.fanout", headers=headers, timestamp=TIME_S)
            case "nsq":
                self.nsq.publish(TOPIC, body)
            case "rocketmq":
                self.rocketmq.client.send(TOPIC, body, headers, keys=[key], born_timestamp=timestamp(TIME_S))

    def read(self, protocol: str, count: int) -> Iterator[Message]:
        match protocol:
            case "pulsar":
                yield from map(from_record, pulsar_read(self.url, TOPIC))
            case "kafka":
                yield from map(from_record, self.kafka.read(TOPIC))
            case "mqtt":
                for message in (self.mqtt.message() for _ in range(count)):
                    headers = dict(getattr(message.properties, "UserProperty", []))
                    yield Message(message.payload, message.topic, headers.get("origin", ""))
            case "amqp":
                for method, fields, body in self.amqp.receive(count):
                    yield Message(body, method.routing_key, (fields.headers or {}).get("origin", ""), fields.timestamp == TIME_S)
            case "nsq":
                yield from map(Message, self.nsq.take(count))
            case "rocketmq":
                for message in self.rocketmq.consume(count):
                    system, origin = message.system_properties, message.user_properties.get("origin", "")
                    yield Message(message.body, "".join(system.keys), origin, system.born_timestamp.seconds == TIME_S)


def exchange_messages(address: Callable[[str], str]) -> None:
    with Clients(address) as clients:
        for writer in PROTOCOLS:
            clients.write(writer)
        for reader in PROTOCOLS:
            assert list(clients.read(reader, len(PROTOCOLS))) == [expected(writer, reader) for writer in PROTOCOLS], reader


def test_each_protocol_reads_the_messages_of_all(server: Server) -> None:
    server.rest("PUT", f"{TOPICS}/{TOPIC}/partitions", 1)
    exchange_messages(server.address_of)


def test_the_same_through_a_broker_that_is_not_the_owner(stable_cluster: Cluster) -> None:
    owner, other = BROKERS
    stable_cluster.rest(owner, "PUT", f"/admin/v2/{TOPICS}/{TOPIC}/partitions", 1)
    stable_cluster.place(f"{TOPIC}-partition-0", owner)
    exchange_messages(lambda protocol: stable_cluster.address(other, protocol))
