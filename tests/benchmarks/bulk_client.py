"""A minimal Pulsar client that publishes one message to each of very many topics.

It has one connection per broker and no state per topic, so it leaves the CPU to the servers. It retries at a fixed
interval, so a measured time does not depend on a client's exponential backoff.
"""

import asyncio
import itertools
import struct
import time
from collections import Counter
from collections.abc import Awaitable, Callable

from clients import wire

RETRY_S = 0.25
# The field of a response that holds the request's id. Sends are identified by their producer's id.
ID_FIELD = {"LOOKUP_RESPONSE": 4, "PRODUCER_SUCCESS": 1, "SUCCESS": 1, "ERROR": 1, "SEND_RECEIPT": 1, "SEND_ERROR": 1}
LOOKUP_REDIRECT = 0


class Retry(Exception):
    """The broker answered with an error or closed the producer."""


class Connection(asyncio.Protocol):
    def __init__(self) -> None:
        self.buffer = b""
        self.pending: dict[int, asyncio.Future[wire.Answer]] = {}
        self.output: list[bytes] = []

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)
        self.transport = transport

    def connection_lost(self, _: Exception | None) -> None:
        for future in self.pending.values():
            if not future.done():
                future.set_exception(ConnectionResetError("connection closed"))

    def data_received(self, data: bytes) -> None:
        data, start = self.buffer + data, 0
        while len(data) - start >= 8:
            total, size = struct.unpack_from(">II", data, start)
            if len(data) - start < 4 + total:
                break
            base = wire.parse(data[start + 8 : start + 8 + size])
            self.dispatch(wire.Answer(base[1][0], wire.parse(base.get(base[1][0], [b""])[0])))
            start += 4 + total
        self.buffer = data[start:]

    def dispatch(self, answer: wire.Answer) -> None:
        if answer.name == "PING":
            self.transport.write(wire.command("PONG"))
            return
        future = self.pending.pop(0 if answer.name == "CONNECTED" else answer.get(ID_FIELD.get(answer.name, 1)), None)
        if future is None or future.done():
            return
        if answer.error or answer.name == "CLOSE_PRODUCER":
            future.set_exception(Retry(str(answer)))
        else:
            future.set_result(answer)

    async def ask(self, identifier: int, frame: bytes) -> wire.Answer:
        """Sends a frame, in one system call with all others of this turn of the event loop, and awaits the response."""
        if self.transport.is_closing():
            raise ConnectionResetError("connection closed")
        loop = asyncio.get_running_loop()
        if not self.output:
            loop.call_soon(self.flush)
        self.output.append(frame)
        self.pending[identifier] = loop.create_future()
        return await self.pending[identifier]

    def flush(self) -> None:
        self.transport.write(b"".join(self.output))
        self.output.clear()


class Client:
    def __init__(self, service_url: str) -> None:
        self.service_url = service_url
        self.connections: dict[str, asyncio.Task[Connection]] = {}
        self.ids = itertools.count(1)
        self.retries: Counter[str] = Counter()

    async def connect(self, url: str) -> Connection:
        host, port = url.removeprefix("pulsar://").split(":")
        _, connection = await asyncio.get_running_loop().create_connection(Connection, host, int(port))
        await connection.ask(0, wire.command("CONNECT", (1, "bulk"), (4, 21)))
        return connection

    async def connection(self, url: str) -> Connection:
        task = self.connections.get(url)
        if task is None or task.done() and (task.exception() or task.result().transport.is_closing()):
            task = self.connections[url] = asyncio.create_task(self.connect(url))
        return await task

    async def lookup(self, topic: str) -> Connection:
        url, authoritative = self.service_url, 0
        while True:
            request = next(self.ids)
            frame = wire.command("LOOKUP", (1, topic), (2, request), (3, authoritative))
            answer = await (await self.connection(url)).ask(request, frame)
            url, authoritative = answer.text(1), answer.get(5, 0)
            if answer.get(3, LOOKUP_REDIRECT) != LOOKUP_REDIRECT:
                return await self.connection(url)

    async def publish(self, topic: str, close: bool, subscription: str | None = None) -> None:
        """Looks the topic up, creates a producer and awaits the receipt of one message."""
        while True:
            try:
                owner, producer = await self.lookup(topic), next(self.ids)
                await owner.ask(producer, wire.command("PRODUCER", (1, topic), (2, producer), (3, producer), (13, subscription)))
                receipt = await owner.ask(producer, wire.send(producer, 0, wire.metadata(), b"x"))
                assert receipt.name == "SEND_RECEIPT", f"{topic}: {receipt}"
                if close:
                    await owner.ask(producer, wire.command("CLOSE_PRODUCER", (1, producer), (2, producer)))
                return
            except (Retry, ConnectionError) as error:
                self.retries[str(error) if isinstance(error, Retry) else type(error).__name__] += 1
                await asyncio.sleep(RETRY_S)

    async def publish_all(self, topics: list[str], concurrency: int, close: bool = False) -> float:
        """Publishes one message to each topic, and returns the seconds until the last receipt."""
        remaining = iter(topics)

        async def work() -> None:
            for topic in remaining:
                await self.publish(f"persistent://{topic}", close)

        return await timed(work, concurrency)


async def create_over_rest(address: str, topics: list[str], concurrency: int) -> float:
    """Creates the topics on the broker that owns them, and returns the seconds that this took."""
    remaining = iter(topics)
    host, port = address.split(":")

    async def work() -> None:
        reader, writer = await asyncio.open_connection(host, int(port))
        for topic in remaining:
            writer.write(f"PUT /admin/v2/persistent/{topic} HTTP/1.1\r\nHost: {address}\r\nContent-Length: 0\r\n\r\n".encode())
            head = await reader.readuntil(b"\r\n\r\n")
            assert head.startswith(b"HTTP/1.1 204"), f"creating {topic}: {head.decode()}"
        writer.close()

    return await timed(work, concurrency)


async def timed(work: Callable[[], Awaitable[None]], concurrency: int) -> float:
    begun = time.monotonic()
    await asyncio.gather(*(work() for _ in range(concurrency)))
    return time.monotonic() - begun
