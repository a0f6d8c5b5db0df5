"""The HTTP routes of nsqd."""

import pytest

from harness.names import payloads
from harness.waiting import wait_until

from .client import Connections, Http, NsqError, batch


def test_ping_and_info(http: Http, addresses: list[str]) -> None:
    info = http.get("/info")
    assert [f"{info['broadcast_address']}:{info[port]}" for port in ("http_port", "tcp_port")] == addresses[:2]
    assert http.get("/ping") == "OK"


def test_publish(connect: Connections, http: Http, topic: str) -> None:
    assert http.post("/pub", b"later", topic=topic, defer=3_600_000) == "OK"
    http.post("/pub", iter([b"a\n", b"chunked"]), topic=topic)
    http.post("/mpub", b"\n", topic=topic)
    http.post("/mpub", b"b\n\nc\r\nd", topic=topic)
    http.post("/mpub", batch(b"e\n", b"\0"), topic=topic, binary="true")
    assert connect().subscribe(topic).take(6) == [b"a\nchunked", b"b", b"c\r", b"d", b"e\n", b"\0"]


def test_stats_and_emptying_a_channel(connect: Connections, http: Http, topic: str) -> None:
    def counts(*names: str) -> list[int]:
        return [http.channels(topic)["main"][name] for name in ("depth", "in_flight_count", "deferred_count", *names)]

    connect().publish(topic, *payloads(10))
    assert (http.topic(topic)["depth"], http.topic(topic)["message_count"]) == (10, 10)
    consumer = connect().subscribe(topic, ready=2)
    consumer.send(f"REQ {consumer.message().id} 600000")
    wait_until(lambda: counts("requeue_count", "client_count") == [7, 2, 1, 1, 1], "the stats are complete")
    assert "[main" in http.get("/stats", topic=topic) and not http.get("/stats", format="json", channel="missing")["topics"]
    assert [consumer.message().body for _ in range(2)] == payloads(2, 1)
    http.post("/channel/empty", topic=topic, channel="main")
    wait_until(lambda: counts() == [0, 0, 0], "the channel is empty")
    consumer.send("RDY 3")
    connect().publish(topic, b"new")
    assert consumer.take(1) == [b"new"]


def test_create_and_empty_a_topic(connect: Connections, http: Http, topic: str) -> None:
    for _ in range(2):
        http.post("/topic/create", topic=topic)
    http.post("/pub", b"dropped", topic=topic)
    http.post("/topic/empty", topic=topic)
    for channel in ("a", "b", "b"):
        http.post("/channel/create", topic=topic, channel=channel)
    http.post("/pub", b"kept", topic=topic)
    assert [connect().subscribe(topic, channel).take(1) for channel in "ab"] == [[b"kept"]] * 2


@pytest.mark.parametrize("kind", ["topic", "channel"])
def test_pause(connect: Connections, http: Http, topic: str, kind: str) -> None:
    consumer = connect().subscribe(topic)
    http.post(f"/{kind}/pause", topic=topic, channel="main")
    assert (http.topic(topic)["paused"], http.channels(topic)["main"]["paused"]) == (kind == "topic", kind == "channel")
    connect().publish(topic, b"x")
    assert consumer.is_quiet(0.3)
    http.post(f"/{kind}/unpause", topic=topic, channel="main")
    assert consumer.take(1) == [b"x"]


@pytest.mark.parametrize("kind", ["topic", "channel"])
def test_delete_disconnects_consumers_but_not_producers(connect: Connections, http: Http, topic: str, kind: str) -> None:
    producer, consumers = connect(), [connect().subscribe(topic, ready=0) for _ in range(2)]
    producer.publish(topic, b"old")
    http.post(f"/{kind}/delete", topic=topic, channel="main")
    for consumer in consumers:
        assert consumer.until_closed() in ([], [b"E_SUB_FAILED"])
    for action in ("delete", "empty", "pause"):
        with pytest.raises(NsqError, match=f"^404 {kind.upper()}_NOT_FOUND"):
            http.post(f"/{kind}/{action}", topic=topic, channel="main")
    producer.publish(topic, b"new")
    assert connect().subscribe(topic).take(1) == [b"new"]


@pytest.mark.parametrize(
    ("target", "body", "error"),
    [
        ("/other", b"", "404 NOT_FOUND"),
        ("/stats", b"", "405 METHOD_NOT_ALLOWED"),
        ("/pub", b"x", "400 MISSING_ARG_TOPIC"),
        ("/pub?topic=a%2Fb", b"x", "400 INVALID_TOPIC"),
        ("/pub?topic=t", b"", "400 MSG_EMPTY"),
        ("/pub?topic=t&defer=-1", b"x", "400 INVALID_DEFER"),
        ("/pub?topic=t&defer=3600001", b"x", "400 INVALID_DEFER"),
        ("/mpub?topic=t&binary=1", batch(), "413 BAD_BODY"),
        ("/mpub?topic=t&binary=1", batch(b"ab")[:-1], "413 BAD_MESSAGE"),
        ("/channel/create?topic=t", b"", "400 MISSING_ARG_CHANNEL"),
        ("/channel/create?topic=t&channel=%ff", b"", "400 INVALID_ARG_CHANNEL"),
        ("/channel/create?topic=missing&channel=c", b"", "404 TOPIC_NOT_FOUND"),
    ],
)
def test_bad_requests(http: Http, target: str, body: bytes, error: str) -> None:
    with pytest.raises(NsqError, match=f"^{error}:"):
        http.post(target, body)


@pytest.mark.parametrize(("path", "error"), [("/pub", "MSG_TOO_BIG"), ("/mpub", "BODY_TOO_BIG")])
def test_a_body_is_refused_by_its_declared_size(http: Http, path: str, error: str) -> None:
    http.headers["Content-Length"] = str(1 << 40)
    with pytest.raises(NsqError, match=f"^413 {error}:"):
        http.post(path, topic="t")


def test_an_ephemeral_topic_ends_with_its_last_channel(connect: Connections, http: Http, topic: str) -> None:
    kept, ended = f"{topic}-kept#ephemeral", f"{topic}#ephemeral"
    for name, channel in ((kept, "main"), (ended, "main#ephemeral")):
        with connect().subscribe(name, channel) as client:
            client.publish(name, b"x")
    wait_until(lambda: ended not in str(http.get("/stats", format="json")), "the topic is deleted")
    assert list(http.channels(kept)) == ["main"]


def test_depth_counts_the_messages_of_a_batch(connect: Connections, http: Http, topic: str) -> None:
    consumer = connect().subscribe(topic, ready=1)
    for _ in range(3):
        http.post("/mpub", b"x\n" * 700, topic=topic)
    consumer.message()
    wait_until(lambda: http.channels(topic)["main"]["depth"] == 2099, "all other messages wait")
