"""AMQP frames on a plain socket, with pika's codec, for bad input and for pipelined confirms."""

import struct
from typing import Any

from pika import frame, spec

from clients.sockets import Socket

PROTOCOL_HEADER = b"AMQP\0\0\x09\x01"
METHOD, BODY = 1, 3
FRAME_MAX = 8192


def raw_frame(kind: int, payload: bytes, channel: int = 1) -> bytes:
    return struct.pack(">BHI", kind, channel, len(payload)) + payload + b"\xce"


def method(value: Any, channel: int = 1) -> bytes:
    return bytes(frame.Method(channel, value).marshal())


def content_header(size: int) -> bytes:
    return bytes(frame.Header(1, size, spec.BasicProperties(delivery_mode=2)).marshal())


def message(exchange: str, key: str, body: bytes) -> bytes:
    publish = spec.Basic.Publish(exchange=exchange, routing_key=key, mandatory=True)
    return method(publish) + content_header(len(body)) + raw_frame(BODY, body)


class Connection(Socket):
    def receive(self) -> Any:
        """Returns the next method, or the frame if it has none."""
        head = self.read(7)
        size = int.from_bytes(head[3:], "big")
        assert size + 8 <= FRAME_MAX, f"the server sent a frame of {size} bytes"
        decoded = frame.decode_frame(head + self.read(size + 1))[1]
        return getattr(decoded, "method", decoded)

    def expect(self, *kinds: Any) -> Any:
        received = self.receive()
        if isinstance(received, spec.Connection.Close) and spec.Connection.Close not in kinds:
            raise ConnectionError(received)
        assert not kinds or isinstance(received, kinds), received
        return received

    def call(self, request: Any, channel: int = 1) -> Any:
        self.sendall(method(request, channel))
        return self.expect()

    def start(self) -> None:
        self.sendall(PROTOCOL_HEADER)
        self.expect(spec.Connection.Start)

    def login(self, heartbeat: int = 0, capabilities: dict[str, bool] | None = None) -> None:
        """Also opens channel 1."""
        self.start()
        self.call(spec.Connection.StartOk({"capabilities": capabilities or {}}, "PLAIN", "\0guest\0guest"), 0)
        self.sendall(method(spec.Connection.TuneOk(10, FRAME_MAX, heartbeat), 0))
        self.call(spec.Connection.Open("/"), 0)
        self.call(spec.Channel.Open())
