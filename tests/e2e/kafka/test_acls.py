"""ACLs. With `--reference`, the same cases run against Apache Kafka."""

from collections.abc import Callable

import pytest
from confluent_kafka import TopicCollection, TopicPartition
from confluent_kafka.admin import ConfigResource, ResourceType
from confluent_kafka.cimpl import NewPartitions, NewTopic

from .clients import TIMEOUT_S, Kafka, commit, numbered, receive, result, retried, send, unique, wait_until
from .managed import Managed, acl, acl_filter, is_allowed
from .test_admin import alter


@pytest.fixture(scope="module", autouse=True)
def closed_by_default(managed: Managed) -> None:
    """Geminga opens groups and transactional ids to the clients of topics until an ACL covers them."""
    managed.add(acl("nobody", "DESCRIBE", "group", "*"), acl("nobody", "DESCRIBE", "transactional_id", "*"))


def suffixed(kind: str) -> str:
    """A name that is unique even without its last letter."""
    return f"{unique(kind)}-a"


def topic_actions(kafka: Kafka, topic: str) -> dict[str, Callable[[], object]]:
    def describe() -> object:
        return result(kafka.admin.describe_topics(TopicCollection([topic])))

    return {
        "describe": describe,
        "write": lambda: kafka.write(topic, numbered(1)),
        # librdkafka waits for a topic that it may not describe.
        "read": lambda: (describe(), kafka.read(topic)),
        "configs": lambda: result(kafka.admin.describe_configs([ConfigResource(ResourceType.TOPIC, topic)])),
        "configure": lambda: alter(kafka, topic, "retention.ms", "86400000"),
        "create": lambda: result(kafka.admin.create_topics([NewTopic(f"{topic}-new", 1, 1)])),
        "grow": lambda: result(kafka.admin.create_partitions([NewPartitions(topic, 2)])),
        "delete": lambda: result(kafka.admin.delete_topics([topic])),
    }


def allowed(actions: dict[str, Callable[[], object]]) -> set[str]:
    return {name for name, action in actions.items() if is_allowed(action)}


@pytest.mark.parametrize(
    ("operation", "expected"),
    {
        "DESCRIBE": "describe",
        "READ": "describe read",
        "WRITE": "describe write",
        "CREATE": "create",
        "DELETE": "describe delete",
        "ALTER": "describe grow",
        "DESCRIBE_CONFIGS": "configs",
        "ALTER_CONFIGS": "configs configure",
        "ALL": "describe write read configs configure create grow delete",
    }.items(),
)
def test_an_operation_on_a_prefix_of_topics(managed: Managed, operation: str, expected: str) -> None:
    user, topic = managed.user(), managed.admin.topic(name=suffixed("topic"))
    managed.add(acl(user, operation, "topic", f"{topic[:-1]}..."), acl(user, "ALL", "group", "*"))
    with managed.login(user) as kafka:
        assert allowed(topic_actions(kafka, topic)) == set(expected.split())


def test_a_denial_overrides_wider_acls(managed: Managed) -> None:
    user, closed, other = managed.user(), managed.admin.topic(name=suffixed("topic")), managed.admin.topic()
    managed.add(acl(user, "ALL", "topic", "*"), acl(user, "WRITE", "topic", closed, deny=True))
    managed.add(acl("*", "DELETE", "topic", f"{closed[:-1]}...", deny=True))
    with managed.login(user) as kafka:
        assert not is_allowed(lambda: kafka.write(closed, numbered(1)))
        assert kafka.write(other, numbered(1)) == [0]
        described = result(kafka.admin.describe_topics(TopicCollection([closed]), include_authorized_operations=True))
        operations = {operation.name for operation in described.authorized_operations}
        assert operations == {"READ", "CREATE", "ALTER", "DESCRIBE", "DESCRIBE_CONFIGS", "ALTER_CONFIGS"}


@pytest.mark.parametrize(
    ("operation", "expected"),
    {"DESCRIBE": "offsets listed", "READ": "offsets listed commit", "DELETE": "offsets listed delete"}.items(),
)
def test_an_operation_on_a_group(managed: Managed, operation: str, expected: str) -> None:
    user, topic, group = managed.user(), managed.admin.topic(), suffixed("group")
    commit(managed.admin.consumer(group), TopicPartition(topic, 0, 0))
    managed.add(acl(user, "READ", "topic", topic), acl(user, operation, "group", f"{group[:-1]}..."))
    with managed.login(user) as kafka:
        listed = {"listed"} if kafka.groups() == [group] else set()
        actions: dict[str, Callable[[], object]] = {
            "other": lambda: kafka.describe_group("other"),
            "offsets": lambda: kafka.committed(group, topic),
            "commit": lambda: commit(kafka.consumer(group), TopicPartition(topic, 0, 0)),
            "delete": lambda: result(kafka.admin.delete_consumer_groups([group])),
        }
        assert allowed(actions) | listed == set(expected.split())


def test_two_users_share_a_prefix_of_transactional_ids(managed: Managed) -> None:
    users, topic, name = [managed.user(), managed.user()], managed.admin.topic(), unique("transactional")
    for number, user in enumerate(users):
        managed.add(acl(user, "WRITE", "topic", topic), acl(user, "WRITE", "transactional_id", f"{name}..."))
        with managed.login(user) as kafka:
            assert not is_allowed(kafka.transactional)
            producer = kafka.transactional(f"{name}-1")
            producer.begin_transaction()
            send(producer, topic, numbered(1, number))
            producer.commit_transaction(TIMEOUT_S)
    assert receive(managed.admin.member(unique("group"), topic), 2) == numbered(2)


def test_automatic_creation_needs_create(managed: Managed) -> None:
    user, topic = managed.user(), unique("topic")
    managed.add(acl(user, "WRITE", "topic", topic))
    with managed.login(user) as kafka:
        assert kafka.producer().list_topics(topic, TIMEOUT_S).topics[topic].error.name() == "TOPIC_AUTHORIZATION_FAILED"
        managed.add(acl(user, "CREATE", "topic", topic))
        assert kafka.write(topic, numbered(1)) == [0]


def test_operations_on_the_cluster(managed: Managed) -> None:
    user = managed.user()
    with managed.login(user) as kafka:
        actions: dict[str, Callable[[], object]] = {
            "list": lambda: kafka.admin.describe_acls(acl_filter()).result(TIMEOUT_S),
            "add": lambda: result(kafka.admin.create_acls([acl("nobody", "READ", "topic", "any")])),
            "create": lambda: result(kafka.admin.create_topics([NewTopic(unique("topic"), 1, 1)])),
        }
        for operation, expected in {"DESCRIBE": "list", "ALTER": "list add", "CREATE": "list add create"}.items():
            managed.add(acl(user, operation, "cluster", "kafka-cluster"))
            assert allowed(actions) == set(expected.split())


def test_acls_read_back_as_written_and_outlive_their_topic(managed: Managed) -> None:
    user, topic = unique("user"), managed.admin.topic(name=suffixed("topic"))
    literal, denial = acl(user, "ALL", "topic", topic), acl(user, "DESCRIBE", "topic", f"{topic[:-1]}...", deny=True)
    wildcard, others = (
        acl(user, "READ", "group", "*"),
        [acl(user, "WRITE", "transactional_id", "t..."), acl(user, "READ", "topic", "t")],
    )
    managed.add(literal, denial, wildcard, *others)
    managed.add(literal)
    retried(lambda: result(managed.admin.admin.delete_topics([topic])))
    assert managed.acls(acl_filter(user)) == sorted([literal, denial, wildcard, *others])
    assert managed.acls(acl_filter(user, topic)) == managed.acls(acl_filter(user, operation="ALL")) == [literal]
    assert managed.acls(acl_filter(user, topic, "MATCH")) == sorted([literal, denial, wildcard, others[0]])
    assert sorted(result(managed.admin.admin.delete_acls([acl_filter(user, pattern="PREFIXED")]))) == sorted([denial, others[0]])
    wait_until(lambda: managed.acls(acl_filter(user)) == sorted([literal, wildcard, others[1]]), "the ACLs are removed")
