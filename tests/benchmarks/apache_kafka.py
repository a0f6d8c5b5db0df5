"""Starts and stops Apache Kafka: the broker and the controller in one JVM, on loopback."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from harness import tools
from harness.ports import free_port

from .service import Service, running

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
listeners={protocol}://127.0.0.1:{port},CONTROLLER://127.0.0.1:{controller_port}
advertised.listeners={protocol}://127.0.0.1:{port}
controller.listener.names=CONTROLLER
controller.quorum.voters=0@127.0.0.1:{controller_port}
log.dirs={directory}/kafka-data
group.initial.rebalance.delay.ms=0
offsets.topic.replication.factor=1
transaction.state.log.replication.factor=1
transaction.state.log.min.isr=1
share.coordinator.state.topic.replication.factor=1
share.coordinator.state.topic.min.isr=1
"""
# The default of each topic's flush.messages: sync before every acknowledgement, as Geminga does.
SYNC = "log.flush.interval.messages=1\n"
# The name and the password of the super user.
ADMIN = "admin"
SECURITY = f"""
authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
super.users=User:{ADMIN};User:ANONYMOUS
listener.security.protocol.map=SASL_PLAINTEXT:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT
inter.broker.listener.name=SASL_PLAINTEXT
sasl.enabled.mechanisms=SCRAM-SHA-256,SCRAM-SHA-512
sasl.mechanism.inter.broker.protocol=SCRAM-SHA-256
""" + "".join(
    f"listener.name.sasl_plaintext.scram-sha-{bits}.sasl.jaas.config="
    f'org.apache.kafka.common.security.scram.ScramLoginModule required username="{ADMIN}" password="{ADMIN}";\n'
    for bits in (256, 512)
)


def java(options: list[str] = SHORT_RUN_OPTIONS, classes: str = "") -> list[str]:
    """Returns the command of a JVM with Kafka's jars and `classes` on its class path, without the main class."""
    return [tools.java(), *options, *LOGGING, "-cp", f"{tools.kafka_jars()}/*:{classes}".rstrip(":")]


@contextmanager
def standalone(
    directory: Path, options: list[str] = SHORT_RUN_OPTIONS, secure: bool = False, syncs: bool = True
) -> Iterator[Service]:
    """With `secure`, clients log in with SCRAM, and ACLs apply."""
    port, config, log = free_port(), directory / "server.properties", directory / "kafka.log"
    protocol, security = ("SASL_PLAINTEXT", SECURITY) if secure else ("PLAINTEXT", "")
    settings = SETTINGS.format(protocol=protocol, port=port, controller_port=free_port(), directory=directory)
    config.write_text(settings + (SYNC if syncs else "") + security)
    users = ["--add-scram", f"SCRAM-SHA-256=[name={ADMIN},password={ADMIN}]"] if secure else []
    storage = ["--cluster-id", "Z2VtaW5nYS10ZXN0cy0wMQ", "--config", str(config), *users]
    tools.output(*java(), "kafka.tools.StorageTool", "format", *storage)
    command = [*java(options), "kafka.Kafka", str(config)]
    with running(command, log, "Kafka Server started") as pid:
        yield Service(f"kafka://127.0.0.1:{port}", "", [pid])
