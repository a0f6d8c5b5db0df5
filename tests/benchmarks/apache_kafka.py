"""Starts and stops Apache Kafka: the broker and the controller in one JVM, on loopback."""

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from harness import tools
from harness.ports import free_port

from .service import Service, await_log_line

# The defaults of Kafka's start scripts.
JVM_OPTIONS = [
    *("-Xms1g", "-Xmx1g", "-server", "-XX:+UseG1GC", "-XX:MaxGCPauseMillis=20", "-XX:InitiatingHeapOccupancyPercent=35"),
    *("-XX:+ExplicitGCInvokesConcurrent", "-XX:MaxInlineLevel=15", "-Djava.awt.headless=true"),
]
# For programs whose speed is not measured.
SHORT_RUN_OPTIONS = ["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Xmx512m"]
LOGGING = ["-Dorg.slf4j.simpleLogger.defaultLogLevel=warn", "-Dorg.slf4j.simpleLogger.log.kafka.server.KafkaRaftServer=info"]
SETTINGS = """
process.roles=broker,controller
node.id=0
num.partitions=4
listeners=PLAINTEXT://127.0.0.1:{port},CONTROLLER://127.0.0.1:{controller_port}
advertised.listeners=PLAINTEXT://127.0.0.1:{port}
controller.listener.names=CONTROLLER
controller.quorum.voters=0@127.0.0.1:{controller_port}
log.dirs={directory}/kafka-data
group.initial.rebalance.delay.ms=0
offsets.topic.replication.factor=1
transaction.state.log.replication.factor=1
transaction.state.log.min.isr=1
share.coordinator.state.topic.replication.factor=1
share.coordinator.state.topic.min.isr=1

# The default of each topic's flush.messages: sync before every acknowledgement, as Geminga does.
log.flush.interval.messages=1
"""


def java(options: list[str] = SHORT_RUN_OPTIONS, classes: str = "") -> list[str]:
    """Returns the command of a JVM with Kafka's jars and `classes` on its class path, without the main class."""
    return [tools.java(), *options, *LOGGING, "-cp", f"{tools.kafka_jars()}/*:{classes}".rstrip(":")]


@contextmanager
def standalone(directory: Path, options: list[str] = SHORT_RUN_OPTIONS) -> Iterator[Service]:
    port, config, log = free_port(), directory / "server.properties", directory / "kafka.log"
    config.write_text(SETTINGS.format(port=port, controller_port=free_port(), directory=directory))
    tools.output(*java(), "kafka.tools.StorageTool", "format", "--cluster-id", "Z2VtaW5nYS10ZXN0cy0wMQ", "--config", config)
    command = [*java(options), "kafka.Kafka", str(config)]
    with log.open("wb") as output, subprocess.Popen(command, cwd=directory, stdout=output, stderr=output) as process:
        try:
            await_log_line(process, log, "Kafka Server started")
            yield Service(f"kafka://127.0.0.1:{port}", "", [process.pid])
        finally:
            process.kill()
            process.wait()
