"""A redrive moves only what fits into its destination, and its copies start without a history."""

import json
from typing import Any

import pytest

from harness.names import NAMESPACE, TOPICS, payloads, unique
from harness.processes import capture
from harness.server import Server

from .clients import Amqp, Channel
from .management import Api

pytestmark = pytest.mark.only_geminga

LETTERS = [b"%03d" % number * 100 for number in range(10)]


def redrive(api: Api, binary: str, queue: str, *flags: str) -> tuple[int, int]:
    """Returns the numbers of the messages that have moved and that stay."""
    status, output = capture(binary, "admin", "queues", "redrive", NAMESPACE, queue, *flags, "--http", api.url, "-o", "json")
    result, _ = json.JSONDecoder().raw_decode(output[output.index("{") :])
    moved, left = sum(result["redriven"].values()), sum(result["skipped"].values())
    assert status == (left > 0 and "--dry-run" not in flags), output
    return moved, left


def check_moves_only(api: Api, binary: str, channel: Channel, queue: str, count: int) -> None:
    """The queue has one message, which must stay, and room for `count` more."""
    dead = channel.queue()
    channel.publish(dead, *LETTERS)
    for flags in (["--dry-run"], []):
        assert redrive(api, binary, dead, "--to", queue, *flags) == (count, 10 - count)
    assert channel.drain(queue) == [bytes(300), *LETTERS[:count]]
    assert channel.drain(dead) == LETTERS[count:]


@pytest.mark.parametrize("overflow", ["drop-head", "reject-publish", "reject-publish-dlx"])
@pytest.mark.parametrize("limit", [{"x_max_length": 4}, {"x_max_length_bytes": 1300}], ids=["messages", "bytes"])
def test_what_does_not_fit_stays(
    api: Api, binary: str, channel: Channel, durable: bool, overflow: str, limit: dict[str, Any]
) -> None:
    pushed_out = channel.queue()
    queue = channel.queue(
        durable=durable, x_overflow=overflow, x_dead_letter_exchange="", x_dead_letter_routing_key=pushed_out, **limit
    )
    channel.publish(queue, bytes(300))
    check_moves_only(api, binary, channel, queue, 3)
    assert channel.drain(pushed_out) == []


def test_the_limit_of_a_policy_counts(api: Api, binary: str, channel: Channel) -> None:
    queue = channel.queue()
    api("PUT", f"policies/%2F/{queue}", {"pattern": f"^{queue}$", "definition": {"max-length": 3}, "apply-to": "queues"})
    channel.publish(queue, bytes(300))
    check_moves_only(api, binary, channel, queue, 2)


def test_a_backlog_quota_evicts_nothing(server: Server, binary: str) -> None:
    with Amqp(server.address) as amqp:
        queue = (channel := amqp.channel()).queue()
        server.rest("POST", f"{TOPICS}/{queue}/backlogQuota", {"limitSize": 1700, "policy": "consumer_backlog_eviction"})
        channel.publish(queue, bytes(300))
        check_moves_only(Api(server.http, server.address), binary, channel, queue, 3)


def test_a_copy_is_no_cycle(api: Api, binary: str, channel: Channel) -> None:
    dead, last, first = channel.queue(), unique("last"), unique("first")
    channel.queue(last, x_message_ttl=0, x_dead_letter_exchange="", x_dead_letter_routing_key=dead)
    channel.queue(first, x_message_ttl=0, x_dead_letter_exchange="", x_dead_letter_routing_key=last)
    channel.publish(first, *payloads(3), headers={"own": 1})
    channel.await_depth(dead, 3)
    assert redrive(api, binary, dead, "--to", first) == (3, 0)
    channel.await_depth(dead, 3)
    assert redrive(api, binary, dead, "--to", other := channel.queue()) == (3, 0)
    assert channel.get(other).properties.headers == {"own": 1}
