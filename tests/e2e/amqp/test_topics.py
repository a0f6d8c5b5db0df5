"""How administration and policies treat the topics of queues, and queues that outlive their broker."""

from urllib.error import HTTPError

import pytest

from harness.names import TOPICS, unique
from harness.server import Server
from harness.waiting import wait_until

from .clients import Amqp


@pytest.mark.parametrize(("method", "action"), [("DELETE", "?force=true"), ("POST", "/resetcursor/0")])
def test_the_subscription_of_a_queue_is_reserved(server: Server, method: str, action: str) -> None:
    with Amqp(server.address) as amqp, pytest.raises(HTTPError, match="412"):
        server.rest(method, f"{TOPICS}/{amqp.channel().queue()}/subscription/__amqp{action}")


def test_retained_messages_outlive_their_queue(server: Server) -> None:
    with Amqp(server.address) as amqp:
        channel = amqp.channel()
        queue = channel.queue()
        server.rest("POST", f"{TOPICS}/{queue}/retention", {"retentionTimeInMinutes": 60, "retentionSizeInMB": -1})
        channel.publish(queue, b"kept")
        channel.queue_delete(queue)
        assert server.rest("GET", f"{TOPICS}/{queue}/internalStats")["numberOfEntries"] == 1
        assert channel.depth(channel.queue(queue)) == 0


def test_a_restart_ends_temporary_queues_and_leaves_durable_ones_active(server: Server) -> None:
    with Amqp(server.address) as amqp:
        channel, unused = amqp.channel(), unique("topic")
        durable, temporary = channel.queue(), channel.queue(durable=False, auto_delete=True)
        channel.consume(temporary)
        server.restart()
        server.rest("PUT", f"{TOPICS}/{unused}")
        mode = {"inactiveTopicDeleteMode": "delete_when_subscriptions_caught_up", "deleteWhileInactive": True}
        for topic, seconds in ((durable, 1), (unused, 2)):
            server.rest("GET", f"{TOPICS}/{topic}/stats")
            server.rest("POST", f"{TOPICS}/{topic}/inactiveTopicPolicies", mode | {"maxInactiveDurationSeconds": seconds})
        amqp.channel().publish(temporary, b"unread")
        wait_until(lambda: unused not in str(server.rest("GET", TOPICS)), "the unused topic is deleted")
        assert durable in str(server.rest("GET", TOPICS))
        queues = TOPICS.replace("persistent", "namespaces") + "/amqpQueues?limit=1000"
        wait_until(lambda: temporary not in str(server.rest("GET", queues)), "the temporary queue is deleted")


def test_a_queue_can_be_deleted_after_its_topic(server: Server) -> None:
    namespace = server.create_tenant(unique("tenant"))
    with Amqp(server.address) as amqp:
        channel = amqp.channel(virtual_host=namespace)
        queue = channel.queue()
        server.rest("POST", f"namespaces/{namespace}/autoTopicCreation", {"allowAutoTopicCreation": False})
        server.rest("DELETE", f"persistent/{namespace}/{queue}?force=true")
        channel.queue_delete(queue)
        assert not channel.exists(queue)
