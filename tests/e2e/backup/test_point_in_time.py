"""Restores up to a time, and Pulsar's transactions."""

import itertools
import time

from confluent_kafka import TopicPartition

from clients import wire
from e2e.kafka.clients import Record, commit, send
from harness.ports import host_and_port
from harness.waiting import TIMEOUT_S, wait_until

ADD_PARTITION_TO_TXN, END_TXN = 52, 56


def until_now():
    now_ms = int(time.time() * 1000)
    wait_until(lambda: time.time() * 1000 > now_ms + 2, "the clock has moved on")
    return f"--until={now_ms}"


class Transactions:
    """Pulsar's Python client has no transactions."""

    def __init__(self, case):
        self.topic, self.sequence = f"persistent://{case.name}/t", itertools.count()
        self.raw = case.enter_context(wire.Raw(*host_and_port(case.server.address_of("pulsar"))))
        self.raw.producer(self.topic)

    def ask(self, kind, *fields):
        return self.raw.ask(wire.command(kind, (1, self.raw.request()), *fields))

    def begin(self, *numbers):
        answer = self.ask("NEW_TXN", (2, 600_000), (3, 0))
        transaction = answer.get(2, 0), answer.get(3, 0)
        self.ask(ADD_PARTITION_TO_TXN, (2, transaction[0]), (3, transaction[1]), (4, self.topic))
        self.send(transaction, *numbers)
        return transaction

    def send(self, transaction, *numbers):
        for number in numbers:
            self.raw.publish(b"%d" % number, next(self.sequence), fields=[(4, transaction[0]), (5, transaction[1])])

    def end(self, transaction, aborts=False):
        self.ask(END_TXN, (2, transaction[0]), (3, transaction[1]), (4, int(aborts)))


def received(case, namespace):
    """The visible messages, up to a new one."""
    case.publish([99], namespace)
    consumer = case.client.subscribe(f"{namespace}/t", "s")
    return list(iter(lambda: int(consumer.receive(TIMEOUT_S * 1000).data()), 99))


def test_a_restore_up_to_a_time_leaves_out_later_messages_and_skips_no_new_one(case):
    case.keep_messages()
    case.publish(range(15))
    until = until_now()
    case.publish(range(15, 35))
    case.rest("PUT", f"persistent/{case.name}/t/subscription/late")
    commit(case.kafka(case.name).consumer("group"), TopicPartition("t", 0, 35))
    case.back_up()
    assert "earlier than every topic" in case.backups.refusal("restore", "--overwrite", "--until=2020-01-01T00:00:00Z")
    case.restore_copy(until)
    assert case.numbers(case.copy) == list(range(15))
    case.publish([99], case.copy)
    assert case.client.subscribe(f"{case.copy}/t", "late").receive(TIMEOUT_S * 1000).data() == b"99"
    assert case.kafka(case.copy).member("group", "t").poll(TIMEOUT_S).value() == b"99"


def test_a_later_backup_that_lacks_deleted_messages_is_not_chosen(case):
    case.keep_messages()
    case.publish(range(5))
    first, until = case.back_up()["id"], until_now()
    case.rest("DELETE", f"persistent/{case.name}/t")
    case.back_up()
    assert f"--backup {first}" in case.backups.refusal("restore", "--overwrite", until)
    case.restore_copy(until, f"--backup={first}")
    assert case.numbers(case.copy) == list(range(5))


def test_a_pulsar_transaction_is_complete_or_absent(case):
    case.rest("PUT", f"persistent/{case.name}/t/subscription/s")
    transactions = Transactions(case)
    transactions.end(transactions.begin(1, 2))
    transactions.end(transactions.begin(3), aborts=True)
    across, until = transactions.begin(4), until_now()
    transactions.send(across, 5)
    transactions.end(across)
    still_open = transactions.begin(6)
    case.back_up()
    transactions.end(still_open)
    case.restore_copy()
    case.backups.run("restore", f"--as={case.copy}-earlier", until)
    found = [received(case, it) for it in (case.name, case.copy, f"{case.copy}-earlier")]
    assert found == [[1, 2, 4, 5, 6], [1, 2, 4, 5], [1, 2]]


def test_a_kafka_transaction_is_split_only_on_request(case):
    kafka = case.kafka(case.name)
    debits, credits, producer = kafka.topic(name="debits"), kafka.topic(name="credits"), kafka.transactional()
    producer.begin_transaction()
    send(producer, debits, [Record(None, b"debit", (), int(time.time() * 1000))])
    until = until_now()
    send(producer, credits, [Record(None, b"credit", (), int(time.time() * 1000))])
    producer.commit_transaction(TIMEOUT_S)
    case.back_up()
    assert "--split-transactions" in case.backups.refusal("restore", f"--as={case.copy}", until)
    case.restore_copy(until, "--split-transactions")
    assert [record.value for record in case.kafka(case.copy).read(debits)] == [b"debit"]
