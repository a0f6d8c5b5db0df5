"""Bad requests get RocketMQ's error codes, and disturb nobody else."""

import time
from contextlib import suppress
from random import Random

import grpc
import pytest
from rocketmq.grpc_protocol import service_pb2

from benchmarks.rocketmq_admin import Admin
from clients.sockets import Socket
from harness.names import unique
from harness.server import Server

from .clients import Client, Consumer, Fields, Refused, bodies, refused, timestamp
from .servers import Target

SEND = "/apache.rocketmq.v2.MessagingService/SendMessage"
HTTP2_PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
# For cases in which RocketMQ accepts the request or reports an internal error.
geminga_only = pytest.mark.usefixtures("binary")
BAD_MESSAGES: list[tuple[str, str, Fields]] = [
    ("ILLEGAL_TOPIC", "NORMAL", {"topic": ""}),
    ("ILLEGAL_TOPIC", "NORMAL", {"topic": "persistent://public/default/a"}),
    ("ILLEGAL_TOPIC", "NORMAL", {"topic": "a\nb"}),
    ("ILLEGAL_TOPIC", "NORMAL", {"topic": "a" * 1000}),
    ("ILLEGAL_MESSAGE_TAG", "NORMAL", {"tag": "a|b"}),
    ("ILLEGAL_MESSAGE_TAG", "NORMAL", {"tag": " "}),
    ("ILLEGAL_MESSAGE_KEY", "NORMAL", {"keys": ["a\x01"]}),
    ("ILLEGAL_MESSAGE_ID", "NORMAL", {"message_id": ""}),
    ("ILLEGAL_MESSAGE_GROUP", "FIFO", {"message_group": "g" * 1000}),
    ("ILLEGAL_MESSAGE_PROPERTY_KEY", "NORMAL", {"properties": {"a\x01": "b"}}),
    ("ILLEGAL_MESSAGE_PROPERTY_KEY", "NORMAL", {"properties": {"TAGS": "b"}}),
    ("MESSAGE_PROPERTIES_TOO_LARGE", "NORMAL", {"properties": {str(number): "x" for number in range(129)}}),
    ("MESSAGE_PROPERTIES_TOO_LARGE", "NORMAL", {"keys": ["k" * 20_000]}),
    ("MESSAGE_BODY_EMPTY", "NORMAL", {"body": b""}),
    ("ILLEGAL_DELIVERY_TIME", "DELAY", {"delivery_timestamp": timestamp(time.time() + 1e9)}),
    ("MESSAGE_PROPERTY_CONFLICT_WITH_TYPE", "NORMAL", {"message_group": "g"}),
    ("MESSAGE_PROPERTY_CONFLICT_WITH_TYPE", "TRANSACTION", {}),
]


def assert_undisturbed(client: Client, consumer: Consumer) -> None:
    client.send(consumer.topic, b"good")
    assert bodies(consumer.consume(1)) == [b"good"]


@pytest.mark.parametrize(("code", "kind", "fields"), BAD_MESSAGES)
def test_bad_message(client: Client, topic: str, code: str, fields: Fields) -> None:
    valid: Fields = {"topic": topic, "body": b"x"}
    with refused(code):
        client.send(**valid | fields)


def test_a_bad_batch_stores_nothing(client: Client, topic: str, consumer: Consumer) -> None:
    good = client.message(topic, b"x")
    for messages in ([], [good, client.message("another", b"x")]):
        with refused("MESSAGE_CORRUPTED"):
            client.call("SendMessage", messages=messages)
    with refused("ILLEGAL_MESSAGE_TAG"):
        client.call("SendMessage", messages=[good, client.message(topic, b"x", tag="|")])
    assert_undisturbed(client, consumer)


def test_bad_receive_requests(client: Client, topic: str, consumer: Consumer) -> None:
    for seconds in (-1, 0, 13 * 3600):
        with refused("ILLEGAL_INVISIBLE_TIME"):
            consumer.poll(invisible_s=seconds)
    for group in ("", "a/b", "g" * 1000):
        with refused("ILLEGAL_CONSUMER_GROUP"):
            Consumer(consumer.client, topic, group).poll()
    with refused("ILLEGAL_FILTER_EXPRESSION"):
        consumer.poll(filter_expression={"type": "TAG", "expression": "||"})
    assert_undisturbed(client, consumer)


def test_the_client_id_is_required(client: Client, topic: str) -> None:
    del client.headers["x-mq-client-id"]
    with refused("CLIENT_ID_REQUIRED"):
        client.send(topic, b"x")


@geminga_only
def test_a_bad_filter_skips_no_message(client: Client, topic: str, consumer: Consumer) -> None:
    client.send(topic, b"x")
    for expression in ("a >", "a = 'open", "(" * 2000 + "a = 1" + ")" * 2000, "NOT " * 10_000 + "a"):
        with refused("ILLEGAL_FILTER_EXPRESSION"):
            consumer.poll(filter_expression={"type": "SQL", "expression": expression})
    assert bodies(consumer.consume(1)) == [b"x"]


@geminga_only
@pytest.mark.parametrize("handle", ["", "x", "é" * 40, "0" * 10_000], ids=len)
def test_malformed_handles(client: Client, topic: str, consumer: Consumer, handle: str) -> None:
    client.send(topic, b"x")
    (message,) = consumer.receive(1)
    message.system_properties.receipt_handle = handle
    for call in (consumer.ack, consumer.dead_letter, lambda message: consumer.hide(message, 1)):
        with refused("INVALID_RECEIPT_HANDLE"):
            call(message)
    with refused("INVALID_TRANSACTION_ID"):
        client.call("EndTransaction", topic=topic, message_id="1", transaction_id=handle, resolution="COMMIT")
    with refused("BAD_REQUEST"):
        client.call("RecallMessage", topic=topic, recall_handle=handle)


@geminga_only
def test_each_acknowledgement_has_its_own_status(client: Client, topic: str, consumer: Consumer) -> None:
    client.send(topic, b"x")
    handles = ["x", consumer.receive(1)[0].system_properties.receipt_handle]
    entries = [{"message_id": "1", "receipt_handle": handle} for handle in handles]
    response = client.invoke("AckMessage", topic=topic, group=consumer.group, entries=entries)
    assert [each.status.code for each in (response, *response.entries)] == [30000, 40013, 20000]


@geminga_only
@pytest.mark.parametrize("kind", ["TRANSACTION"])
def test_a_half_message_is_ended_only_on_its_topic(admin: Admin, client: Client, topic: str, consumer: Consumer) -> None:
    half = client.send_half(topic, b"x")
    with suppress(Refused):
        client.end(admin.topic(unique("another"), "TRANSACTION"), half, "ROLLBACK")
    client.end(topic, half)
    assert bodies(consumer.consume(1)) == [b"x"]


@geminga_only
def test_extreme_numbers(client: Client, topic: str, consumer: Consumer) -> None:
    untyped = unique("untyped")
    for sign in (1, -1):
        number = sign * (2**31 - 1)
        moment = {"seconds": sign * (2**63 - 1), "nanos": number}
        sends: list[Fields] = [{"born_timestamp": moment}, {"delivery_timestamp": moment}, {"queue_id": number}]
        sends += [{"message_type": number}, {"message_type": "TRANSACTION", "orphaned_transaction_recovery_duration": moment}]
        for fields in sends:
            with suppress(Refused):
                client.send(untyped, b"x", **fields)
        polls: list[Fields] = [{"count": number}, {"invisible_duration": moment}, {"long_polling_timeout": moment}]
        for fields in [*polls, {"message_queue": {"topic": {"name": untyped}, "id": number}}]:
            client.send(untyped, b"x")
            with suppress(Refused):
                Consumer(client, untyped, "group").poll(**fields)
    assert_undisturbed(client, consumer)


@geminga_only
def test_features_that_are_not_served(client: Client) -> None:
    for method in ("UpdateOffset", "GetOffset", "QueryOffset", "SyncLiteSubscription"):
        with refused("NOT_IMPLEMENTED"):
            client.call(method)
    assert [response.status.code for response in client.invoke("PullMessage")] == [50100]
    with refused("NOT_IMPLEMENTED"):
        client.send(unique("lite"), b"x", message_type="LITE", lite_topic="a")
    with refused("NOT_IMPLEMENTED"):
        client.send(unique("priority"), b"x", message_type="PRIORITY", priority=1)


def test_size_limits(server: Server) -> None:
    with Client(server.address) as client:
        for code, size in (("MESSAGE_BODY_TOO_LARGE", (1 << 20) + 100_000), ("PAYLOAD_TOO_LARGE", 20 << 20)):
            for send in (client.send, client.send_half):
                with refused(code):
                    send("large", bytes(size))
        client.end("large", client.send_half("large", bytes(1_000_000)))
        assert bodies(client.consumer("large", "group").consume(1)) == [bytes(1_000_000)]


def test_corrupt_requests(server: Server) -> None:
    generator = Random(1)
    with Client(server.address) as client:
        message = client.message("c", b"body", {"a": "b"}, tag="t", keys=["k"], message_id="1", born_timestamp=timestamp(1))
        valid = service_pb2.SendMessageRequest(messages=[message]).SerializeToString()
        for _ in range(200):
            data = bytearray(valid)
            data[generator.randrange(len(data))] = generator.randrange(256)
            try:
                client.channel.unary_unary(SEND)(bytes(data), **client.options())
            except grpc.RpcError as error:
                assert error.code() in (grpc.StatusCode.INTERNAL, grpc.StatusCode.INVALID_ARGUMENT)
        assert_undisturbed(client, client.consumer(unique("topic"), "group"))


@geminga_only
def test_other_protocols_are_disconnected(target: Target, client: Client, consumer: Consumer) -> None:
    for start in (b"\0\0\0\x40\0\0\0\x3c{", b"GET / HTTP/1.1\r\n\r\n", b"\x16\x03\x01", HTTP2_PREFACE):
        with Socket(target.addresses[0]) as connection:
            connection.sendall(start + b"\xff" * 100)
            connection.until_closed()
    assert_undisturbed(client, consumer)
