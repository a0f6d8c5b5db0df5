"""Every field of gRPC's receipts and messages equals Apache RocketMQ's. Times, addresses and ids are checked and replaced."""

import json
import re
import time
from pathlib import Path
from typing import Any

import pytest
from google.protobuf.json_format import MessageToDict

from benchmarks.rocketmq_admin import Admin

from .clients import Client, Consumer, Message, timestamp
from .recorded import compare

DIFFERENCES = {
    # The offset in the server's own queue of half messages.
    r'(check-back.*"queueOffset": )"\d+"': r'\1"0"',
    # Geminga fills two fields that RocketMQ defines, but leaves empty.
    r'("keys": .*"receiptHandle")': r'"invisibleDuration": "600s", \1',
    r'(dead letter.*)("deliveryAttempt")': r'\1"deadLetterQueue": {"messageId": "ID-FIFO", "topic": "fields-FIFO"}, \2',
    # RocketMQ takes every dead letter for a timed message, because it sets the delay level 0.
    r'(dead letter.*)"DELAY"': r'\1"FIFO"',
}


def describe(label: str, value: Message) -> str:
    def replace(name: str, item: Any) -> Any:
        if isinstance(item, dict):
            return {key: replace(key, inner) for key, inner in item.items()}
        patterns = {"Timestamp": r"20\d\d-.*Z", "Handle": ".+", "storeHost": r"127\.0\.0\.1:\d+"}
        return "..." if any(name.endswith(end) and re.fullmatch(it, item) for end, it in patterns.items()) else item

    return f"{label}: {json.dumps(replace('', MessageToDict(value)), sort_keys=True)}\n"


def test_the_fields_equal_the_recorded_ones(admin: Admin, client: Client, pytestconfig: pytest.Config) -> None:
    def group(kind: str) -> Consumer:
        topic = admin.topic(f"fields-{kind}", kind)
        return client.consumer(topic, admin.group(topic, topic, fifo=kind == "FIFO"))

    common: dict[str, Any] = {"tag": "t", "keys": ["k", "l"], "born_host": "host", "trace_context": "trace"}
    kinds: dict[str, dict[str, Any]] = {
        "NORMAL": {},
        "FIFO": {"message_group": "g"},
        "DELAY": {"delivery_timestamp": timestamp(time.time() + 5)},
        "TRANSACTION": {"message_type": "TRANSACTION"},
    }
    results, consumers = [], {kind: group(kind) for kind in kinds}
    admin.check_rarely("fields-TRANSACTION")
    checks = client.check_backs("fields-TRANSACTION")
    for kind, consumer in consumers.items():
        consumer.poll()
        receipt = client.send(consumer.topic, b"x", {"a": "b"}, message_id=f"ID-{kind}", **common, **kinds[kind])
        results.append(describe(f"{kind} receipt", receipt))
    results.append(describe("check-back", check := next(checks)))
    client.end("fields-TRANSACTION", check)
    received = {kind: consumer.receive(1)[0] for kind, consumer in consumers.items()}
    results += [describe(f"{kind} message", message) for kind, message in received.items()]
    consumers["NORMAL"].hide(received["NORMAL"], 1)
    results.append(describe("second attempt", consumers["NORMAL"].receive(1)[0]))
    dead = admin.topic("%DLQ%fields-FIFO")
    reader = client.consumer(dead, admin.group("fields-dead", dead, attempts=17))
    reader.poll()
    consumers["FIFO"].dead_letter(received["FIFO"])
    results.append(describe("dead letter", reader.receive(1)[0]))
    compare(results, Path(__file__).with_name("fields.rocketmq.txt"), pytestconfig, DIFFERENCES)
