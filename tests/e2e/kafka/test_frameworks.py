"""Kafka Streams, Kafka Connect and the share consumer, with the programs of tests/clients/java-kafka."""

import subprocess
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest
from confluent_kafka import TopicPartition

from benchmarks.apache_kafka import java
from benchmarks.service import Service
from e2e.durability.scenario import package_records
from harness import tools
from harness.cluster import BROKERS, Cluster
from harness.ports import free_port

from .clients import Kafka, Record, record_of, send, wait_until

pytestmark = [pytest.mark.full, pytest.mark.slow(1)]
SOURCES = tools.REPOSITORY / "tests/clients/java-kafka"
JVM_TIMEOUT_S = 180
WORKER = """
bootstrap.servers={address}
listeners=http://127.0.0.1:{port}
group.id=connect
key.converter=org.apache.kafka.connect.storage.StringConverter
value.converter=org.apache.kafka.connect.storage.StringConverter
config.storage.topic=connect-configs
offset.storage.topic=connect-offsets
status.storage.topic=connect-status
config.storage.replication.factor=1
offset.storage.replication.factor=1
status.storage.replication.factor=1
exactly.once.source.support=enabled
offset.flush.interval.ms=500
scheduled.rebalance.max.delay.ms=0
consumer.session.timeout.ms=10000
plugin.discovery=service_load
"""


@pytest.fixture(scope="module")
def classes(tmp_path_factory: pytest.TempPathFactory) -> str:
    target = tmp_path_factory.mktemp("classes")
    tools.compile_java(tools.kafka_jars(), target, *SOURCES.glob("*.java"))
    return f"{target}:{SOURCES}"


@contextmanager
def running(classes: str, *arguments: str) -> Iterator[Callable[[Callable[[], object], str], None]]:
    """Runs a Java program, and ends it with SIGKILL. Yields a `wait_until` that fails if the program exits."""
    with subprocess.Popen([*java(classes=classes), *arguments]) as process:

        def wait(condition: Callable[[], object], what: str) -> None:
            wait_until(lambda: process.poll() is not None or condition(), what, JVM_TIMEOUT_S)
            assert process.poll() is None, f"{arguments[0]} exited"

        try:
            yield wait
        finally:
            process.kill()


@pytest.mark.long
def test_streams_counts_exactly_once(cluster: Cluster, package_index: None, classes: str, tmp_path: Path) -> None:
    """Each broker is killed under the job. Then the job is killed, and restores its counts from the changelog."""
    records = [Record(None, section.encode()) for section, _, _ in package_records(12_000)[0]]
    counts: Counter[bytes | None] = Counter()
    with Kafka(cluster.bootstrap) as kafka:
        source, sink = kafka.topic(3), kafka.topic()
        producer, consumer = kafka.producer(enable_idempotence=True), kafka.consumer()
        consumer.assign([TopicPartition(sink, 0, 0)])

        def counted(at_least: int) -> Callable[[], bool]:
            def condition() -> bool:
                for update in map(record_of, consumer.consume(10_000, 0)):
                    counts[update.key] += 1
                    assert update.value == b"%d" % counts[update.key], update.key
                return counts.total() >= at_least

            return condition

        def publish(third: int) -> None:
            for partition in range(3):
                send(producer, source, records[4000 * third : 4000 * (third + 1)][partition::3], partition)

        with running(classes, "CountValues", cluster.bootstrap, source, sink, str(tmp_path / "first")) as wait:
            for third, broker in enumerate(BROKERS):
                cluster.place(f"{sink}-partition-0", broker)
                publish(third)
                wait(counted(4000 * third + 1), "the job is counting")
                cluster.kill(broker)
                assert counts.total() < 4000 * (third + 1), "the job was idle at the kill"
                wait(counted(4000 * (third + 1)), "the job has caught up")
                cluster.start_broker(broker)
            publish(2)
            wait(counted(8001), "the job is counting")
        with running(classes, "CountValues", cluster.bootstrap, source, sink, str(tmp_path / "second")) as wait:
            wait(counted(len(records)), "the restarted job has caught up")
            wait(lambda: sum(kafka.committed("count", source, n) or 0 for n in range(3)) == len(records), "all is committed")
            assert counts == Counter(record.value for record in records)
            assert len(kafka.read(sink)) == len(records)
    print(f"figure: Kafka Streams: exact counts of {len(records)} records, across 2 broker kills and a kill of the job")


def test_connect_copies_a_file(kafka: Kafka, classes: str, tmp_path: Path) -> None:
    """The second worker finds the connectors and their positions in the internal topics and in the sink's group."""
    topic, port, lines = kafka.topic(), free_port(), [f"line {number}" for number in range(2000)]
    source, sink, properties = tmp_path / "source", tmp_path / "sink", tmp_path / "worker.properties"
    properties.write_text(WORKER.format(address=kafka.address, port=port))
    worker = Service("", f"http://127.0.0.1:{port}", [])
    connectors = {
        "source": {"connector.class": "LineSource", "file": str(source), "topic": topic},
        "sink": {"connector.class": "LineSink", "file": str(sink), "topics": topic},
    }

    def configured() -> bool:
        with suppress(OSError):
            worker.get("/health")
            for name in connectors.keys() - worker.get("/connectors"):
                worker.request("PUT", f"/connectors/{name}/config", connectors[name])
            return True
        return False

    def copy(count: int, configure: bool) -> None:
        source.write_text("\n".join(lines[:count]))
        with running(classes, "org.apache.kafka.connect.cli.ConnectDistributed", str(properties)) as wait:
            wait(lambda: not configure or configured(), "the connectors are created")
            wait(lambda: sink.exists() and sink.read_text().count("\n") >= count, "the sink has all lines")
            last = max(kafka.log(topic))
            wait(lambda: (kafka.committed("connect-sink", topic) or 0) > last, "the sink has committed")
            for name in connectors:
                assert [task["state"] for task in worker.get(f"/connectors/{name}/status")["tasks"]] == ["RUNNING"]
        assert sink.read_text().splitlines() == lines[:count]

    copy(1000, configure=True)
    copy(2000, configure=False)


def test_the_share_consumer_and_its_tool(kafka: Kafka, classes: str, is_reference: bool) -> None:
    """With `--reference`, this runs against Apache Kafka."""
    topic, group = kafka.topic(), kafka.configure_group("workers", share_auto_offset_reset="earliest")
    kafka.write(topic, [Record(None, b"job")] * 10, linger_ms=200)

    def work(count: int) -> list[str]:
        return sorted(tools.output(*java(classes=classes), "ShareWorker", kafka.address, group, topic, str(count)).split())

    def tool(arguments: str) -> list[str]:
        main = "org.apache.kafka.tools.consumer.group.ShareGroupCommand"
        return tools.output(*java(), main, "--bootstrap-server", kafka.address, *arguments.split()).split()

    assert work(10) == [f"{offset}:{2 if offset == 2 else 1}" for offset in range(10)]
    assert tool("--list --state") == ["GROUP", "STATE", group, "Empty"]
    *names, start, lag = tool(f"--describe --group {group}")[-5:]
    # Kafka shows the start offset that it has stored, which can be behind.
    assert (names, lag) == ([group, topic, "0"], "0") and int(start) in range(0 if is_reference else 10, 11)
    kafka.write(topic, [Record(None, b"job")] * 2)
    assert tool(f"--reset-offsets --group {group} --topic {topic} --to-offset 7 --execute")[-1] == "7"
    assert tool(f"--describe --group {group}")[-2:] == ["7", "5"]
    assert work(5) == sorted(f"{offset}:1" for offset in range(7, 12))
    assert tool(f"--delete-offsets --group {group} --topic {topic}")[-1] == "Successful"
    assert "successful" in " ".join(tool(f"--delete --group {group}")) and tool("--list") == []
