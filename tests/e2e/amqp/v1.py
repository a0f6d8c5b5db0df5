"""A client of AMQP 1.0 on Qpid Proton, which is compiled when a test first needs it."""

import itertools
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import cache
from importlib import import_module
from typing import Any

import pytest

from harness import tools
from harness.names import unique
from harness.waiting import TIMEOUT_S

OUTCOMES = {0x24: "ACCEPTED", 0x25: "REJECTED", 0x26: "RELEASED"}


@cache
def proton() -> Any:
    sys.path.append(str(tools.install_from_pypi("python-qpid-proton", "0.40.0")))
    for part in ("handlers", "reactor", "utils"):
        import_module(f"proton.{part}")
    return import_module("proton")


def address(queue: str) -> str:
    return f"/queues/{queue}"


def message(body: Any = b"", **fields: Any) -> Any:
    """Bytes become a data section, and anything else a value."""
    return proton().Message(body, inferred=isinstance(body, bytes), **fields)


def described(name: str, value: Any) -> Any:
    return proton().Described(proton().symbol(name), value)


class Receiver:
    """It gets only the credit that the test gives it."""

    def __init__(self, client: "Client", source: str | None, credit: int, **options: Any) -> None:
        self.client = client
        self.inbox: list[tuple[Any, Any]] = []
        handler = proton().handlers.MessagingHandler(prefetch=0, auto_accept=False)
        handler.on_message = lambda event: self.inbox.append((event.message, event.delivery))
        handler.on_link_error = client.connection.on_link_remote_close
        container = client.connection.container
        self.link = container.create_receiver(client.connection.conn, source, name=unique("link"), handler=handler, **options)
        self.blocking = import_module("proton._utils").BlockingLink(client.connection, self.link)
        self.link.flow(credit)

    def take(self, count: int) -> list[tuple[Any, Any]]:
        """Returns messages with their deliveries, which are not settled."""
        self.client.wait(lambda: len(self.inbox) >= count)
        taken, self.inbox = self.inbox[:count], self.inbox[count:]
        return taken

    def accept(self, count: int) -> list[Any]:
        taken = self.take(count)
        for _, delivery in taken:
            settle(delivery, "ACCEPTED")
        return [received for received, _ in taken]

    def drain(self, credit: int) -> list[Any]:
        self.link.drain(credit)
        self.client.wait(lambda: not self.link.draining() and not self.link.queued)
        return self.accept(len(self.inbox))


def settle(delivery: Any, outcome: str, **fields: Any) -> None:
    for name, value in fields.items():
        setattr(delivery.local, name, value)
    delivery.update(getattr(delivery, outcome))
    delivery.settle()


def bodies(messages: list[Any]) -> list[Any]:
    return [bytes(it.body) if isinstance(it.body, memoryview) else it.body for it in messages]


class Client:
    def __init__(self, url: str, **options: Any) -> None:
        self.connection = proton().utils.BlockingConnection(url, timeout=TIMEOUT_S, allow_insecure_mechs=True, **options)

    def wait(self, condition: Callable[[], object]) -> None:
        self.connection.wait(condition)

    def sender(self, target: str | None, **options: Any) -> Any:
        return self.connection.create_sender(target, name=unique("link"), **options)

    def sync(self) -> None:
        """Makes a round trip."""
        self.sender(None).close()

    def outcomes(self, sender: Any, *messages: Any) -> list[str]:
        deliveries = [sender.link.send(it if isinstance(it, proton().Message) else message(it)) for it in messages]
        self.wait(lambda: all(delivery.settled for delivery in deliveries))
        return [OUTCOMES[int(delivery.remote_state)] for delivery in deliveries]

    def send(self, target: str, *messages: Any) -> None:
        sender = self.sender(target)
        assert set(self.outcomes(sender, *messages)) == {"ACCEPTED"}
        sender.close()

    def receiver(self, source: str | None, credit: int = 0, filters: dict[str, Any] | None = None, **options: Any) -> Receiver:
        if filters:
            options["options"] = proton().reactor.Filter({proton().symbol(key): value for key, value in filters.items()})
        return Receiver(self, source, credit, **options)

    @contextmanager
    def refused(self, condition: str) -> Iterator[None]:
        """Requires that the server ends a link with the condition."""
        with pytest.raises(proton().utils.LinkDetached) as raised:
            yield
            self.wait(lambda: False)
        assert raised.value.condition == f"amqp:{condition}", raised.value

    def close(self) -> None:
        with suppress(proton().ProtonException):
            self.connection.close()


class Clients(ExitStack):
    """Connects to each of the addresses in turn. Leaving the `with` block closes the connections."""

    def __init__(self, *addresses: str) -> None:
        super().__init__()
        self.addresses = itertools.cycle(addresses)

    def connect(self, password: str = "guest", **options: Any) -> Client:
        client = Client(f"amqp://{next(self.addresses)}", **{"user": "guest", "password": password} | options)
        self.callback(client.close)
        return client
