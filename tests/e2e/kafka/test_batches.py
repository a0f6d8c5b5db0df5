"""Unusual batches are stored or refused as in Kafka, so that no stored batch stops a Java consumer."""

import gzip
import struct
from typing import Any

import lz4.frame
import pytest
import snappy
import zstandard

from . import wire
from .clients import NOW_MS, Kafka, Record, numbered, refused
from .wire import Connection, int32, patched

GZIP, SNAPPY, LZ4, ZSTD = 1, 2, 3, 4
HEADER_LENGTH = 61
HOUR_MS = 3_600_000
PLAIN = wire.batch(numbered(600))
BODY = PLAIN[HEADER_LENGTH:]
SINGLE = wire.batch([Record(b"k", b"v")])


def packed(codec: int, body: bytes, like: bytes = PLAIN) -> bytes:
    data = patched(like[:HEADER_LENGTH] + body, wire.ATTRIBUTES_AT, bytes([0, codec]))
    return patched(data, wire.LENGTH_AT, int32(len(data) - 12))


def lz4_frame(data: bytes = BODY, **options: int) -> bytes:
    return bytes(lz4.frame.compress(data, **{"block_linked": False, "block_size": lz4.frame.BLOCKSIZE_MAX64KB} | options))


def snappy_stream(version: int = 1) -> bytes:
    return b"\x82SNAPPY\0" + int32(version) + int32(1) + wire.sized(snappy.compress(BODY))


def one_record(fields: bytes) -> bytes:
    return packed(0, bytes([2 * len(fields)]) + fields, SINGLE)


SKIPPABLE = struct.pack("<II", 0x184D2A50, 0)
LZ4_BLOCK = lz4_frame(store_size=False, block_size=lz4.frame.BLOCKSIZE_MAX4MB)[7:-4]
STORED = {
    "LZ4 with checksums": packed(LZ4, lz4_frame(block_checksum=True, content_checksum=True)),
    "LZ4 with large blocks": packed(LZ4, lz4_frame(block_size=lz4.frame.BLOCKSIZE_MAX4MB)),
    "Snappy as a stream": packed(SNAPPY, snappy_stream()),
    "Snappy as one block": packed(SNAPPY, snappy.compress(BODY)),
    "gzip in two members": packed(GZIP, gzip.compress(BODY[:99]) + gzip.compress(BODY[99:])),
    "zstd in two frames": packed(ZSTD, zstandard.compress(BODY[:99]) + zstandard.compress(BODY[99:])),
    "zstd after a skippable frame": packed(ZSTD, SKIPPABLE + zstandard.compress(BODY)),
    "a length in five bytes": one_record(b"\0\0\0\x82\x80\x80\x80\0k\2v\0"),
    "Snappy of version 0": packed(SNAPPY, snappy_stream(version=0)),
    "a time of the broker": patched(SINGLE, wire.ATTRIBUTES_AT, b"\0\x08"),
    "a delete horizon": patched(SINGLE, wire.ATTRIBUTES_AT, b"\0\x40"),
    "a negative time": patched(SINGLE, 27, struct.pack(">qq", -5, -5)),
}
REFUSED = {
    "LZ4 with linked blocks": packed(LZ4, lz4_frame(block_linked=True)),
    "LZ4 in two frames": packed(LZ4, lz4_frame(BODY[:99]) + lz4_frame(BODY[99:])),
    "LZ4 after a skippable frame": packed(LZ4, SKIPPABLE + lz4_frame()),
    "LZ4 in the legacy format": packed(LZ4, struct.pack("<I", 0x184C2102) + LZ4_BLOCK),
    "LZ4 without an end mark": packed(LZ4, lz4_frame(store_size=False)[:-4]),
    "LZ4 without its content checksum": packed(LZ4, lz4_frame(content_checksum=True)[:-4]),
    "gzip without a trailer": packed(GZIP, gzip.compress(BODY)[:-8]),
    "zstd cut short": packed(ZSTD, zstandard.compress(BODY)[:-1]),
    "a length in six bytes": one_record(b"\0\0\0\x82\x80\x80\x80\x80\0k\2v\0"),
    "an offset in six bytes": one_record(b"\0\0\x80\x80\x80\x80\x80\0\2k\2v\0"),
    "a header without a name": one_record(b"\0\0\0\2k\2v\2\1\1"),
    "a base offset": patched(PLAIN, 0, struct.pack(">q", 5)),
}


@pytest.mark.parametrize("name", STORED | REFUSED)
def test_an_unusual_batch(kafka: Kafka, name: str) -> None:
    with Connection(kafka.address) as connection:
        error, _ = connection.produce(kafka.topic(), (STORED | REFUSED)[name])
    assert (error == 0) == (name in STORED), error


def test_times_outside_the_limits_are_refused(kafka: Kafka) -> None:
    limits: dict[str, Any] = {"message_timestamp_before_max_ms": 3 * HOUR_MS, "message_timestamp_after_max_ms": HOUR_MS}
    topic, stamped = kafka.topic(**limits), kafka.topic(message_timestamp_type="LogAppendTime", **limits)
    for hours in (-4, 4):
        records = [Record(b"k", b"v", (), NOW_MS + hours * HOUR_MS)]
        with refused("INVALID_TIMESTAMP"):
            kafka.write(topic, records)
        kafka.write(stamped, records)
    assert kafka.write(topic, numbered(1)) == [0]


def test_a_record_that_expands_too_far_is_refused(kafka: Kafka) -> None:
    topic = kafka.topic(max_decompressed_message_bytes=1000)
    with refused("INVALID_RECORD"):
        kafka.write(topic, [Record(None, bytes(1000))], compression_type="gzip")
    assert kafka.write(topic, numbered(20), compression_type="gzip") == list(range(20))
