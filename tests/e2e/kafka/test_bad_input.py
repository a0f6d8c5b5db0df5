"""Bad input gets Kafka's error or a closed connection, while another connection continues on the same partition."""

import struct

import pytest

from . import wire
from .clients import Kafka, Record, numbered
from .wire import Connection, frame, int32, patched

HUGE = int32(2**31 - 1)
BAD_FRAMES = {
    "negative size": int32(-5),
    "huge size": HUGE,
    "short header": wire.sized(b"\0\3\0"),
    "HTTP": b"GET / HTTP/1.1\r\n\r\n",
    "unknown API": frame(999, 0),
    "unknown version": frame(wire.METADATA, 99, bytes(8)),
    "array length": frame(wire.METADATA, 1, HUGE),
    "compact array length": frame(wire.METADATA, 9, b"\0\xff\xff\xff\xff\x07"),
    "nested array length": frame(wire.PRODUCE, 8, struct.pack(">hhii", -1, -1, 1000, 1) + wire.string("t") + HUGE),
    "string length": frame(wire.METADATA, 1, int32(1) + b"\x7f\xffname"),
}
GOOD = wire.batch(numbered(3))
INVALID = {wire.CORRUPT_MESSAGE, wire.INVALID_RECORD}
BAD_BATCHES = {
    "CRC": (GOOD[:-1] + b"?", {wire.CORRUPT_MESSAGE}),
    "oversized": (wire.batch([Record(None, bytes(1_200_000))]), {wire.MESSAGE_TOO_LARGE}),
    "truncated": (GOOD[:-10], INVALID),
    "empty": (b"", INVALID),
    "batch length": (patched(GOOD, wire.LENGTH_AT, int32(1 << 30)), INVALID),
    "count": (patched(GOOD, wire.COUNT_AT, HUGE), INVALID),
    "count and last offset": (patched(patched(GOOD, wire.COUNT_AT, int32(4)), wire.LAST_OFFSET_DELTA_AT, int32(3)), INVALID),
    "control batch": (patched(GOOD, wire.ATTRIBUTES_AT, b"\0\x20"), INVALID),
}


@pytest.mark.parametrize("name", BAD_FRAMES)
def test_a_bad_frame_closes_its_connection(kafka: Kafka, name: str) -> None:
    topic = kafka.topic()
    with Connection(kafka.address) as other, Connection(kafka.address) as connection:
        assert other.produce(topic, GOOD) == (0, 0)
        with pytest.raises(ConnectionError):
            connection.call(BAD_FRAMES[name])
        assert other.produce(topic, GOOD) == (0, 3)


@pytest.mark.parametrize("name", BAD_BATCHES)
def test_a_bad_batch_is_refused(kafka: Kafka, name: str) -> None:
    topic, (batch, errors) = kafka.topic(), BAD_BATCHES[name]
    with Connection(kafka.address) as other, Connection(kafka.address) as connection:
        assert other.produce(topic, GOOD) == (0, 0)
        assert connection.produce(topic, batch)[0] in errors
        assert other.produce(topic, GOOD) == (0, 3)
        assert connection.produce(topic, GOOD) == (0, 6)


def test_a_batch_that_does_not_decompress_is_refused(kafka: Kafka) -> None:
    topic = kafka.topic()
    with Connection(kafka.address) as connection:
        for codec in range(1, 5):
            assert connection.produce(topic, patched(GOOD, wire.ATTRIBUTES_AT, bytes([0, codec])))[0] != 0
        assert connection.produce(topic, GOOD) == (0, 0)


def test_incomplete_frames_block_nobody(kafka: Kafka) -> None:
    for _ in range(20):
        kafka.enter_context(Connection(kafka.address)).sendall(int32(1_000_000) + frame(wire.PRODUCE, 8)[4:])
    topic = kafka.topic()
    kafka.write(topic, numbered(100))
    assert kafka.read(topic) == numbered(100)


def test_a_newer_client_learns_the_supported_versions(address: str) -> None:
    with Connection(address) as connection:
        response = connection.call(frame(wire.API_VERSIONS, 99, b"\0"))
        assert struct.unpack_from(">h", response) == (wire.UNSUPPORTED_VERSION,)
        assert wire.API_VERSIONS in [key for key, _, _ in struct.iter_unpack(">hhh", response[6:])]
        assert connection.fields(frame(wire.API_VERSIONS, 0), ">h") == (0,)
