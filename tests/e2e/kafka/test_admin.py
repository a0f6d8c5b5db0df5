"""Administration of topics and their configuration."""

from confluent_kafka import TopicCollection, TopicPartition
from confluent_kafka.admin import AlterConfigOpType, ConfigEntry, ConfigResource, ResourceType
from confluent_kafka.cimpl import NewPartitions, NewTopic

from harness.names import TOPICS
from harness.server import Server

from .clients import Kafka, commit, numbered, refused, result, unique, wait_until

WEEK_MS = 7 * 24 * 3600 * 1000


def config(kafka: Kafka, topic: str, name: str) -> str:
    return str(result(kafka.admin.describe_configs([ConfigResource(ResourceType.TOPIC, topic)]))[name].value)


def alter(kafka: Kafka, topic: str, name: str, value: str | None) -> None:
    entry = ConfigEntry(name, value, incremental_operation=AlterConfigOpType.SET if value else AlterConfigOpType.DELETE)
    result(kafka.admin.incremental_alter_configs([ConfigResource(ResourceType.TOPIC, topic, incremental_configs=[entry])]))


def test_partitions_only_grow(kafka: Kafka) -> None:
    topic = kafka.topic(2)
    result(kafka.admin.create_partitions([NewPartitions(topic, 5)]))
    wait_until(lambda: kafka.topics()[topic] == 5, "the partitions are listed")
    assert kafka.write(topic, numbered(1), partition=4) == [0]
    with refused("INVALID_PARTITIONS"):
        result(kafka.admin.create_partitions([NewPartitions(topic, 3)]))


def test_a_recreated_topic_starts_empty(kafka: Kafka) -> None:
    topic, group = kafka.topic(2, retention_ms=3_600_000), unique("group")

    def topic_id() -> str:
        return str(result(kafka.admin.describe_topics(TopicCollection([topic]))).topic_id)

    first_id = topic_id()
    kafka.write(topic, numbered(5), allow_auto_create_topics=False)
    commit(kafka.consumer(group), TopicPartition(topic, 0, 5))
    result(kafka.admin.delete_topics([topic]))
    wait_until(lambda: topic not in kafka.topics(), "the topic is deleted")
    with refused("UNKNOWN_TOPIC_OR_PART"):
        result(kafka.admin.delete_topics([topic]))
    kafka.topic(name=topic)
    assert topic_id() != first_id
    assert config(kafka, topic, "retention.ms") == str(WEEK_MS)
    assert kafka.committed(group, topic) is None
    kafka.write(topic, numbered(1, 9))
    assert kafka.log(topic) == {0: numbered(1, 9)[0]}


def test_invalid_topics_are_not_created(kafka: Kafka) -> None:
    name, existing = unique("topic"), kafka.topic()
    for topic, error in [
        (NewTopic(existing, 1, 1), "TOPIC_ALREADY_EXISTS"),
        (NewTopic("public/default/name", 1, 1), "TOPIC_EXCEPTION"),
        (NewTopic(name, 1, 1, config={"no.such.config": "1"}), "INVALID_CONFIG"),
        (NewTopic(name, 1, 1, config={"cleanup.policy": "never"}), "INVALID_CONFIG"),
    ]:
        with refused(error):
            result(kafka.admin.create_topics([topic]))
    result(kafka.admin.create_topics([NewTopic(name, 1, 1)], validate_only=True))
    assert name not in kafka.topics()


def test_a_producer_creates_its_topic(kafka: Kafka) -> None:
    topic = unique("topic")
    kafka.write(topic, numbered(30), batch_num_messages=1)
    assert kafka.read(topic) == numbered(30)
    assert config(kafka, topic, "retention.ms") == str(WEEK_MS)


def test_configs_are_read_back_and_enforced(kafka: Kafka) -> None:
    topic = kafka.topic(max_message_bytes=2000)
    with refused("MSG_SIZE_TOO_LARGE"):
        kafka.write(topic, [numbered(1)[0]._replace(value=bytes(3000))])
    alter(kafka, topic, "retention.ms", "1234567")
    wait_until(lambda: config(kafka, topic, "retention.ms") == "1234567", "the value is set")
    with refused("INVALID_CONFIG"):
        alter(kafka, topic, "retention.ms", "soon")
    alter(kafka, topic, "retention.ms", None)
    wait_until(lambda: config(kafka, topic, "retention.ms") == str(WEEK_MS), "the default is back")
    assert config(kafka, topic, "max.message.bytes") == "2000"


def test_configs_are_topic_policies(server: Server, kafka: Kafka) -> None:
    topic = kafka.topic(3, retention_ms=3_600_000)
    assert server.rest("GET", f"{TOPICS}/{topic}/partitions")["partitions"] == 3
    assert server.rest("GET", f"{TOPICS}/{topic}/retention")["retentionTimeInMinutes"] == 60
    server.rest("POST", f"{TOPICS}/{topic}/retention", {"retentionTimeInMinutes": 2, "retentionSizeInMB": -1})
    wait_until(lambda: config(kafka, topic, "retention.ms") == "120000", "the policy shows as a config")


# Every topic config of Kafka 4.4. Kafka accepts remote storage only if it has a plug-in for that.
ALL_CONFIGS = """
cleanup.policy=compact,delete compression.gzip.level=5 compression.lz4.level=3 compression.type=lz4 compression.zstd.level=-5
delete.retention.ms=7 errors.deadletterqueue.group.enable=true file.delete.delay.ms=7 flush.messages=7 flush.ms=7
follower.replication.throttled.replicas=* index.interval.bytes=7 leader.replication.throttled.replicas=0:1,1:2
local.retention.bytes=7 local.retention.ms=7 max.compaction.lag.ms=70 max.decompressed.message.bytes=7000
max.message.bytes=2000000000 message.timestamp.after.max.ms=7 message.timestamp.before.max.ms=7
message.timestamp.type=LogAppendTime min.cleanable.dirty.ratio=0.01 min.compaction.lag.ms=7 min.insync.replicas=2 preallocate=true
remote.copy.lag.bytes=7 remote.copy.lag.ms=7 remote.log.copy.disable=true remote.log.delete.on.disable=true
remote.storage.enable=false retention.bytes=700 retention.ms=700 segment.bytes=2000000 segment.index.bytes=700
segment.jitter.ms=7 segment.ms=700 unclean.leader.election.enable=true
"""


def test_every_config_reads_back_and_can_be_reset(kafka: Kafka) -> None:
    configs = dict(word.split("=") for word in ALL_CONFIGS.split())
    topic, plain = kafka.topic(1, "", **configs), kafka.topic()
    assert {name: config(kafka, topic, name) for name in configs} == configs
    with refused("INVALID_CONFIG"):
        alter(kafka, topic, "min.compaction.lag.ms", "71")
    for name in [*configs, "no.such.config"]:
        alter(kafka, plain, name, None)


def test_a_partition_lists_no_more_replicas_than_it_has_copies(server: Server, kafka: Kafka) -> None:
    topic = unique("topic")
    result(kafka.admin.create_topics([NewTopic(topic, 1, 3)]))
    alter(kafka, topic, "min.insync.replicas", "2")
    assert kafka.write(topic, numbered(1)) == [0]
    (partition,) = result(kafka.admin.describe_topics(TopicCollection([topic]))).partitions
    assert (len(partition.replicas), len(partition.isr)) == (1, 1)
