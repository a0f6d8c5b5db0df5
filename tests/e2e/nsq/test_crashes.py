"""What survives restarts, bundle moves and kills."""

import pytest

from e2e.disruptions import Disruptions, Publisher, Worker
from harness.cluster import BROKERS, Cluster
from harness.names import TOPICS, payloads, unique
from harness.server import Server

from .client import Connections, Http, Nsq, batch, command

pytestmark = pytest.mark.slow(1)

PIPELINE = 20
# Messages must return because their consumer is gone, not because they time out.
MESSAGE_TIMEOUT_MS = 900_000


def test_backlog_delays_and_pause_survive_a_kill(server: Server, topic: str) -> None:
    with Connections(server.address) as connect:
        connect().call(f"DPUB {topic} 3600000", b"much later")
        connect().publish(topic, *payloads(35))
        connect().call(f"DPUB {topic} 500", b"35")
        Http(server.address_of("nsq-http")).post("/topic/pause", topic=topic)
        server.restart()
        consumer = connect().subscribe(topic)
        assert consumer.is_quiet()
        Http(server.address_of("nsq-http")).post("/topic/unpause", topic=topic)
        assert sorted(consumer.take(36), key=int) == payloads(36) and consumer.is_quiet()


def test_a_restart_keeps_attempts_and_delays_but_ends_deliveries(server: Server, topic: str) -> None:
    with Connections(server.address) as connect:
        consumer = connect(msg_timeout=MESSAGE_TIMEOUT_MS).subscribe(topic, ready=1)
        connect().publish(topic, b"deferred", b"held")
        consumer.send(f"REQ {consumer.message().id} 3600000")
        assert consumer.message().body == b"held"
        server.stop()
        server.start()
        consumer = connect().subscribe(topic)
        again = consumer.message()
        assert (again.body, again.attempts) == (b"held", 2) and consumer.is_quiet()


def test_clients_stay_connected_when_bundles_move(cluster: Cluster, topic: str) -> None:
    with Connections(*cluster.addresses) as connect:
        producer, consumers = connect(), [connect().subscribe(topic, channel) for channel in ("a", "b", "c#ephemeral")]
        for payload in payloads(3):
            producer.publish(topic, payload)
            for consumer in consumers:
                # A move may repeat earlier messages.
                assert [payload] in (consumer.take(1) for _ in range(3))
            cluster.swap_bundles()


@pytest.mark.needs_bookies
def test_nothing_is_answered_while_the_bookies_stall(cluster: Cluster, topic: str) -> None:
    with Nsq(cluster.addresses[0]) as producer:
        producer.publish(topic, b"x")
        with cluster.suspended(*cluster.names("bookie")):
            producer.send(f"PUB {topic}", b"y")
            assert producer.is_quiet(0.5)
        producer.expect_ok()


class NumberPublisher(Publisher):
    def __init__(self, topic: str, verb: str) -> None:
        super().__init__()
        self.topic, self.verb = topic, verb

    def serve(self, address: str) -> None:
        with Nsq(address) as client:
            while not self.stopping.wait(0.01):
                self.sent = max(self.sent, int(min(self.limit, self.acknowledged + PIPELINE)))
                bodies = payloads(self.sent - self.acknowledged, self.acknowledged)
                if self.verb == "MPUB" and bodies:
                    assert client.call(f"MPUB {self.topic}", batch(*bodies)) == b"OK"
                    self.acknowledged = self.sent
                    continue
                line = f"DPUB {self.topic} 200" if self.verb == "DPUB" else f"PUB {self.topic}"
                client.write(b"".join(command(line, body) for body in bodies))
                for _ in bodies:
                    client.expect_ok()
                    self.acknowledged += 1


class NumberConsumer(Worker):
    """Either checks the order of the first deliveries, or requeues some messages once."""

    def __init__(self, source: NumberPublisher, channel: str, checks_order: bool) -> None:
        super().__init__()
        self.source, self.channel, self.checks_order = source, channel, checks_order
        self.finished, self.requeued, self.highest = set[int](), set[int](), -1

    def serve(self, address: str) -> None:
        with Nsq(address, msg_timeout=MESSAGE_TIMEOUT_MS).subscribe(self.source.topic, self.channel) as client:
            while not self.stopping.is_set():
                if client.is_quiet():
                    continue
                number = int((message := client.message()).body)
                # A message that a lost connection held may return late, but not as a first attempt.
                if self.checks_order and message.attempts == 1 and number not in self.finished:
                    assert number > self.highest, f"{self.highest} overtook {number}"
                self.highest = max(self.highest, number)
                if not self.checks_order and number % 7 == 0 and number not in self.requeued:
                    self.requeued.add(number)
                    client.send(f"REQ {message.id} 100")
                else:
                    self.finished.add(number)
                    client.finish(message)

    def has_caught_up(self) -> bool:
        return self.finished == set(range(self.source.acknowledged))


@pytest.mark.parametrize("kills", [pytest.param(1, id="one_kill"), pytest.param(10, id="ten_kills", marks=pytest.mark.long)])
def test_moves_and_kills(cluster: Cluster, kills: int) -> None:
    publishers = [NumberPublisher(unique("kills"), verb) for verb in ("PUB", "MPUB", "DPUB")]
    cluster.rest(BROKERS[0], "PUT", f"/admin/v2/{TOPICS}/{publishers[2].topic}/partitions", 3)
    consumers = [NumberConsumer(source, "ordered", checks_order=True) for source in publishers[:2]]
    consumers += [NumberConsumer(source, "requeuing", checks_order=False) for source in publishers]
    for consumer in consumers:
        with Nsq(cluster.addresses[0]) as client:
            client.subscribe(consumer.source.topic, consumer.channel)
    with Disruptions(cluster, publishers, consumers, lambda: all(each.has_caught_up() for each in consumers)) as disruptions:
        disruptions.run(kills)
    print(f"figure: NSQ: {kills} kills, {sum(each.acknowledged for each in publishers)} acknowledged messages, none lost")
