"""A RocketMQ client that neither validates nor retries, on the gRPC stubs of the official Python client.

The producers and consumers of that package are not used, because they connect a socket to a public address.
"""

import queue
import time
import uuid
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from datetime import timedelta
from typing import Any

import grpc
import pytest
from rocketmq.grpc_protocol import MessagingServiceStub, definition_pb2, service_pb2

from harness.ports import host_and_port
from harness.waiting import TIMEOUT_S

# A protobuf message. Requests are built from dictionaries, with the names of enum values as strings.
Message = Any
Fields = dict[str, Any]
CHANNEL_OPTIONS = {"enable_http_proxy": 0, "use_local_subchannel_pool": 1, "max_reconnect_backoff_ms": 100}


class Refused(Exception):
    """A response whose status is not OK. The text starts with the name of the code."""


def check(status: Message, *accepted: str) -> None:
    if (code := definition_pb2.Code.Name(status.code)) not in ("OK", *accepted):
        raise Refused(f"{code}: {status.message}")


@contextmanager
def refused(*codes: str) -> Iterator[None]:
    with pytest.raises(Refused, match=f"^({'|'.join(codes)}):"):
        yield


def bodies(messages: list[Message]) -> list[bytes]:
    return [message.body for message in messages]


def timestamp(seconds: float) -> Fields:
    return {"seconds": int(seconds), "nanos": int(seconds % 1 * 1000) * 1_000_000}


class Client(ExitStack):
    """One connection and one client id. The token is sent as the access key."""

    def __init__(self, address: str, token: str = "", namespace: str = "", tls: Any = None, receive_max: int = 4 << 20) -> None:
        super().__init__()
        options = [(f"grpc.{name}", value) for name, value in CHANNEL_OPTIONS.items()]
        options.append(("grpc.max_receive_message_length", receive_max))
        channel = grpc.secure_channel(address, tls, options) if tls else grpc.insecure_channel(address, options)
        self.channel, self.stub, self.namespace = self.enter_context(channel), MessagingServiceStub(channel), namespace
        host, port = host_and_port(address)
        self.endpoints = {"scheme": "IPv4" if host[0].isdigit() else "DOMAIN_NAME", "addresses": [{"host": host, "port": port}]}
        self.headers = {"x-mq-client-id": uuid.uuid4().hex, "x-mq-language": "PYTHON", "x-mq-client-version": "5.1.2"}
        self.headers["x-mq-namespace"] = namespace
        if token:
            self.headers["authorization"] = f"MQv2-HMAC-SHA1 Credential={token}, SignedHeaders=x-mq-date-time, Signature=00"

    def resource(self, name: str) -> Fields:
        return {"resource_namespace": self.namespace, "name": name}

    def options(self) -> Fields:
        return {"metadata": list(self.headers.items()), "timeout": TIMEOUT_S}

    def invoke(self, method: str, **fields: Any) -> Any:
        """Returns the response or the stream of responses. The fields `topic` and `group` are names."""
        fields |= {name: self.resource(fields[name]) for name in ("topic", "group") if name in fields}
        return getattr(self.stub, method)(getattr(service_pb2, f"{method}Request")(**fields), **self.options())

    def call(self, method: str, **fields: Any) -> Message:
        response = self.invoke(method, **fields)
        check(response.status)
        return response

    def route(self, topic: str) -> list[Message]:
        return list(self.call("QueryRoute", topic=topic, endpoints=self.endpoints).message_queues)

    def telemetry(self, **settings: Any) -> Any:
        """Sends the settings, waits for the answer, and returns the stream of further commands."""
        outgoing: queue.Queue[Message] = queue.Queue()
        outgoing.put(service_pb2.TelemetryCommand(settings={"access_point": self.endpoints, **settings}))
        self.callback(outgoing.put, None)
        commands = self.stub.Telemetry(iter(outgoing.get, None), **self.options() | {"timeout": 2 * TIMEOUT_S})
        self.callback(commands.cancel)
        check(next(commands).status)
        return commands

    def check_backs(self, topic: str) -> Iterator[Message]:
        """Registers as a producer of a topic."""
        commands = self.telemetry(client_type="PRODUCER", publishing={"topics": [self.resource(topic)]})
        name = "recover_orphaned_transaction_command"
        return (getattr(command, name) for command in commands if command.HasField(name))

    def message(self, topic: str, body: bytes, properties: dict[str, str] | None = None, **system: Any) -> Fields:
        """`system` holds system properties, such as `tag`, `keys` and `message_group`."""
        kind = "FIFO" if "message_group" in system else "DELAY" if "delivery_timestamp" in system else "NORMAL"
        defaults = {"message_id": uuid.uuid4().hex.upper(), "message_type": kind, "body_encoding": "IDENTITY"}
        system = {**defaults, "born_timestamp": timestamp(time.time()), **system}
        return {"topic": self.resource(topic), "body": body, "user_properties": properties, "system_properties": system}

    def send(self, topic: str, body: bytes, properties: dict[str, str] | None = None, **system: Any) -> Message:
        (receipt,) = self.call("SendMessage", messages=[self.message(topic, body, properties, **system)]).entries
        return receipt

    def send_delayed(self, topic: str, body: bytes, seconds: float) -> Message:
        return self.send(topic, body, delivery_timestamp=timestamp(time.time() + seconds))

    def recall(self, topic: str, receipt: Message) -> None:
        self.call("RecallMessage", topic=topic, recall_handle=receipt.recall_handle)

    def send_half(self, topic: str, body: bytes) -> Message:
        return self.send(topic, body, message_type="TRANSACTION")

    def end(self, topic: str, half: Message, resolution: str = "COMMIT") -> None:
        """`half` is a send receipt or a check-back."""
        if hasattr(half, "message_id"):
            origin = {"message_id": half.message_id, "source": "SOURCE_CLIENT"}
        else:
            origin = {"message_id": half.message.system_properties.message_id, "source": "SOURCE_SERVER_CHECK"}
        self.call("EndTransaction", topic=topic, transaction_id=half.transaction_id, resolution=resolution, **origin)

    def consumer(self, topic: str, group: str, kind: str = "SIMPLE_CONSUMER") -> "Consumer":
        entry = {"topic": self.resource(topic), "expression": {"type": "TAG", "expression": "*"}}
        self.telemetry(client_type=kind, subscription={"group": self.resource(group), "subscriptions": [entry]})
        return Consumer(self, topic, group)


@dataclass
class Consumer:
    client: Client
    topic: str
    group: str
    polls: int = 0

    def poll(self, count: int = 32, invisible_s: float = 600, wait_s: float = 0.2, **fields: Any) -> list[Message]:
        """Makes one request. Like the official clients, it takes the queues of the route in turn."""
        queues, self.polls = self.client.route(self.topic), self.polls + 1
        defaults = {
            "message_queue": queues[self.polls % len(queues)],
            "filter_expression": {"type": "TAG", "expression": "*"},
            "invisible_duration": timedelta(seconds=invisible_s),
            "long_polling_timeout": timedelta(seconds=wait_s),
        }
        responses = list(self.client.invoke("ReceiveMessage", group=self.group, batch_size=count, **defaults | fields))
        (status,) = (response.status for response in responses if response.HasField("status"))
        check(status, "MESSAGE_NOT_FOUND")
        return [response.message for response in responses if response.HasField("message")]

    def receive(self, count: int, **options: Any) -> list[Message]:
        messages: list[Message] = []
        deadline = time.monotonic() + TIMEOUT_S
        while len(messages) < count:
            assert time.monotonic() < deadline, f"expected {count} messages, but received {bodies(messages)}"
            messages += self.poll(min(32, count - len(messages)), **options)
        return messages

    def consume(self, count: int, **options: Any) -> list[Message]:
        """Receives and acknowledges messages one by one."""
        messages: list[Message] = []
        for _ in range(count):
            messages += self.receive(1, **options)
            self.ack(messages[-1])
        return messages

    def call(self, method: str, **fields: Any) -> Message:
        return self.client.call(method, topic=self.topic, group=self.group, **fields)

    def ack(self, *messages: Message) -> None:
        self.call("AckMessage", entries=[handle_of(message) for message in messages])

    def hide(self, message: Message, seconds: float) -> None:
        """Changes the invisible time, which gives the message a new receipt handle."""
        response = self.call("ChangeInvisibleDuration", invisible_duration=timedelta(seconds=seconds), **handle_of(message))
        message.system_properties.receipt_handle = response.receipt_handle

    def dead_letter(self, message: Message) -> None:
        self.call("ForwardMessageToDeadLetterQueue", delivery_attempt=1, max_delivery_attempts=1, **handle_of(message))


def handle_of(message: Message) -> Fields:
    return {"message_id": message.system_properties.message_id, "receipt_handle": message.system_properties.receipt_handle}
