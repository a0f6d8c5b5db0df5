"""The start of a log, which hides an expired message in an offloaded ledger. The bucket has a copy of the start."""

import pulsar

from harness.waiting import wait_until

from .. import traffic
from ..deployment import Deployment


def write(server: Deployment, name: str) -> None:
    traffic.create_topic(server, name)
    server.rest("POST", f"{traffic.TOPICS}/{name}/retention", {"retentionTimeInMinutes": 1, "retentionSizeInMB": -1})
    traffic.send(server, f"public/default/{name}", "expired")


def before_kill(server: Deployment, name: str, saved: None) -> None:
    topic = f"public/default/{name}"
    with traffic.connect(server.url) as client:

        def is_empty() -> bool:
            reader = client.create_reader(name, pulsar.MessageId.earliest)
            has_message = reader.has_message_available()
            reader.close()
            return not has_message

        wait_until(is_empty, "the message has expired", 120)
    traffic.send(server, topic, "kept")
    server.rest("POST", f"{traffic.TOPICS}/{name}/retention", traffic.FOREVER)
    server.rest("PUT", f"{traffic.TOPICS}/{name}/unload")
    traffic.send(server, topic, "on bookies")
    traffic.offload(server.http, topic)
    traffic.await_status(server, f"{traffic.TOPICS}/{name}/offload")
    assert server.rest("GET", f"{traffic.TOPICS}/{name}/internalStats")["ledgers"][0]["entries"] == 2


def after_upgrade(server: Deployment, name: str, saved: None) -> None:
    traffic.send(server, f"public/default/{name}", "new")
    after_restart(server, name, saved)


def after_restart(server: Deployment, name: str, saved: None) -> None:
    assert traffic.payloads(server, f"public/default/{name}", "new") == ["kept", "on bookies", "new"]


def after_rebuild(server: Deployment, name: str, saved: None) -> None:
    assert traffic.payloads(server, f"public/default/{name}", "kept") == ["kept"]
