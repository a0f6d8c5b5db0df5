"""kcat and Apache Kafka's command-line tools."""

import json
import subprocess

import pytest

from benchmarks.apache_kafka import java
from harness.tools import require

from .clients import TIMEOUT_S, Kafka, numbered, receive, send, unique

pytestmark = [pytest.mark.full, pytest.mark.slow(1)]


def run(*command: str, stdin: str = "") -> str:
    done = subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=2 * TIMEOUT_S)
    # Some tools exit with 0 after an error.
    assert done.returncode == 0 and "Exception" not in done.stdout + done.stderr, done.stdout + done.stderr
    return done.stdout


def tool(kafka: Kafka, name: str, arguments: str, stdin: str = "") -> str:
    """Returns the output, with one space between all words."""
    command = [*java(), f"org.apache.kafka.tools.{name}", "--bootstrap-server", kafka.address, *arguments.split()]
    return " ".join(run(*command, stdin=stdin).split())


def test_kcat(kafka: Kafka) -> None:
    require("kcat")

    def kcat(arguments: str, stdin: str = "") -> str:
        return run("kcat", "-b", kafka.address, *arguments.split(), stdin=stdin)

    topic, group, codecs = kafka.topic(), unique("group"), ["gzip", "snappy", "lz4", "zstd"]
    for codec in codecs:
        kcat(f"-P -t {topic} -K: -H colour=red -z {codec}", f"{codec}:{'x' * 500}\n")
    assert topic in [listed["topic"] for listed in json.loads(kcat("-L -J"))["topics"]]
    assert kcat(rf"-C -t {topic} -e -f %k,%S,%h\n").split() == [f"{codec},500,colour=red" for codec in codecs]
    assert kcat(f"-C -t {topic} -e -o -1 -f %o") == "3"
    assert kcat(f"-Q -t {topic}:0:1").split()[-1] == "0"
    assert kcat(rf"-G {group} -X auto.offset.reset=earliest -e -f %k\n {topic}").split() == codecs
    assert kafka.committed(group, topic) == len(codecs)


def test_kafka_topics(kafka: Kafka) -> None:
    topic = unique("topic")
    tool(kafka, "TopicCommand", f"--create --topic {topic} --partitions 2 --config cleanup.policy=compact")
    tool(kafka, "TopicCommand", f"--alter --topic {topic} --partitions 3")
    described = tool(kafka, "TopicCommand", f"--describe --topic {topic}")
    assert "PartitionCount: 3" in described and "cleanup.policy=compact" in described and "Leader: none" not in described
    assert topic in tool(kafka, "TopicCommand", "--list")
    tool(kafka, "TopicCommand", f"--delete --topic {topic}")
    assert topic not in kafka.topics()


def test_console_producer_and_consumer(kafka: Kafka) -> None:
    topic, group = unique("topic"), unique("group")
    tool(kafka, "ConsoleProducer", f"--topic {topic} --reader-property parse.key=true", "a\t1\nb\t2\nc\t3\nd\t4\n")
    arguments = f"--topic {topic} --group {group} --from-beginning --max-messages 2 --formatter-property print.key=true"
    for protocol, expected in [("classic", "a 1 b 2"), ("consumer", "c 3 d 4")]:
        assert expected in tool(kafka, "consumer.ConsoleConsumer", f"{arguments} --command-property group.protocol={protocol}")


def test_kafka_consumer_groups(kafka: Kafka) -> None:
    def groups(arguments: str) -> str:
        return tool(kafka, "consumer.group.ConsumerGroupCommand", arguments)

    topic, group, other = kafka.topic(), unique("group"), unique("group")
    kafka.write(topic, numbered(10))
    both = f"--group {group} --group {other}"
    groups(f"--reset-offsets {both} --topic {topic} --to-offset 4 --execute")
    members = {group: kafka.member(group, topic), other: kafka.member(other, topic, "consumer")}
    for member in members.values():
        assert receive(member, 6) == numbered(6, 4)
    described, listed = groups(f"--describe {both}"), groups("--list --state")
    for name, member in members.items():
        assert f"{name} {topic} 0 4 10 6 {member.memberid()}" in described and f"{name} Stable" in listed
        member.close()
    groups(f"--delete-offsets --group {group} --topic {topic}")
    assert kafka.committed(group, topic) is None
    groups(f"--delete --group {other}")
    assert other not in kafka.groups()


def test_kafka_transactions(kafka: Kafka) -> None:
    topic, name = kafka.topic(), unique("transactional")
    producer = kafka.transactional(name, transaction_timeout_ms=300_000)
    producer.begin_transaction()
    send(producer, topic, numbered(3))
    _, producer_id, state, *_ = tool(kafka, "TransactionsCommand", "list").partition(name)[2].split()
    assert state == "Ongoing"
    assert f"{topic}-0" in tool(kafka, "TransactionsCommand", f"describe --transactional-id {name}")
    assert producer_id in tool(kafka, "TransactionsCommand", f"describe-producers --topic {topic} --partition 0").split()
