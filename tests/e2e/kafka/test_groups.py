"""Classic and KIP-848 consumer groups, and their offsets."""

import pytest
from confluent_kafka import Consumer, TopicPartition

from .clients import TIMEOUT_S, Kafka, commit, numbered, receive, refused, result, unique, wait_until


def await_shares(members: list[Consumer], share: int) -> None:
    """Waits until each member has `share` partitions. No record may arrive meanwhile."""

    def balanced() -> bool:
        for member in members:
            message = member.poll(0.01)
            assert message is None, f"unexpected offset {message.offset()} or error {message.error()}"
        owned = [partition.partition for member in members for partition in member.assignment()]
        assert len(owned) == len(set(owned)), f"a partition has two owners: {owned}"
        return all(len(member.assignment()) == share for member in members)

    wait_until(balanced, f"each member has {share} partitions")


@pytest.mark.parametrize(
    ("protocol", "assignor"), [("classic", "range"), ("classic", "cooperative-sticky"), ("consumer", "uniform")]
)
def test_members_share_partitions_and_resume_at_commits(kafka: Kafka, protocol: str, assignor: str) -> None:
    topic, group = kafka.topic(2), unique("group")
    settings = {"partition_assignment_strategy" if protocol == "classic" else "group_remote_assignor": assignor}

    def consume(member: Consumer, offset: int) -> None:
        for owned in member.assignment():
            kafka.write(topic, numbered(5, offset), owned.partition)
            assert receive(member, 5) == numbered(5, offset)
            commit(member, TopicPartition(topic, owned.partition, offset + 5))

    first = kafka.member(group, topic, protocol, **settings)
    await_shares([first], 2)
    consume(first, 0)
    second = kafka.member(group, topic, protocol, **settings)
    await_shares([first, second], 1)
    wait_until(lambda: kafka.describe_group(group).state.name == "STABLE", "the group is stable")
    consume(first, 5)
    consume(second, 5)
    described = kafka.describe_group(group)
    assert (described.type.name.lower(), described.partition_assignor) == (protocol, assignor)
    assert [len(member.assignment.topic_partitions) for member in described.members] == [1, 1]
    with refused("NON_EMPTY_GROUP"):
        result(kafka.admin.delete_consumer_groups([group]))
    with refused("UNKNOWN_MEMBER_ID"):
        commit(kafka.consumer(group), TopicPartition(topic, 0, 0))
    first.close()
    await_shares([second], 2)
    consume(second, 10)


def test_a_static_member_replaces_its_predecessor(kafka: Kafka) -> None:
    topic, group = kafka.topic(), unique("group")
    for _ in range(2):
        member = kafka.member(group, topic, group_instance_id="fixed", session_timeout_ms=300_000)
        await_shares([member], 1)
        member.close()
        assert [described.group_instance_id for described in kafka.describe_group(group).members] == ["fixed"]


def test_offsets_move_backwards_and_end_with_their_group(kafka: Kafka) -> None:
    topic, group = kafka.topic(), unique("group")
    kafka.write(topic, numbered(10))
    assert kafka.committed(group, topic) is None
    consumer = kafka.consumer(group)
    for offset in (8, 3):
        commit(consumer, TopicPartition(topic, 0, offset, f"note {offset}"))
        (found,) = consumer.committed([TopicPartition(topic, 0)], TIMEOUT_S)
        assert (found.offset, found.metadata) == (offset, f"note {offset}")
    member = kafka.member(group, topic, "consumer", group_remote_assignor="range")
    assert receive(member, 7) == numbered(7, 3)
    member.close()
    wait_until(lambda: kafka.describe_group(group).state.name == "EMPTY", "the group is empty")
    assert group in kafka.groups()
    result(kafka.admin.delete_consumer_groups([group]))
    assert group not in kafka.groups() and kafka.committed(group, topic) is None


@pytest.mark.parametrize("assignor", ["range", "cooperative-sticky"])
def test_a_running_group_changes_its_protocol_and_back(kafka: Kafka, assignor: str) -> None:
    topic, group = kafka.topic(2), unique("group")
    classic = {"partition_assignment_strategy": assignor}
    members, offset = [kafka.member(group, topic, **classic) for _ in range(2)], 0

    def is_stable() -> bool:
        await_shares(members, 1)
        return kafka.describe_group(group).state.name == "STABLE" and all(len(it.assignment()) == 1 for it in members)

    for successor, kind in [("consumer", "CLASSIC"), ("consumer", "CONSUMER"), ("classic", "CONSUMER"), ("classic", "CONSUMER")]:
        wait_until(is_stable, "the group is stable")
        assert kafka.describe_group(group).type.name == kind
        for member in members:
            (owned,) = member.assignment()
            kafka.write(topic, numbered(2, offset), owned.partition)
            assert receive(member, 2) == numbered(2, offset)
            commit(member, TopicPartition(topic, owned.partition, offset + 2))
        members.pop(0).close()
        members.append(kafka.member(group, topic, successor, **(classic if successor == "classic" else {})))
        offset += 2

    def is_classic_again() -> bool:
        assert all(member.poll(0.01) is None for member in members)
        described = kafka.describe_group(group)
        return (described.type.name, described.state.name, len(described.members)) == ("CLASSIC", "STABLE", 2)

    wait_until(is_classic_again, "the group is classic again")
    await_shares(members, 1)
