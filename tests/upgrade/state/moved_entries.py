"""An encrypted entry that has moved to a topic of its own, because a consumer could not decode it."""

from clients import wire
from e2e.nsq.client import Nsq
from harness.waiting import TIMEOUT_S, wait_until

from .. import traffic
from ..deployment import Deployment
from .set_aside import ENCRYPTION_KEYS

# The entry moves once 16 MiB follow it.
LATER = ["later " * 30_000] * 100


def write(server: Deployment, name: str) -> None:
    with Nsq(server.addresses["nsq"]) as nsq, traffic.raw(server.url) as raw:
        nsq.subscribe(name)
        assert raw.producer(traffic.full_name(name)).name == "PRODUCER_SUCCESS"
        keys = (ENCRYPTION_KEYS, wire.message((1, "key"), (2, b"value")))
        assert raw.publish(b"secret", 0, extra=[keys]).name == "SEND_RECEIPT"
        traffic.send(server, f"public/default/{name}", *LATER)
        nsq.take(len(LATER))
        stats = f"{traffic.TOPICS}/{name}/stats"
        wait_until(lambda: server.rest("GET", stats)["subscriptions"]["main"]["msgBacklog"] == 0, "the entry has moved")
    server.rest("DELETE", f"{traffic.TOPICS}/{name}?force=true")


def after_upgrade(server: Deployment, name: str, saved: None) -> None:
    with traffic.raw(server.url) as raw:
        assert raw.subscribe(traffic.full_name(f"__unreadable-{name}"), "__unreadable").name == "SUCCESS"
        raw.flow(1)
        assert raw.until("MESSAGE", wait=TIMEOUT_S).rest.endswith(b"secret")


after_restart = after_upgrade
