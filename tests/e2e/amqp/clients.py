"""Helpers around pika's blocking client. A keyword such as `x_max_length` stands for the argument `x-max-length`."""

import itertools
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from typing import Any, NamedTuple

import pika
import pytest
from pika.exceptions import AMQPError, ChannelClosedByBroker, ConnectionClosedByBroker

from harness.names import unique
from harness.ports import host_and_port
from harness.waiting import TIMEOUT_S, wait_until

NO_ROUTE, ACCESS_REFUSED, NOT_FOUND, RESOURCE_LOCKED, PRECONDITION_FAILED = 312, 403, 404, 405, 406
FRAME_ERROR, SYNTAX_ERROR, COMMAND_INVALID, CHANNEL_ERROR, UNEXPECTED_FRAME = range(501, 506)
NOT_ALLOWED, NOT_IMPLEMENTED = 530, 540


class Delivery(NamedTuple):
    method: Any
    properties: Any
    body: bytes

    @property
    def tag(self) -> int:
        return int(self.method.delivery_tag)


def bodies(deliveries: list[Delivery]) -> list[bytes]:
    return [delivery.body for delivery in deliveries]


def with_arguments(options: dict[str, Any]) -> dict[str, Any]:
    arguments = {key.replace("_", "-"): value for key, value in options.items() if key.startswith("x_")}
    return {key: value for key, value in options.items() if not key.startswith("x_")} | {"arguments": arguments}


class Channel:
    """A channel. It passes the calls that it does not define to pika's."""

    def __init__(self, connection: Any, confirms: bool = True) -> None:
        self.connection, self.confirms = connection, confirms
        self.open()

    def __getattr__(self, name: str) -> Any:
        return lambda *arguments, **options: getattr(self.pika, name)(*arguments, **options)

    def open(self) -> None:
        # pika reports the error of the previous channel once more.
        with suppress(ChannelClosedByBroker):
            self.connection.process_data_events(0)
        self.pika = self.connection.channel()
        self.inbox: list[Delivery] = []
        if self.confirms:
            self.pika.confirm_delivery()

    @contextmanager
    def refused(self, *codes: int) -> Iterator[None]:
        """Requires that the server closes the channel or the connection with one of the codes. Opens the channel again."""
        with pytest.raises((ChannelClosedByBroker, ConnectionClosedByBroker)) as raised:
            yield
            self.sync()
        assert raised.value.args[0] in codes, raised.value
        if raised.type is ChannelClosedByBroker:
            self.open()

    def sync(self) -> None:
        """Makes a round trip, and takes the deliveries that have arrived."""
        self.pika.exchange_declare("amq.direct", passive=True)
        self.connection.process_data_events(0)

    def queue(self, name: str | None = None, durable: bool = True, **options: Any) -> str:
        name = unique("queue") if name is None else name
        return str(self.pika.queue_declare(name, durable=durable, **with_arguments(options)).method.queue)

    def exchange(self, kind: str, **options: Any) -> str:
        name = unique("exchange")
        self.pika.exchange_declare(name, kind, durable=True, **options)
        return name

    def bound(self, exchange: str, key: str = "", arguments: dict[str, Any] | None = None, **options: Any) -> str:
        queue = self.queue(**options)
        self.pika.queue_bind(queue, exchange, key, arguments)
        return queue

    def exists(self, name: str, kind: str = "queue") -> bool:
        try:
            getattr(self.pika, f"{kind}_declare")(name, passive=True)
        except ChannelClosedByBroker as error:
            self.open()
            return bool(error.reply_code != NOT_FOUND)
        return True

    def depth(self, queue: str) -> int:
        return int(self.pika.queue_declare(queue, passive=True).method.message_count)

    def await_depth(self, queue: str, depth: int) -> None:
        wait_until(lambda: self.depth(queue) == depth, f"{queue} has {depth} ready messages")

    def publish(self, key: str, *payloads: bytes, exchange: str = "", mandatory: bool = False, **properties: Any) -> None:
        for payload in payloads:
            self.pika.basic_publish(exchange, key, payload, pika.BasicProperties(**properties), mandatory)

    def get(self, queue: str, auto_ack: bool = False) -> Delivery:
        delivery = Delivery(*self.pika.basic_get(queue, auto_ack))
        assert delivery.method, f"{queue} is empty"
        return delivery

    def drain(self, queue: str) -> list[bytes]:
        return list(iter(lambda: self.pika.basic_get(queue, auto_ack=True)[2], None))

    def consume(self, queue: str, **options: Any) -> str:
        return str(
            self.pika.basic_consume(queue, lambda _, *parts: self.inbox.append(Delivery(*parts)), **with_arguments(options))
        )

    def wait(self, condition: Callable[[], object], what: str) -> None:
        deadline = time.monotonic() + TIMEOUT_S
        while not condition():
            assert time.monotonic() < deadline, f"timed out waiting until {what}"
            self.connection.process_data_events(0.05)

    def receive(self, count: int) -> list[Delivery]:
        self.wait(lambda: len(self.inbox) >= count, f"{count} messages have arrived")
        received, self.inbox = self.inbox[:count], self.inbox[count:]
        return received


def close_quietly(connection: Any) -> None:
    with suppress(AMQPError):
        connection.close()


class Amqp(ExitStack):
    """Connects to each of the addresses in turn. Leaving the `with` block closes the connections."""

    def __init__(self, *addresses: str) -> None:
        super().__init__()
        self.addresses = itertools.cycle(addresses)

    def channel(self, confirms: bool = True, **parameters: Any) -> Channel:
        """Opens a channel on a new connection."""
        parameters |= {"socket_timeout": TIMEOUT_S, "stack_timeout": TIMEOUT_S}
        connection = pika.BlockingConnection(pika.ConnectionParameters(*host_and_port(next(self.addresses)), **parameters))
        self.callback(close_quietly, connection)
        return Channel(connection, confirms)
