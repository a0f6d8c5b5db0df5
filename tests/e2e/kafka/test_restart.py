"""Everything that was acknowledged survives SIGKILL."""

from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from confluent_kafka import TopicPartition
from confluent_kafka.admin import OffsetSpec

from harness.names import TOPICS
from harness.presets import standalone

from . import wire
from .clients import NOW_MS, TIMEOUT_S, Kafka, commit, numbered, result, send, wait_until

PRODUCER_ID_AT = 43


def test_records_offsets_and_sequences(binary: str, tmp_path: Path) -> None:
    with standalone(binary, tmp_path, "kafka") as server, Kafka(server.address) as kafka:
        topic = kafka.topic()
        with wire.Connection(server.address) as connection:
            early, late = connection.new_producer_id(), connection.new_producer_id()
            batches = {0: wire.batch(numbered(5), early, 0, 0), 55: wire.batch(numbered(5, 55), late, 0, 0)}
            assert connection.produce(topic, batches[0]) == (0, 0)
            kafka.write(topic, numbered(50, 5), batch_num_messages=2)
            assert connection.produce(topic, batches[55]) == (0, 55)
        result(kafka.admin.delete_records([TopicPartition(topic, 0, 3)]))
        commit(kafka.consumer("group"), TopicPartition(topic, 0, 42))
        server.restart()
        with wire.Connection(server.address) as connection:
            for offset, batch in batches.items():
                assert connection.produce(topic, batch) == (0, offset)
            assert connection.new_producer_id() not in (early, late)
        assert kafka.write(topic, numbered(1, 60)) == [60]
        assert kafka.read(topic) == numbered(58, 3)
        assert kafka.committed("group", topic) == 42
        for offset in (10, 33, 57):
            assert kafka.offset(topic, OffsetSpec.for_timestamp(NOW_MS + offset)) == offset


def test_a_producer_is_remembered_after_thousands_of_others(binary: str, tmp_path: Path) -> None:
    with standalone(binary, tmp_path, "kafka") as server, Kafka(server.address) as kafka:
        topic, template = kafka.topic(), wire.batch(numbered(1), 0, 0, 0)
        batches = [wire.patched(template, PRODUCER_ID_AT, (1000 + number).to_bytes(8, "big")) for number in range(5001)]

        def produce(some: list[bytes]) -> dict[bytes, tuple[int, int]]:
            with wire.Connection(server.address) as connection:
                return {batch: connection.produce(topic, batch) for batch in some}

        answers = produce(batches[:1])
        with ThreadPoolExecutor(50) as pool:
            for answered in pool.map(produce, [batches[first::50] for first in range(1, 51)]):
                answers |= answered
        server.stop()
        server.start()
        later = wire.batch(numbered(1), 1000, 0, 1)
        # The second round follows a change of the oldest producer's stored state.
        for _ in range(2):
            assert produce([*batches[::250], later]) == {batch: answers[batch] for batch in batches[::250]} | {later: (0, 5001)}
            server.rest("PUT", f"{TOPICS}/{topic}/unload")


def test_committed_aborted_and_open_transactions(binary: str, tmp_path: Path) -> None:
    with standalone(binary, tmp_path, "kafka") as server, Kafka(server.address) as kafka:
        topic, producer = kafka.topic(), kafka.transactional(batch_num_messages=1, transaction_timeout_ms=300_000)
        for first, end in [(0, producer.commit_transaction), (100, producer.abort_transaction)]:
            producer.begin_transaction()
            send(producer, topic, numbered(12, first))
            end(TIMEOUT_S)
        producer.begin_transaction()
        send(producer, topic, numbered(12, 12))
        metadata = kafka.consumer("group").consumer_group_metadata()
        producer.send_offsets_to_transaction([TopicPartition(topic, 0, 7)], metadata, TIMEOUT_S)
        server.restart()
        assert kafka.read(topic) == numbered(12)
        send(producer, topic, numbered(1, 24))
        producer.commit_transaction(TIMEOUT_S)
        server.restart()
        wait_until(lambda: len(kafka.read(topic)) > 12, "the commit is visible")
        assert kafka.read(topic) == numbered(25)
        assert kafka.committed("group", topic) == 7
