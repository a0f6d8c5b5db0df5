"""Which consumers and producers are admitted. Frames stand for the clients that Python cannot play."""

import pytest

from clients import wire
from harness.names import TOPICS, unique
from harness.waiting import wait_until

SCHEMA, METADATA, SHARED = 12, 10, 1
STRING, AUTO_CONSUME = ([(SCHEMA, wire.message((1, ""), (3, b""), (4, kind)))] for kind in (1, 21))


def connect(server, version="probe"):
    raw = wire.Raw("127.0.0.1", int(server.url.rsplit(":", 1)[1]), handshake=False)
    assert raw.ask(wire.command("CONNECT", (1, version), (4, 21))).name == "CONNECTED"
    return raw


@pytest.mark.parametrize("domain", ["persistent", "non-persistent"])
def test_only_a_consumer_of_bytes_keeps_a_new_topic_from_getting_a_schema(server, domain):
    for first, error in (AUTO_CONSUME, None), ([], "IncompatibleSchema"):
        with connect(server) as raw:
            topic = f"{domain}://public/default/{unique('typed')}"
            assert raw.subscribe(topic, extra=first).name == "SUCCESS"
            assert raw.subscribe(topic, "typed", ident=2, extra=STRING).error == error


def test_a_topic_gets_a_schema_once_its_messages_are_deleted(server):
    topic = unique("emptied")
    with connect(server) as raw:
        raw.producer(topic)
        raw.publish()
        raw.ask(wire.command("CLOSE_PRODUCER", (1, 1), (2, raw.request())))
        assert raw.subscribe(topic, extra=STRING).error == "IncompatibleSchema"
        server.rest("DELETE", f"{TOPICS}/{topic}/truncate")
        wait_until(lambda: raw.subscribe(topic, extra=STRING).name == "SUCCESS", "the consumer is admitted", timeout=20)


def test_a_selector_has_its_own_size_limit(server):
    def subscribe(key, size):
        with connect(server) as raw:
            pair = wire.message((1, key), (2, "n = 1".ljust(size)))
            return raw.subscribe(unique("selector"), kind=SHARED, extra=[(METADATA, pair)])

    assert subscribe("jms.selector", 8192).name == "SUCCESS"
    assert "GM-2024" in subscribe("jms.selector", 8193).text(3)
    assert "the limit is 1024" in subscribe("other", 1024).text(3)


@pytest.mark.parametrize(
    ("version", "refusal", "then"),
    [
        ("Pulsar Go v0.12.1", ["ERROR(ProducerBlockedQuotaExceededError)"], "ERROR"),
        ("Pulsar-Go-v0.18.0", ["CLOSE_PRODUCER", "ERROR(ProducerBlockedQuotaExceededException)"], "PRODUCER_SUCCESS"),
        ("Pulsar-Go-version-unknown", ["CLOSE_PRODUCER", "ERROR(ProducerBlockedQuotaExceededException)"], "PRODUCER_SUCCESS"),
        ("Pulsar-Go-v0.19.0", ["ERROR(ProducerBlockedQuotaExceededException)"], "PRODUCER_SUCCESS"),
    ],
)
def test_a_go_producer_is_made_to_reconnect_after_a_send_in_an_ended_transaction(server, version, refusal, then):
    topic = unique("ended")
    with connect(server, version) as raw:
        raw.producer(topic)
        assert raw.publish(fields=[(4, 7), (5, 0)]).name == "CLOSE_PRODUCER"
        assert [str(raw.producer(topic)), *(str(raw.answer()) for _ in refusal[1:])] == refusal
        assert raw.producer(topic).name == then


def test_a_repeated_producer_is_confirmed_after_its_receipts(server):
    topic = unique("repeated")
    with connect(server) as raw:
        raw.producer(topic)
        raw.write(wire.send(1, 0, wire.metadata(), b"x") + wire.command("PRODUCER", (1, topic), (2, 1), (3, raw.request())))
        assert [raw.answer(30).name, raw.answer(30).name] == ["SEND_RECEIPT", "PRODUCER_SUCCESS"]
