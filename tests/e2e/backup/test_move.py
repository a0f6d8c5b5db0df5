"""Backs up a standalone server under load from all six protocols, destroys it, and restores it into a cluster."""

import itertools
import shutil
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from threading import Event

import pytest
from confluent_kafka import TopicPartition

from e2e.amqp.clients import Amqp
from e2e.kafka.clients import Kafka, Record, commit, poll, pulsar_client, send
from e2e.mqtt.clients import Mqtt
from e2e.nsq.client import Nsq
from e2e.rocketmq.clients import Client
from harness.cluster import BROKERS
from harness.presets import standalone, two_brokers
from harness.waiting import TIMEOUT_S, wait_until

from .commands import Backups

PROTOCOLS = ["pulsar", "kafka", "mqtt", "amqp", "nsq", "rocketmq"]
OTHERS = " ".join(PROTOCOLS[1:])
CONSUMED = 5
END = -1
BULK_MESSAGES = 800


class Application(ExitStack):
    """A producer and a durable consumer of one protocol. `take` receives and acknowledges the next number."""

    def __init__(self, protocol, address):
        super().__init__()
        self.write, self.read = getattr(self, protocol)(address)

    def pulsar(self, address):
        client = self.enter_context(pulsar_client(f"pulsar://{address}"))
        consumer, producer = client.subscribe("of-pulsar", "app"), client.create_producer("of-pulsar")

        def read():
            consumer.acknowledge(message := consumer.receive(TIMEOUT_S * 1000))
            return message.data()

        return producer.send, read

    def kafka(self, address):
        kafka = self.enter_context(Kafka(address))
        if "of-kafka" not in kafka.topics():
            kafka.topic(name="of-kafka")
        producer, consumer = kafka.producer(enable_idempotence=True), kafka.member("app", "of-kafka")

        def read():
            if int((message := poll(consumer)).value()) < CONSUMED:
                commit(consumer, TopicPartition("of-kafka", 0, message.offset() + 1))
            return message.value()

        return lambda body: send(producer, "of-kafka", [Record(None, body)]), read

    def mqtt(self, address):
        mqtt = self.enter_context(Mqtt(address))
        self.session = mqtt.client("app", persistent=True)
        publisher = mqtt.client()
        return lambda body: publisher.publish("of/mqtt", body), lambda: self.session.receive(1)[0]

    def amqp(self, address):
        self.channel = self.enter_context(Amqp(address)).channel()
        return (
            lambda body: self.channel.publish("key", body, exchange="amq.direct", delivery_mode=2),
            lambda: self.channel.get("of-amqp", auto_ack=True).body,
        )

    def nsq(self, address):
        publisher, consumer = self.enter_context(Nsq(address)), self.enter_context(Nsq(address)).subscribe("of-nsq", ready=1)
        return lambda body: publisher.publish("of-nsq", body), lambda: consumer.take(1)[0]

    def rocketmq(self, address):
        client = self.enter_context(Client(address))
        client.route("of-rocketmq")
        self.group = client.consumer("of-rocketmq", "app")
        received = []

        def read():
            received.extend([] if received else wait_until(lambda: self.group.poll(1), "a message"))
            self.group.ack(message := received.pop())
            return message.body

        return lambda body: client.send("of-rocketmq", body), read

    def take(self):
        return int(self.read())


def produce(protocol, address, acknowledged, stop):
    with Application(protocol, address) as it:
        match protocol:
            case "mqtt":
                it.session.subscribe("of/mqtt")
            case "amqp":
                it.channel.bound("amq.direct", "key", name="of-amqp")
            case "rocketmq":
                assert not it.group.poll()
        for number in itertools.count():
            it.write(b"%d" % number)
            acknowledged[protocol] = number + 1
            if number < CONSUMED:
                assert it.take() == number
            elif number == CONSUMED and protocol == "mqtt":
                it.session.close()
            if stop.wait(0.05):
                return


def resume(protocol, address, acknowledged):
    """Every acknowledged number arrives, and so does a new one. MQTT's connected session had one more message."""
    with Application(protocol, address) as it:
        it.write(b"%d" % END)
        wanted, received = {END, *range(CONSUMED + (protocol == "mqtt"), acknowledged)}, []
        while not wanted <= set(received):
            received.append(it.take())
    numbers = [number for number in received if number != END]
    assert min(numbers) >= CONSUMED, f"{protocol} starts at {min(numbers)}"
    # These two deliver a message that was in flight again after later ones.
    assert protocol in ("nsq", "rocketmq") or numbers == list(range(numbers[0], numbers[-1] + 1)), (protocol, numbers)


@pytest.mark.slow(2)
def test_a_standalone_server_moves_into_a_cluster(binary, etcd, tmp_path):
    for name in ("source", "target"):
        (tmp_path / name).mkdir()
    acknowledged, stop = dict.fromkeys(PROTOCOLS, 0), Event()
    with standalone(binary, tmp_path / "source", OTHERS) as source, ThreadPoolExecutor(len(PROTOCOLS)) as pool:
        backups = Backups(binary, tmp_path / "backups", source.http)
        with pulsar_client(source.url) as client:
            client.subscribe("bulk", "s").close()
            producer = client.create_producer("bulk")
            for number in range(BULK_MESSAGES):
                producer.send(b"%08d" % number * 12_500)
        loads = [pool.submit(produce, it, source.address_of(it), acknowledged, stop) for it in PROTOCOLS]
        try:
            wait_until(lambda: min(acknowledged.values()) > 60 or any(it.done() for it in loads), "the load runs")
            time.sleep(6)  # MQTT stores the positions of its sessions every five seconds.
            backups.kill_when(backups.chunks, "create")
            assert backups.run("list") == []
            before = dict(acknowledged)
            backups.run("create")
        finally:
            stop.set()
        for load in loads:
            load.result()
    shutil.rmtree(tmp_path / "source/data")

    with two_brokers(binary, tmp_path / "target", OTHERS) as cluster:
        backups.http = cluster.http_url(BROKERS[0])
        # The namespace disappears when its restore begins.
        backups.kill_when(lambda: "public/default" not in cluster.get("/admin/v2/namespaces/public"), "restore")
        backups.run("restore")
        with ThreadPoolExecutor(len(PROTOCOLS)) as pool:
            list(pool.map(lambda it: resume(it, cluster.address(BROKERS[1], it), before[it]), PROTOCOLS))

        # Repair finds the restored ledgers in the pages of their topic, although their positions have other ids.
        cluster.start_bookie("bookie-3")
        cluster.geminga("admin", "bookies", "drain", "bookie-0", "--wait", f"--http={backups.http}")
        cluster.kill("bookie-0", "bookie-1")
        with pulsar_client(cluster.service_url(BROKERS[0])) as client:
            consumer = client.subscribe("bulk", "s")
            assert [int(consumer.receive(TIMEOUT_S * 1000).data()[:8]) for _ in range(BULK_MESSAGES)] == [*range(BULK_MESSAGES)]
