"""Policies, hints, consumer timeouts and large messages."""

import random
import time
from contextlib import closing
from urllib.parse import quote

import pulsar
import pytest
from pika.exceptions import ChannelClosedByBroker, NackError

from harness.names import TOPICS, payloads, unique
from harness.server import Server
from harness.waiting import TIMEOUT_S, wait_until

from .clients import PRECONDITION_FAILED, Amqp, Channel
from .management import Api

MIB = 1 << 20


def test_a_policy_reaches_a_running_queue_until_it_is_deleted(api: Api, channel: Channel, queue: str) -> None:
    dead = channel.queue()
    channel.publish(queue, *payloads(5))
    policy = api.policy(f"^{queue}$", {"max-length": 2, "dead-letter-exchange": "", "dead-letter-routing-key": dead})
    channel.await_depth(dead, 3)
    assert (channel.drain(dead), channel.drain(queue)) == (payloads(5)[:3], payloads(5)[3:])
    api("DELETE", f"policies/%2F/{policy}")
    wait_until(lambda: not api("GET", f"queues/%2F/{queue}").get("policy"), "the policy is gone")
    channel.publish(queue, *payloads(5))
    assert channel.drain(queue) == payloads(5)


def test_the_highest_priority_and_the_lower_limit_count(api: Api, channel: Channel) -> None:
    prefix = unique("limited")
    api.policy(f"^{prefix}", {"max-length": 1}, priority=1)
    chosen = api.policy(f"^{prefix}", {"max-length": 3}, priority=2)
    api.policy(f"^{prefix}", {"max-length": 1}, priority=3, **{"apply-to": "quorum_queues"})
    api.policy(f"^{prefix}", {"max-length": 1, "delivery-limit": 5}, priority=4)
    for own, kept in ((2, 2), (4, 3)):
        queue = channel.queue(f"{prefix}-{own}", x_max_length=own)
        api.await_fields(f"queues/%2F/{queue}", policy=chosen, effective_policy_definition={"max-length": 3})
        channel.publish(queue, *payloads(5))
        assert channel.drain(queue) == payloads(5)[-kept:]


def test_a_message_keeps_the_time_to_live_under_which_it_arrived(api: Api, channel: Channel, queue: str) -> None:
    channel.publish(queue, b"before")
    time.sleep(0.01)
    policy = api.policy(f"^{queue}$", {"message-ttl": 200})
    api.await_fields(f"queues/%2F/{queue}", policy=policy)
    channel.publish(queue, b"under")
    time.sleep(0.01)
    api("DELETE", f"policies/%2F/{policy}")
    wait_until(lambda: not api("GET", f"queues/%2F/{queue}").get("policy"), "the policy is gone")
    channel.publish(queue, b"after")
    time.sleep(0.3)
    assert channel.drain(queue) == [b"before", b"after"]


def test_the_overflow_of_a_quorum_queue_follows_its_policy(api: Api, channel: Channel) -> None:
    queue = channel.queue(x_queue_type="quorum", x_max_length=1, x_overflow="drop-head")
    api.await_fields(f"queues/%2F/{queue}", policy=api.policy(f"^{queue}$", {"overflow": "reject-publish"}))
    with pytest.raises(NackError):
        channel.publish(queue, *payloads(5))


def test_a_policy_sets_an_alternate_exchange(api: Api, channel: Channel) -> None:
    exchange, alternate = channel.exchange("direct"), channel.exchange("fanout")
    queue = channel.bound(alternate)
    policy = api.policy(f"^{exchange}$", {"alternate-exchange": alternate})
    api.await_fields(f"exchanges/%2F/{exchange}", policy=policy)
    channel.publish("any", b"x", exchange=exchange)
    assert channel.drain(queue) == [b"x"]


def test_a_policy_outlasts_a_crash(server: Server) -> None:
    with Amqp(server.address) as amqp:
        queue, old = (amqp.channel().queue() for _ in range(2))
        amqp.channel().publish(old, b"kept")
    time.sleep(0.01)
    Api(server.http, server.address).policy(f"^{queue}$", {"max-length": 1})
    Api(server.http, server.address).policy(f"^{old}$", {"message-ttl": 1})
    server.restart()
    with Amqp(server.address) as amqp:
        (channel := amqp.channel()).publish(queue, b"old", b"new")
        assert (channel.drain(queue), channel.drain(old)) == ([b"new"], [b"kept"])


def test_hints_are_accepted(channel: Channel) -> None:
    spring = channel.queue(durable=False, exclusive=True, auto_delete=True, x_queue_master_locator="client-local")
    tuned = channel.queue(x_queue_type="quorum", x_quorum_initial_group_size=3, x_queue_leader_locator="balanced")
    for queue in (spring, tuned):
        channel.publish(queue, b"x")
        assert channel.drain(queue) == [b"x"]


def test_a_consumer_that_does_not_acknowledge_in_time_loses_its_channel(server: Server) -> None:
    """RabbitMQ looks only once a minute."""
    with Amqp(server.address) as amqp:
        channel, other = amqp.channel(), amqp.channel()
        queue = channel.queue(x_consumer_timeout=300)
        channel.publish(queue, b"x")
        with pytest.raises(ChannelClosedByBroker, match=f"{PRECONDITION_FAILED}.*timed out"):
            list(channel.pika.consume(queue, inactivity_timeout=None))
        other.await_depth(queue, 1)
        assert other.get(queue).method.redelivered


def test_16_mib_pass_by_default(secure: Server, administrator: Api) -> None:
    body = random.Random(1).randbytes(16 * MIB)
    with (
        Amqp(administrator.address) as amqp,
        closing(pulsar.Client(secure.url, pulsar.AuthenticationToken(secure.token))) as client,
    ):
        queue = (channel := amqp.channel()).queue()
        reader = client.subscribe(f"{TOPICS.replace('/', '://', 1)}/{queue}", "reader")
        channel.publish(queue, b"before", body, b"after", headers={"n": 1}, message_id="m")
        deliveries = [channel.get(queue) for _ in range(3)]
        assert [it.body for it in deliveries] == [b"before", body, b"after"]
        assert (deliveries[1].properties.headers, deliveries[1].properties.message_id) == ({"n": 1}, "m")
        assert [reader.receive(TIMEOUT_S * 1000).data() for _ in range(3)] == [b"before", body, b"after"]
        with channel.refused(PRECONDITION_FAILED):
            channel.publish(queue, body + b"x")


def test_an_explicit_size_limit_wins(server: Server) -> None:
    with Amqp(server.address) as amqp, (channel := amqp.channel()).refused(PRECONDITION_FAILED):
        channel.publish(channel.queue(), bytes(2 * MIB))


@pytest.mark.parametrize(("pattern", "matching"), [(r"[\w.-]{1,64}$", "a.b-c_1"), (r"\w{32}$", "x" * 32)])
def test_classes_are_ascii_and_may_be_repeated(api: Api, channel: Channel, pattern: str, matching: str) -> None:
    prefix = unique("ascii")
    policy = api.policy(f"^{prefix}{pattern}", {"max-length": 1})
    other = channel.queue(prefix + matching[:-1] + "ж")
    api.await_fields(f"queues/%2F/{channel.queue(prefix + matching)}", policy=policy)
    assert not api("GET", f"queues/%2F/{quote(other)}").get("policy")


def test_the_policy_of_a_stream_wins_over_its_arguments(server: Server) -> None:
    api = Api(server.http, server.address)
    with Amqp(server.address) as amqp:
        stream = amqp.channel().queue(x_queue_type="stream", x_max_length_bytes=MIB, x_max_age="2h")

    def retention() -> list[int]:
        kept = server.rest("GET", f"{TOPICS}/{stream}/retention")
        return [kept["retentionSizeInMB"], kept["retentionTimeInMinutes"]]

    for size, hours in ((1000, 5), (2, 1)):
        policy = api.policy(f"^{stream}$", {"max-length-bytes": size * MIB, "max-age": f"{hours}h"})
        assert retention() == [size, 60 * hours]
        api("DELETE", f"policies/%2F/{policy}")
        assert retention() == [1, 120]


def test_a_stream_keeps_what_its_policy_allows(api: Api, channel: Channel) -> None:
    stream = channel.queue(x_queue_type="stream", x_max_length_bytes=MIB, x_stream_max_segment_size_bytes=MIB // 2)
    api.await_fields(f"queues/%2F/{stream}", policy=api.policy(f"^{stream}$", {"max-length-bytes": 1000 * MIB}))
    sent = [random.randbytes(100_000) for _ in range(31)]
    channel.publish(stream, *sent)
    channel.basic_qos(prefetch_count=100)
    channel.consume(stream, x_stream_offset="first")
    assert [it.body for it in channel.receive(31)] == sent
