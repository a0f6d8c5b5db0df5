"""Committed, aborted and open Pulsar transactions. Each sends one message and acknowledges one.

They use raw frames, because the Python client has no transactions.
"""

from typing import Any

from clients import wire
from harness.waiting import wait_until

from .. import traffic
from ..deployment import Deployment

NEW, ADD_PARTITION, ADD_SUBSCRIPTION, END = 50, 52, 54, 56
COMMIT, ABORT = 0, 1
HOUR_MS = 3_600_000
INPUTS = ["committed", "aborted", "commits later", "aborts later", "new", "times out", "untouched"]


def ask(raw, command, *fields):
    answer = raw.ask(wire.command(command, (1, raw.request()), *fields), traffic.TIMEOUT_S)
    assert (answer.kind, answer.get(4)) == (command + 1, None), answer.get(5)
    return answer


def begin(server, name, text, positions):
    """Opens a transaction that moves a message from the input to the output topic. Returns its id."""
    source, target = traffic.full_name(f"{name}-in"), traffic.full_name(f"{name}-out")
    with traffic.raw(server.url) as raw:
        opened = ask(raw, NEW, (2, HOUR_MS))
        least, most = opened.get(2, 0), opened.get(3, 0)
        ask(raw, ADD_PARTITION, (2, least), (3, most), (4, target))
        ask(raw, ADD_SUBSCRIPTION, (2, least), (3, most), (4, wire.message((1, source), (2, "app"))))
        assert raw.producer(target).name == "PRODUCER_SUCCESS"
        assert raw.publish(text.encode(), extra=[(22, least), (23, most)], fields=[(4, least), (5, most)]).name == "SEND_RECEIPT"
        assert raw.subscribe(source, "app").name == "SUCCESS"
        position = wire.message(*enumerate(positions[text], 1))
        acknowledgement = wire.command("ACK", (1, 1), (2, 0), (3, position), (6, least), (7, most), (8, raw.request()))
        assert str(raw.ask(acknowledgement)) == "ACK_RESPONSE"
        assert raw.ask(wire.command("CLOSE_CONSUMER", (1, 1), (2, raw.request()))).name == "SUCCESS"
    return least, most


def end(server, transaction, action):
    with traffic.raw(server.url) as raw:
        ask(raw, END, *enumerate(transaction, 2), (4, action))


def write(server, name):
    for topic in (f"{name}-in", f"{name}-out"):
        traffic.create_topic(server, topic, "app")
    with traffic.raw(server.url) as raw:
        raw.producer(traffic.full_name(f"{name}-in"))
        positions = {text: raw.publish(text.encode(), number).message_id for number, text in enumerate(INPUTS)}
    end(server, begin(server, name, "aborted", positions), ABORT)
    end(server, begin(server, name, "committed", positions), COMMIT)
    undecided = {text: begin(server, name, text, positions) for text in ("aborts later", "commits later", "times out")}
    return {"positions": positions, "open": undecided}


def after_upgrade(server, name, saved):
    assert traffic.pending(server, f"{name}-in", "app", "untouched") == ["aborted", "new", "untouched"]
    end(server, saved["open"]["commits later"], COMMIT)
    end(server, saved["open"]["aborts later"], ABORT)
    assert traffic.pending(server, f"{name}-out", "app", "commits later") == ["committed", "commits later"]
    end(server, begin(server, name, "new", saved["positions"]), COMMIT)


def after_restart(server, name, saved):
    assert traffic.pending(server, f"{name}-out", "app", "new") == ["committed", "commits later", "new"]
    expected = ["aborted", "aborts later", "times out", "untouched"]
    wait_until(lambda: traffic.pending(server, f"{name}-in", "app", "untouched") == expected, "the aborted inputs return")


def after_restore(server: Deployment, name: str, saved: dict[str, Any]) -> None:
    """A restore aborts the open transactions."""
    end(server, begin(server, name, "new", saved["positions"]), COMMIT)
    assert traffic.pending(server, f"{name}-out", "app", "new") == ["committed", "new"]
    assert traffic.pending(server, f"{name}-in", "app", "untouched") == [
        text for text in INPUTS if text not in ("committed", "new")
    ]
