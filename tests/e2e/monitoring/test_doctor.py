"""The overview, the doctor and the console's cluster pages, on two brokers."""

import urllib.request

from e2e.topics.context import expect
from harness.waiting import wait_until

from .test_operator_tools import explained, partitioned


def causes(context):
    return {finding["cause"] for finding in context.call("GET", "doctor")["findings"]}


def console(context, page):
    with urllib.request.urlopen(f"{context.http}/console/{page}") as response:
        return response.read().decode()


def test_a_silent_bookie_is_not_healthy(context, cluster):
    wait_until(lambda: "healthy" in causes(context), "the cluster is healthy")
    with cluster.suspended("bookie-1"):
        found = causes(context)
    assert found & {"bookie_unreachable", "bookie_down"} and "healthy" not in found, found
    wait_until(lambda: "healthy" in causes(context), "the cluster has recovered")


def test_cluster_state(context, cluster):
    topic = context.topic()
    producer = context.producer(topic)
    producer.send(b"first")
    overview = context.call("GET", "overview")
    expect(sorted((it["leader"], "error" in it) for it in overview["brokers"]), [(False, False), (True, False)], "brokers")
    assert "scrub" in causes(context)
    assert not causes(context) & {"broker_unhealthy", "bookie_down", "broker_unreachable"}
    context.unload(topic)
    producer.send(b"in a second ledger")
    ledger, closed = context.call("GET", f"{topic}/ledgers")["ledgers"]
    expect([(len(it["bookies"]), it["closedAt"] is None) for it in (ledger, closed)], [(3, True), (3, False)], "ledgers")
    for page in ["bookies", f"topic?topic={topic}"]:
        assert all(bookie in console(context, page) for bookie in ledger["bookies"]), page
    assert all(broker["id"] in console(context, "brokers") for broker in overview["brokers"])
    assert "Ledgers repaired" in console(context, "bookies") and "Partition 5" in console(
        context, f"topic?topic={partitioned(context, 'parts')}"
    )
    with cluster.suspended("bookie-1", "bookie-2"):
        producer.send_async(b"second", lambda *_: None)
        explained(context, topic, "storage_stalled", "Producers wait for storage")
        wait_until(lambda: {"bookie_down", "broker_unhealthy"} <= causes(context), "doctor names the bookies")
