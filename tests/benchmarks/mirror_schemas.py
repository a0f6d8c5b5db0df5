"""Measures how a large, distant and throttled registry delays a mirror, and prints targets and results.

A missed target does not fail the script. docs/internals/benchmarks.md has the method.
"""

import argparse
import json
import os
import tempfile
import time
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

from confluent_kafka import TopicPartition

from e2e.kafka.clients import Kafka, commit, kafka_at, numbered
from e2e.kafka.distant_registry import DistantRegistry
from e2e.kafka.mirror import Mirror
from harness.names import NAMESPACE
from harness.presets import standalone
from harness.waiting import wait_until

from .elastic import Row, at_most, print_table

TOPICS = [f"topic-{number}" for number in range(5)]
DELAY_S = 0.04
GROUP = "billing"


def seconds(work: Callable[[], object]) -> float:
    begun = time.monotonic()
    work()
    return time.monotonic() - begun


def schema(number: int) -> str:
    return json.dumps({"type": "record", "name": f"R{number}", "fields": []})


def delays(source: Kafka, mirror: Mirror, here: Kafka, registry: DistantRegistry, stage: str, topics: list[str]) -> Iterator[Row]:
    """Commits offsets of some topics, and then promotes each with a new schema."""
    consumer = source.consumer(GROUP)
    lags = []
    promotions = []

    def await_offset(topic: str, offset: int) -> None:
        wait_until(lambda: here.committed(GROUP, topic) == offset, "the offset is copied")

    for topic in topics:
        for offset in range(1, 6):
            commit(consumer, TopicPartition(topic, 0, offset))
            lags.append(seconds(partial(await_offset, topic, offset)))
        registry.add(f"{topic}-value", schema(len(registry.by_id)))
        promotions.append(seconds(partial(mirror.run, "promote", topic)))
    yield at_most(f"Longest delay of a group offset, {stage}", max(lags), 5, " s", f"of {len(lags)}")
    yield at_most(f"Longest promotion, {stage}", max(promotions), 5, " s", f"of {len(promotions)}")


def measure(source: Kafka, mirror: Mirror, here: Kafka, registry: DistantRegistry) -> Iterator[Row]:
    def is_copied() -> bool:
        schemas = mirror.server.rest("GET", f"namespaces/{NAMESPACE}/mirror")["schemas"]
        time.sleep(1)
        return bool(schemas["subjects"] and not schemas["pending"])

    for topic in TOPICS:
        source.write(source.topic(name=topic), numbered(9))
    begun = time.monotonic()
    mirror.run("start", "--source", source.address, "--registry", registry.url)
    wait_until(lambda: set(TOPICS) <= set(here.topics()), "the topics are copied")
    yield from delays(source, mirror, here, registry, "during the first pass", TOPICS[:3])
    wait_until(is_copied, "all subjects are copied", 3600)
    yield Row("First pass", f"{time.monotonic() - begun:.0f} s", "", True, f"{registry.throttled} reads were throttled")
    yield from delays(source, mirror, here, registry, "after it", TOPICS[3:])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=os.path.abspath)
    parser.add_argument("--subjects", type=int, default=5000, help="default 5000")
    args = parser.parse_args()
    with (
        tempfile.TemporaryDirectory(prefix="geminga-source.") as source_root,
        tempfile.TemporaryDirectory(prefix="geminga-mirror.") as mirror_root,
        standalone(args.binary, Path(source_root), "kafka") as origin,
        standalone(args.binary, Path(mirror_root), "kafka") as server,
        kafka_at(origin.address) as source,
        kafka_at(server.address) as here,
        DistantRegistry(DELAY_S) as registry,
    ):
        for number in range(args.subjects):
            registry.add(f"topic-{number}-value", schema(number))
        print_table(list(measure(source, Mirror(server), here, registry)))


if __name__ == "__main__":
    main()
