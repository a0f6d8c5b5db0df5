"""Sends the same random methods to Geminga and to RabbitMQ, and compares every answer."""

import random
import re
import time
from typing import Any

import pika
import pytest
from pika.exceptions import ChannelClosedByBroker, ConnectionClosedByBroker, NackError, UnroutableError

from harness.server import Server

from .clients import Amqp, Channel
from .management import Api

pytestmark = pytest.mark.long
RUNS, STEPS = 20, 200
KEYS = ("", "a", "a.b", "a.*", "#")
ARGUMENTS: tuple[dict[str, object], ...] = (
    {},
    {},
    {"x-max-length": 2},
    {"x-max-length": 2, "x-overflow": "reject-publish"},
    {"x-max-priority": 3},
    {"x-expires": 0},
)
Step = tuple[str, tuple[Any, ...]]


def steps(rng: random.Random, prefix: str) -> list[Step]:
    queues, exchanges = ([f"{prefix}-{letter}{number}" for number in range(3)] for letter in "qe")
    kinds = {name: rng.choice(("direct", "fanout", "topic", "headers")) for name in exchanges}
    arguments = {name: rng.choice(ARGUMENTS[:-1]) for name in queues}

    def rare() -> bool:
        return rng.random() < 0.12

    def one() -> Step:
        queue, exchange, other, key = rng.choice(queues), rng.choice(exchanges), rng.choice(exchanges), rng.choice(KEYS)
        table, tag, coin = rng.choice((None, {"h": 1}, {"h": 2, "x-match": "any"})), rng.randint(0, 3), rng.random() < 0.5
        properties = pika.BasicProperties(headers=table, priority=rng.choice((None, 1, 9)))
        route = (exchange, key) if coin else ("", queue)
        weighted: list[tuple[int, Step]] = [
            (4, ("exchange_declare", (exchange, "topic" if rare() else kinds[exchange], rare(), not rare(), rare(), rare()))),
            (1, ("exchange_delete", (exchange, coin))),
            (
                4,
                (
                    "queue_declare",
                    (queue, rare(), not rare(), rare(), rare(), rng.choice(ARGUMENTS) if rare() else arguments[queue]),
                ),
            ),
            (1, ("queue_delete", (queue, rare(), coin))),
            (5, ("queue_bind", (queue, "" if rare() else exchange, key, table))),
            (2, ("queue_unbind", (queue, exchange, key, table))),
            (2, ("exchange_bind", (other, exchange, key, table))),
            (1, ("exchange_unbind", (other, exchange, key, table))),
            (1, ("queue_purge", (queue,))),
            (14, ("basic_publish", (*route, rng.randbytes(4), properties, rng.random() < 0.5))),
            (9, ("basic_get", (queue, rare()))),
            (1, ("consume_all", (queue,))),
            (2, ("basic_ack", (tag, coin))),
            (2, ("basic_nack", (tag, coin, not rare()))),
            (1, ("basic_reject", (tag, coin))),
            (1, ("basic_recover", (True,))),
        ]
        return rng.choices([step for _, step in weighted], [weight for weight, _ in weighted])[0]

    return [one() for _ in range(STEPS)]


def fields(value: Any) -> Any:
    """A frame as plain data."""
    if isinstance(value, tuple | list):
        return [fields(part) for part in value]
    value = getattr(value, "method", value)
    return vars(value) if hasattr(value, "__dict__") else value


def consume_all(channel: Channel, queue: str) -> Any:
    count, tag = channel.depth(queue), channel.consume(queue, consumer_tag="tag")
    deliveries = channel.receive(count)
    channel.basic_cancel(tag)
    # RabbitMQ deletes an auto-delete queue after its answer, but before the queue answers another request.
    probe = Channel(channel.connection, confirms=False)
    probe.exists(queue)
    probe.close()
    return deliveries


def run(address: str, script: list[Step]) -> list[Any]:
    answers = []
    with Amqp(address) as amqp:
        channel = amqp.channel()
        for name, arguments in script:
            try:
                answer = consume_all(channel, *arguments) if name == "consume_all" else getattr(channel, name)(*arguments)
                channel.sync()
                answers.append(fields(answer))
            except (NackError, UnroutableError) as error:
                answers.append(type(error).__name__)
            except (ChannelClosedByBroker, ConnectionClosedByBroker) as error:
                # After the name of an invalid argument, RabbitMQ prints an Erlang term. Geminga says what it expects.
                text = re.sub(r"(invalid arg '[^']*').*", r"\1", error.reply_text)
                answers.append((type(error).__name__, error.reply_code, text))
                # RabbitMQ requeues a closed channel's messages in the background.
                time.sleep(0.03)
                if isinstance(error, ConnectionClosedByBroker):
                    channel = amqp.channel()
                else:
                    channel.open()
    return answers


def test_random_methods(server: Server, rabbit: Api, seed: int) -> None:
    differences = []
    for number in range(seed, seed + RUNS):
        script = steps(random.Random(number), f"r{number}")
        pairs = zip(script, run(server.address, script), run(rabbit.address, script), strict=True)
        differences += [
            f"run {number}, step {nth}: {step}: {ours}, not {theirs}"
            for nth, (step, ours, theirs) in enumerate(pairs)
            if ours != theirs
        ][:1]
    assert not differences, "\n".join(differences)
