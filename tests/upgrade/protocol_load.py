"""Publishes and consumes with every protocol on every broker, so that most clients are not on the owner of their topic.

Each broker's client has its own subscription, which must get every acknowledged message. The members of MQTT's shared
subscription must get them together. Duplicates are allowed.
"""

import base64
import itertools
import json
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from functools import partial
from typing import Any

from confluent_kafka import AcknowledgeType, Consumer, Producer

from benchmarks import remoting
from benchmarks.rocketmq_admin import GemingaAdmin
from clients.sockets import Socket
from e2e.amqp.clients import Amqp
from e2e.kafka.clients import Kafka, Record, send
from e2e.mqtt import wire
from e2e.nsq.client import Nsq
from e2e.rocketmq.clients import Client
from harness.cluster import Cluster
from harness.names import NAMESPACE, TOPICS
from harness.waiting import TIMEOUT_S, wait_until

PAUSE_S = 0.1
# Publishes a message, waits for its acknowledgement, and yields the deliveries. Each is acknowledged after it was yielded.
Exchange = Callable[[bytes], Iterator[bytes]]


def amqp(stack: ExitStack, nodes: Cluster, broker: str) -> Exchange:
    channel = stack.enter_context(Amqp(nodes.address(broker, "amqp"))).channel()
    channel.consume(channel.bound("amq.fanout", name=broker))

    def exchange(body: bytes) -> Iterator[bytes]:
        channel.publish("", body, exchange="amq.fanout", delivery_mode=2)
        channel.sync()
        for delivery in channel.receive(len(channel.inbox)):
            yield delivery.body
            channel.basic_ack(delivery.tag)

    return exchange


def mqtt(prefix: str, topic: str, stack: ExitStack, nodes: Cluster, broker: str) -> Exchange:
    connection = stack.enter_context(wire.Connection(nodes.address(broker, "mqtt")))
    if not connection.login(f"{topic}-{broker}", persistent=True):
        connection.subscribe(prefix + topic, 1)

    def exchange(body: bytes) -> Iterator[bytes]:
        connection.publish(topic, body, 1)
        while (packet := connection.receive()).kind != wire.PUBACK:
            delivery = connection.delivery(packet)
            yield delivery.payload
            connection.acknowledge(wire.PUBACK, delivery.packet_id)
        assert packet.body[2:3] < b"\x80", packet

    return exchange


def nsq(stack: ExitStack, nodes: Cluster, broker: str) -> Exchange:
    connection = stack.enter_context(Nsq(nodes.address(broker, "nsq"))).subscribe("load-nsq", broker)

    def exchange(body: bytes) -> Iterator[bytes]:
        connection.publish("load-nsq", body)
        while connection.messages:
            message = connection.messages.popleft()
            yield message.body
            connection.send(f"FIN {message.id}")

    return exchange


def rocketmq(stack: ExitStack, nodes: Cluster, broker: str) -> Exchange:
    client, topic = stack.enter_context(Client(nodes.address(broker, "rocketmq"))), "load-rocketmq"
    consumer = client.consumer(topic, broker)

    def exchange(body: bytes) -> Iterator[bytes]:
        client.end(topic, client.send_half(topic, body))
        if messages := consumer.poll(invisible_s=10):
            yield from (message.body for message in messages)
            consumer.ack(*messages)

    return exchange


class WebSocket(Socket):
    """Exchanges short JSON messages."""

    def __init__(self, address: str, path: str) -> None:
        super().__init__(address)
        upgrade = f"Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: {'A' * 22}=="
        self.sendall(f"GET /ws/v2/{path} HTTP/1.1\r\nHost: {address}\r\n{upgrade}\r\n\r\n".encode())
        head = b""
        while not head.endswith(b"\r\n\r\n"):
            head += self.read(1)
        assert head.startswith(b"HTTP/1.1 101"), head

    def put(self, **message: str) -> None:
        text = json.dumps(message).encode()
        self.sendall(bytes([0x81, 0x80 | len(text), 0, 0, 0, 0]) + text)

    def get(self) -> Any:
        kind, length = self.read(2)
        assert kind == 0x81, f"frame {kind:#x} is not text"
        return json.loads(self.read(length if length < 126 else int.from_bytes(self.read(2))))


def websocket(stack: ExitStack, nodes: Cluster, broker: str) -> Exchange:
    address, topic = nodes.address(broker, "http"), f"persistent/{NAMESPACE}/load-websocket"
    consumer = stack.enter_context(WebSocket(address, f"consumer/{topic}/{broker}"))
    producer = stack.enter_context(WebSocket(address, f"producer/{topic}"))

    def exchange(body: bytes) -> Iterator[bytes]:
        producer.put(payload=base64.b64encode(body).decode())
        receipt = producer.get()
        assert receipt["result"] == "ok", receipt
        while consumer.has_input():
            message = consumer.get()
            yield base64.b64decode(message["payload"])
            consumer.put(messageId=message["messageId"])

    return exchange


def kafka(stack: ExitStack, nodes: Cluster, broker: str) -> Exchange:
    servers = {"bootstrap.servers": nodes.address(broker, "kafka"), "log_level": 0, "reconnect.backoff.max.ms": 500}
    producer = Producer({**servers, "enable.idempotence": True})
    consumer = Consumer({**servers, "group.id": broker, "auto.offset.reset": "earliest", "session.timeout.ms": 10_000})
    stack.callback(consumer.close)
    consumer.subscribe(["load-kafka"])

    def exchange(body: bytes) -> Iterator[bytes]:
        errors = []
        producer.produce("load-kafka", body, on_delivery=lambda error, _: errors.append(error))
        producer.flush(TIMEOUT_S)
        assert errors == [None], errors
        yield from (message.value() or b"" for message in consumer.consume(1000, 0.01) if not message.error())

    return exchange


def kafka_share(stack: ExitStack, nodes: Cluster, broker: str) -> Exchange:
    clients, topic = stack.enter_context(Kafka(nodes.address(broker, "kafka"))), "load-kafka-share"
    producer = clients.producer(enable_idempotence=True)
    member = clients.share_member(f"share-{broker}", topic, share_acknowledgement_mode="explicit")

    def exchange(body: bytes) -> Iterator[bytes]:
        send(producer, topic, [Record(None, body)])
        for message in member.poll(0.01):
            yield message.value()
            member.acknowledge(message, AcknowledgeType.ACCEPT)

    return exchange


def rocketmq_remoting(stack: ExitStack, nodes: Cluster, broker: str) -> Exchange:
    client, topic = stack.enter_context(remoting.Remoting(nodes.address(broker, "rocketmq"))), "load-remoting"
    client.join(group := f"remoting-{broker}", topic)
    place: dict[str, Any] = {"consumerGroup": group, "topic": topic, "queueId": 0}

    def exchange(body: bytes) -> Iterator[bytes]:
        client.publish(topic, body)
        pulled = client.pull(group, topic, int(client.call(remoting.QUERY_OFFSET, **place).fields["offset"]))
        if records := remoting.records(pulled.body):
            yield from (record.body for record in records)
            client.call(remoting.COMMIT_OFFSET, commitOffset=records[-1].offset + 1, **place)

    return exchange


def prepare_level_7(nodes: Cluster, admin: GemingaAdmin) -> None:
    brokers = nodes.names("broker")
    admin.topic("load-remoting")
    with Kafka(nodes.address(brokers[0], "kafka")) as clients:
        clients.topic(1, "load-kafka-share")
        for broker in brokers:
            admin.group(f"remoting-{broker}", "load-remoting")
            # A record that the client of a stopped broker has acquired returns when its lock expires.
            clients.configure_group(f"share-{broker}", share_auto_offset_reset="earliest", share_record_lock_duration_ms=10_000)


Connect = Callable[[ExitStack, Cluster, str], Exchange]
PROTOCOLS: dict[str, Connect] = {
    "amqp": amqp,
    "kafka": kafka,
    "mqtt": partial(mqtt, "", "plain"),
    "mqtt-shared": partial(mqtt, "$share/workers/", "shared"),
    "nsq": nsq,
    "rocketmq": rocketmq,
    "websocket": websocket,
    "kafka-share": kafka_share,
    "rocketmq-remoting": rocketmq_remoting,
}


class Worker(threading.Thread):
    """The client of one protocol on one broker. It connects again after any error."""

    def __init__(self, nodes: Cluster, protocol: str, broker: str, received: set[bytes], stopping: threading.Event) -> None:
        super().__init__(name=f"{protocol} on {broker}", daemon=True)
        self.protocol, self.received, self.stopping = protocol, received, stopping
        self.acknowledged: list[bytes] = []
        self.error: Exception | None = None
        self.stack = ExitStack()
        self.connect = partial(PROTOCOLS[protocol], self.stack, nodes, broker)
        self.exchange: Exchange | None = self.connect()

    def run(self) -> None:
        bodies = (f"{self.name} {number}".encode() for number in itertools.count())
        while not self.stopping.wait(PAUSE_S):
            try:
                self.exchange = self.exchange or self.connect()
                self.received.update(self.exchange(body := next(bodies)))
                self.acknowledged.append(body)
            except Exception as error:
                self.error = error
                self.disconnect()
        self.disconnect()

    def disconnect(self) -> None:
        self.exchange = None
        with suppress(Exception):
            self.stack.close()


class ProtocolLoad(ExitStack):
    """Runs until the `with` block ends."""

    def __init__(self, nodes: Cluster) -> None:
        super().__init__()
        brokers, stopping, shared = nodes.names("broker"), threading.Event(), set[bytes]()
        nodes.rest(brokers[0], "PUT", f"/admin/v2/{TOPICS}/load-kafka/partitions", 2)
        admin = GemingaAdmin(lambda method, path, body=None: nodes.rest(brokers[0], method, f"/admin/v2/{path}", body))
        topic = admin.topic("load-rocketmq", "TRANSACTION")
        for broker in brokers:
            admin.group(broker, topic)
        prepare_level_7(nodes, admin)
        self.workers = [
            Worker(nodes, protocol, broker, shared if protocol == "mqtt-shared" else set(), stopping)
            for protocol, broker in itertools.product(PROTOCOLS, brokers)
        ]
        for worker in self.workers:
            worker.start()
            self.callback(worker.join, TIMEOUT_S)
        self.callback(stopping.set)

    def check(self) -> None:
        """Every client must publish again, and then receive all that has been acknowledged. All brokers must run."""

        def has_published(worker: Worker, count: int) -> bool:
            assert len(worker.acknowledged) >= count, repr(worker.error)
            return True

        def has_received(worker: Worker, expected: set[bytes]) -> bool:
            missing = sorted(expected - worker.received)
            assert not missing, f"{len(missing)} are missing, such as {missing[:5]}; {worker.error!r}"
            return True

        for worker, count in [(worker, len(worker.acknowledged) + 2) for worker in self.workers]:
            wait_until(partial(has_published, worker, count), f"{worker.name} publishes", ignoring=(AssertionError,))
        sent = {name: {body for it in self.workers if it.protocol == name for body in it.acknowledged} for name in PROTOCOLS}
        for worker in self.workers:
            condition = partial(has_received, worker, sent[worker.protocol])
            wait_until(condition, f"{worker.name} has all messages", ignoring=(AssertionError,))
