"""Small clients of NSQ's TCP protocol and of its HTTP routes."""

import json
import socket
import ssl
import struct
import zlib
from collections import deque
from contextlib import AbstractContextManager, ExitStack, suppress
from dataclasses import dataclass
from http.client import HTTPConnection, HTTPSConnection
from typing import Any
from urllib.parse import urlencode

from snappy import StreamCompressor, StreamDecompressor

from clients.sockets import Socket
from harness.waiting import TIMEOUT_S

MAGIC, HEARTBEAT = b"  V2", b"_heartbeat_"
RESPONSE, ERROR, MESSAGE = range(3)
QUIET_S = 0.15


class NsqError(ConnectionError):
    """An error frame, or the status and body of a failed HTTP request."""


@dataclass(frozen=True)
class Message:
    timestamp_ns: int
    attempts: int
    id: str
    body: bytes


def sized(body: bytes) -> bytes:
    return struct.pack(">i", len(body)) + body


def batch(*bodies: bytes) -> bytes:
    return struct.pack(">i", len(bodies)) + b"".join(map(sized, bodies))


def command(line: str, body: bytes | None = None) -> bytes:
    return f"{line}\n".encode() + (b"" if body is None else sized(body))


class Nsq(AbstractContextManager["Nsq"]):
    """One TCP connection. With `tls` or `settings` it sends IDENTIFY, and with a `secret` AUTH."""

    def __init__(self, address: str, secret: str = "", tls: ssl.SSLContext | None = None, **settings: Any) -> None:
        self.socket: socket.socket = Socket(address)
        self.input, self.messages = bytearray(), deque[Message]()
        self.compress: Any = bytes
        self.decompress: Any = bytes
        self.write(MAGIC)
        self.features = self.identify(tls, settings) if tls or settings else {}
        self.identity = json.loads(self.call("AUTH", secret.encode()))["identity"] if secret else ""

    def __exit__(self, *_: object) -> None:
        self.socket.close()

    def identify(self, tls: ssl.SSLContext | None, settings: dict[str, Any]) -> Any:
        request = {"feature_negotiation": True, "tls_v1": bool(tls), "output_buffer_timeout": 25, **settings}
        features = json.loads(self.call("IDENTIFY", json.dumps(request).encode()))
        if tls:
            self.socket = tls.wrap_socket(self.socket, server_hostname="localhost")
            self.expect_ok()
        if features["snappy"]:
            self.compress, self.decompress = StreamCompressor().compress, StreamDecompressor().decompress
        elif features["deflate"]:
            deflater, self.decompress = zlib.compressobj(wbits=-15), zlib.decompressobj(wbits=-15).decompress
            self.compress = lambda data: deflater.compress(data) + deflater.flush(zlib.Z_SYNC_FLUSH)
        else:
            return features
        self.input = bytearray(self.decompress(bytes(self.input)))
        self.expect_ok()
        return features

    def write(self, data: bytes) -> None:
        self.socket.sendall(self.compress(data))

    def send(self, line: str, body: bytes | None = None) -> None:
        self.write(command(line, body))

    def frame(self) -> tuple[int, bytes]:
        while len(self.input) < (end := 4 + int.from_bytes(self.input[:4])):
            if not (data := self.socket.recv(1 << 16)):
                raise ConnectionError("the server closed the connection")
            self.input += self.decompress(data)
        frame = self.input[7], bytes(self.input[8:end])
        del self.input[:end]
        return frame

    def step(self) -> bytes | None:
        """Reads one frame. Returns a response, raises an error, queues a message, or answers a heartbeat."""
        kind, data = self.frame()
        if kind == ERROR:
            raise NsqError(data.decode(errors="replace"))
        if kind == MESSAGE:
            self.messages.append(Message(int.from_bytes(data[:8]), int.from_bytes(data[8:10]), data[10:26].decode(), data[26:]))
        elif data == HEARTBEAT:
            self.send("NOP")
        else:
            return data
        return None

    def response(self) -> bytes:
        while (data := self.step()) is None:
            pass
        return data

    def expect_ok(self, count: int = 1) -> None:
        assert [self.response() for _ in range(count)] == [b"OK"] * count

    def call(self, line: str, body: bytes | None = None) -> bytes:
        self.send(line, body)
        return self.response()

    def publish(self, topic: str, *bodies: bytes) -> None:
        """Sends one PUB for each body, and then waits for the answers."""
        self.write(b"".join(command(f"PUB {topic}", body) for body in bodies))
        self.expect_ok(len(bodies))

    def subscribe(self, topic: str, channel: str = "main", ready: int = 100) -> "Nsq":
        self.send(f"SUB {topic} {channel}\nRDY {ready}")
        self.expect_ok()
        return self

    def is_quiet(self, seconds: float = QUIET_S) -> bool:
        """Whether no message arrives in this time."""
        self.socket.settimeout(seconds)
        with suppress(TimeoutError):
            # Heartbeats must not prolong the wait for ever.
            for _ in range(3):
                assert self.messages or self.step() is None
        self.socket.settimeout(TIMEOUT_S)
        return not self.messages

    def message(self) -> Message:
        assert not self.is_quiet(TIMEOUT_S), "no message arrived"
        return self.messages.popleft()

    def finish(self, message: Message) -> bytes:
        self.send(f"FIN {message.id}")
        return message.body

    def take(self, count: int) -> list[bytes]:
        """Receives and finishes messages, and returns their bodies."""
        return [self.finish(self.message()) for _ in range(count)]

    def until_closed(self) -> list[bytes]:
        """Returns the first word of each remaining frame, and answers no heartbeat."""
        words = []
        with suppress(ConnectionError):
            while True:
                words.append(self.frame()[1].split()[0])
        return words


class Connections(ExitStack):
    """Opens connections to the addresses in turn, and closes them at the end of the `with` block."""

    def __init__(self, *addresses: str) -> None:
        super().__init__()
        self.addresses = deque(addresses)

    def __call__(self, secret: str = "", **settings: Any) -> Nsq:
        self.addresses.rotate()
        return self.enter_context(Nsq(self.addresses[0], secret, **settings))


class Http:
    """One HTTP connection. Keyword arguments of the requests become the query."""

    def __init__(self, address: str, token: str = "", tls: ssl.SSLContext | None = None) -> None:
        self.connection = HTTPSConnection(address, context=tls) if tls else HTTPConnection(address)
        self.connection.timeout = TIMEOUT_S
        self.headers = {"Authorization": f"Bearer {token}"} if token else {}

    def request(self, method: str, path: str, body: Any, query: dict[str, object]) -> Any:
        self.connection.request(method, f"{path}?{urlencode(query)}" if query else path, body, self.headers)
        response = self.connection.getresponse()
        text = response.read().decode()
        assert path == "/ping" or response.getheader("X-NSQ-Content-Type") == "nsq; version=1.0"
        if response.status != 200:
            self.connection.close()
            raise NsqError(f"{response.status} {json.loads(text)['message']}: {text}")
        return json.loads(text) if "json" in response.getheader("Content-Type", "") else text

    def get(self, path: str, **query: object) -> Any:
        return self.request("GET", path, None, query)

    def post(self, path: str, body: Any = b"", **query: object) -> Any:
        return self.request("POST", path, body, query)

    def topic(self, topic: str) -> Any:
        return self.get("/stats", format="json", topic=topic)["topics"][0]

    def channels(self, topic: str) -> dict[str, Any]:
        return {channel["channel_name"]: channel for channel in self.topic(topic)["channels"]}
