"""Publishers and consumers with default timeouts. Each is a process, because a client can block for minutes."""

import gc
import itertools
import multiprocessing
import os
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import confluent_kafka
import paho.mqtt.client as paho
import pika
import pulsar
from paho.mqtt.enums import CallbackAPIVersion

from harness.ports import host_and_port

PAUSE_S = 0.1
SUBSCRIBED = "subscribed"
Note = Callable[[str], None]


def pulsar_client(addresses: list[str]) -> Any:
    return pulsar.Client(f"pulsar://{','.join(addresses)}")


def publish_pulsar(addresses: list[str], bodies: Iterator[str], note: Note) -> None:
    client = pulsar_client(addresses)
    producer = client.create_producer("from-pulsar")
    for body in bodies:
        try:
            producer.send(body.encode())
        except pulsar.Timeout:
            continue
        note(body)


def consume_pulsar(addresses: list[str], note: Note) -> None:
    client = pulsar_client(addresses)
    consumer = client.subscribe("from-pulsar", "check")
    note(SUBSCRIBED)
    while True:
        # Without a timeout, the client itself sometimes swaps two messages.
        note(consumer.receive(2**31 - 1).data().decode())


def text(record: Any) -> str:
    return str(record.value(), "ascii")


def publish_kafka(addresses: list[str], bodies: Iterator[str], note: Note) -> None:
    producer = confluent_kafka.Producer({"bootstrap.servers": ",".join(addresses)})
    for body in bodies:
        producer.produce("from-kafka", body, on_delivery=lambda error, it: None if error else note(text(it)))
        producer.flush()


def consume_kafka(addresses: list[str], note: Note) -> None:
    settings = {"bootstrap.servers": ",".join(addresses), "group.id": f"check-{os.getpid()}", "auto.offset.reset": "earliest"}
    consumer = confluent_kafka.Consumer(settings)
    consumer.subscribe(["from-kafka"])
    note(SUBSCRIBED)
    while True:
        if (message := consumer.poll()) and not message.error():
            note(text(message))


def amqp_channel(addresses: list[str]) -> Any:
    return pika.BlockingConnection(pika.ConnectionParameters(*host_and_port(addresses[0]))).channel()


def publish_amqp(addresses: list[str], bodies: Iterator[str], note: Note) -> None:
    channel = amqp_channel(addresses)
    channel.confirm_delivery()
    for body in bodies:
        channel.basic_publish("", "from-amqp", body, pika.BasicProperties(delivery_mode=2))
        note(body)


def consume_amqp(addresses: list[str], note: Note) -> None:
    channel = amqp_channel(addresses)
    channel.queue_declare("from-amqp", durable=True)
    note(SUBSCRIBED)
    for method, _, body in channel.consume("from-amqp"):
        note(body.decode())
        channel.basic_ack(method.delivery_tag)


def publish_mqtt(addresses: list[str], bodies: Iterator[str], note: Note) -> None:
    client = paho.Client(CallbackAPIVersion.VERSION2)
    client.connect(*host_and_port(addresses[0]))
    for body in bodies:
        sent = client.publish("from-mqtt", body, qos=1)
        while not sent.is_published():
            if client.loop():
                return
        note(body)


def consume_mqtt(addresses: list[str], note: Note) -> None:
    client = paho.Client(CallbackAPIVersion.VERSION2, "check", clean_session=False)
    client.on_subscribe = lambda *_: note(SUBSCRIBED)
    client.on_message = lambda _client, _data, message: note(message.payload.decode())
    client.connect(*host_and_port(addresses[0]))
    client.subscribe("from-mqtt", qos=1)
    while not client.loop():
        pass


PROTOCOLS = {
    "pulsar": (publish_pulsar, consume_pulsar),
    "kafka": (publish_kafka, consume_kafka),
    "amqp": (publish_amqp, consume_amqp),
    "mqtt": (publish_mqtt, consume_mqtt),
}


class Client:
    """Notes each acknowledged or received message in `file`.

    The Pulsar and Kafka libraries choose among the addresses. The others get the next address after an error.
    """

    def __init__(self, protocol: str, addresses: list[str], file: Path, consumes: bool) -> None:
        self.file = file
        file.touch()
        self.process = multiprocessing.get_context("fork").Process(target=self.run, args=(protocol, addresses, consumes))
        self.process.start()

    def run(self, protocol: str, addresses: list[str], consumes: bool) -> None:
        # Collecting a client of the parent process would wait for threads that were not forked.
        gc.freeze()
        with self.file.open("a", buffering=1) as notes, self.file.with_suffix(".out").open("a") as log:
            for stream in (1, 2):
                os.dup2(log.fileno(), stream)

            def note(body: str) -> None:
                notes.write(f"{body} {time.monotonic()}\n")

            (publish, consume), bodies = PROTOCOLS[protocol], self.bodies()
            while True:
                try:
                    consume(addresses, note) if consumes else publish(addresses, bodies, note)
                except Exception as error:
                    print(addresses[0], repr(error), flush=True)
                addresses = addresses[1:] + addresses[:1]
                time.sleep(PAUSE_S)

    def bodies(self) -> Iterator[str]:
        for number in itertools.count():
            yield f"{self.file.name}-{number}"
            time.sleep(PAUSE_S)

    def noted(self) -> dict[str, float]:
        """The time of each message."""
        return {body: float(at) for body, at in map(str.split, self.file.read_text().split("\n")[:-1])}

    def first_after(self, moment: float) -> float | None:
        return min((at for at in self.noted().values() if at > moment), default=None)

    def stop(self) -> None:
        self.process.kill()
        self.process.join()
