"""Sends requests that a client library would not send, or not at a chosen moment."""

import socket
import struct
from typing import Any

from crc32c import crc32c
from kafka.record.default_records import DefaultRecordBatchBuilder

from .clients import TIMEOUT_S, Record, wait_until

PRODUCE, FETCH, METADATA, SASL_HANDSHAKE, API_VERSIONS, INIT_PRODUCER_ID, SASL_AUTHENTICATE = 0, 1, 3, 17, 18, 22, 36
CORRUPT_MESSAGE, MESSAGE_TOO_LARGE, UNSUPPORTED_VERSION, INVALID_RECORD = 2, 10, 35, 87
TOPIC_AUTHORIZATION_FAILED, OUT_OF_ORDER_SEQUENCE_NUMBER, INVALID_PRODUCER_EPOCH = 29, 45, 47
NOT_LEADER_OR_FOLLOWER = 6
# A leader or coordinator is not ready.
RETRIABLE = {5, 6, 14, 15}
# Positions in a record batch.
LENGTH_AT, CRC_AT, ATTRIBUTES_AT, LAST_OFFSET_DELTA_AT, COUNT_AT = 8, 17, 21, 23, 57


def int32(value: int) -> bytes:
    return struct.pack(">i", value)


def string(text: str) -> bytes:
    return struct.pack(">h", len(text.encode())) + text.encode()


def sized(data: bytes) -> bytes:
    return int32(len(data)) + data


def frame(key: int, version: int, body: bytes = b"") -> bytes:
    """In a flexible version, `body` starts with the header's tagged fields."""
    return sized(struct.pack(">hhi", key, version, 7) + string("wire") + body)


def batch(records: list[Record], producer: int = -1, epoch: int = -1, sequence: int = -1, codec: int = 0) -> bytes:
    builder = DefaultRecordBatchBuilder(2, codec, False, producer, epoch, sequence, 1 << 30)
    for offset, record in enumerate(records):
        builder.append(offset, record.timestamp, record.key, record.value, list(record.headers))
    return bytes(builder.build())


def patched(data: bytes, position: int, value: bytes) -> bytes:
    """Overwrites a field of a batch, and corrects the CRC."""
    data = data[:position] + value + data[position + len(value) :]
    return data[:CRC_AT] + struct.pack(">I", crc32c(data[ATTRIBUTES_AT:])) + data[ATTRIBUTES_AT:]


class Connection(socket.socket):
    def __init__(self, address: str) -> None:
        super().__init__()
        host, port = address.split(":")
        self.settimeout(TIMEOUT_S)
        self.connect((host, int(port)))

    def call(self, request: bytes) -> bytes:
        """Returns the response after its correlation id. Raises `ConnectionError` if the server disconnects."""
        self.sendall(request)
        with self.makefile("rb") as stream:
            if not (size := stream.read(4)):
                raise ConnectionResetError("closed by the server")
            return stream.read(int.from_bytes(size, "big"))[4:]

    def fields(self, request: bytes, layout: str) -> tuple[Any, ...]:
        """Unpacks a response, whose first unpacked field is the error code. Repeats the request after a retriable error."""
        found: tuple[Any, ...] = ()

        def answered() -> bool:
            nonlocal found
            found = struct.unpack_from(layout, self.call(request))
            return found[0] not in RETRIABLE

        wait_until(answered, "the server is ready")
        return found

    def produce(self, topic: str, records: bytes, retries: bool = True) -> tuple[int, int]:
        """Writes to partition 0, and returns the error code and the base offset."""
        partition = int32(1) + string(topic) + int32(1) + int32(0)
        body = struct.pack(">hhi", -1, -1, TIMEOUT_S * 1000) + partition + sized(records)
        request, layout = frame(PRODUCE, 8, body), f">{len(partition)}xhq"
        return self.fields(request, layout) if retries else struct.unpack_from(layout, self.call(request))

    def fetch_error(self, topic: str) -> int:
        """Fetches from offset 0 of partition 0, and returns the error code."""
        partition = int32(1) + string(topic) + int32(1) + int32(0)
        body = struct.pack(">iiiib", -1, 0, 0, 1000, 0) + partition + struct.pack(">qi", 0, 1000)
        return int(self.fields(frame(FETCH, 4, body), f">{4 + len(partition)}xh")[0])

    def login(self, namespace: str, token: str) -> None:
        assert self.fields(frame(SASL_HANDSHAKE, 1, string("PLAIN")), ">h") == (0,)
        assert self.fields(frame(SASL_AUTHENTICATE, 0, sized(f"\0{namespace}\0{token}".encode())), ">h") == (0,)

    def new_producer_id(self) -> int:
        error, producer = self.fields(frame(INIT_PRODUCER_ID, 1, struct.pack(">hi", -1, 60_000)), ">4xhq")
        assert error == 0, error
        return int(producer)
