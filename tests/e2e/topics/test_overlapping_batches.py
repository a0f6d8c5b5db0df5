"""A batch that overlaps the previous one of its producer name."""

import random
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Any

import pulsar
import pytest

from harness.names import TOPICS, unique
from harness.security import write_key
from harness.server import Server
from harness.waiting import TIMEOUT_S


def delivered(
    server: Server,
    batches: list[list[int]],
    restarts: bool,
    keys: Any = None,
    key_of: Callable[[int], str | None] = lambda _: None,
    **options: Any,
) -> list[int]:
    topic = unique("deduplicated")
    server.rest("PUT", f"{TOPICS}/{topic}")
    server.rest("PUT", f"{TOPICS}/{topic}/subscription/main")
    server.rest("POST", f"{TOPICS}/{topic}/deduplicationEnabled", True)
    if keys:
        options |= {"encryption_key": "key", "crypto_key_reader": keys}
    for batch in batches:
        with closing(pulsar.Client(server.url)) as client:
            batching = {"batching_enabled": True, "batching_max_publish_delay_ms": 60_000}
            producer = client.create_producer(topic, producer_name="p", send_timeout_millis=0, **batching, **options)
            for number in batch:
                producer.send_async(b"%d" % number, None, sequence_id=number, partition_key=key_of(number))
            producer.flush()
        if restarts:
            server.restart()
    with closing(pulsar.Client(server.url)) as client:
        consumer = client.subscribe(topic, "main", crypto_key_reader=keys)
        numbers: list[int] = []
        while batches[-1][-1] not in numbers:
            numbers.append(int(consumer.receive(TIMEOUT_S * 1000).data()))
        return numbers


@pytest.mark.parametrize(("compression", "restarts"), [(pulsar.CompressionType.NONE, False), (pulsar.CompressionType.LZ4, True)])
def test_each_message_is_delivered_once(server: Server, compression: Any, restarts: bool) -> None:
    batches = [[0, 1, 2], [2, 3], [1, 2, 3], [3, 7, 9], [8, 9, 10]]
    assert delivered(server, batches, restarts, compression_type=compression) == [0, 1, 2, 3, 7, 9, 10]


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize(
    ("batches", "keys"), [([[1], [1, 2, 3], [4]], "ABAA"), ([[*range(1, 9)], [*range(5, 12)], [12]], "CDEFABBABCAA")]
)
def test_batches_by_key_deliver_each_message_once(server: Server, batches: list[list[int]], keys: str, restarts: bool) -> None:
    numbers = delivered(server, batches, restarts, key_of=lambda it: keys[it - 1], batching_type=pulsar.BatchingType.KeyBased)
    assert sorted(numbers) == [*range(1, len(keys) + 1)]


def test_random_repeats_of_batches_by_key(server: Server, seed: int) -> None:
    rng = random.Random(seed)
    batches = []
    end = 1
    for _ in range(40):
        start = rng.randint(max(1, end - 20), end)
        batches.append([*range(start, start + rng.randint(1, 30))])
        end = max(end, batches[-1][-1] + 1)
    keys = rng.choices("AAABBCDE", k=end + 1)
    numbers = delivered(server, [*batches, [end]], False, key_of=keys.__getitem__, batching_type=pulsar.BatchingType.KeyBased)
    assert sorted(numbers, key=keys.__getitem__) == sorted(range(1, end + 1), key=keys.__getitem__)


def test_an_encrypted_batch_loses_no_new_message(server: Server, tmp_path: Path) -> None:
    write_key(tmp_path, "rsa")
    keys = pulsar.CryptoKeyReader(str(tmp_path / "rsa.pub"), str(tmp_path / "rsa.key"))
    assert set(delivered(server, [[0, 1, 2], [2, 3], [1, 5], [6]], False, keys)) == {0, 1, 2, 3, 5, 6}
