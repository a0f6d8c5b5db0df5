"""Geo-replication with the peer: clusters, replicators' cursors and sequences, a replicated subscription, and a backlog."""

from contextlib import closing

from harness.waiting import wait_until

from .. import traffic
from ..deployment import OWN_HTTP, OWN_PULSAR, PEER_HTTP, PEER_NAME, PEER_PULSAR, Deployment, Endpoints

OLD = ["east 0", "east 1", "west 0", "west 1", "backlog 0", "backlog 1"]
ALL = [*OLD, "west 2", "east 2"]


def exchange(source: Endpoints, target: Endpoints, name: str, *payloads: str) -> list[str]:
    """Publishes in one cluster, and returns all messages of the other."""
    traffic.send(source, f"{name}/main/orders", *payloads)
    return traffic.payloads(target, f"{name}/main/orders", payloads[-1])


def consume(server: Deployment, name: str, expected: list[str]) -> None:
    with traffic.connect(server.url) as client:
        with closing(client.subscribe(f"{name}/main/orders", "app", replicate_subscription_state_enabled=True)) as consumer:
            messages = traffic.receive_through(consumer.receive, expected[-1])
            assert traffic.texts(messages) == expected
            consumer.acknowledge_cumulative(messages[-1])


def await_position(server: Deployment, name: str, pending: list[str]) -> None:
    topic = f"{name}/main/orders"
    wait_until(lambda: "app" in server.peer.rest("GET", f"persistent/{topic}/subscriptions"), "the peer has the subscription")
    wait_until(lambda: traffic.pending(server.peer, topic, "app", pending[-1]) == pending, "the peer's subscription follows")


def write(server: Deployment, name: str) -> None:
    own_name, peer = traffic.cluster_name(server), server.peer
    server.rest(
        "PUT", f"clusters/{PEER_NAME}", {"brokerServiceUrl": f"pulsar://{PEER_PULSAR}", "serviceUrl": f"http://{PEER_HTTP}"}
    )
    peer.rest("PUT", f"clusters/{own_name}", {"brokerServiceUrl": f"pulsar://{OWN_PULSAR}", "serviceUrl": f"http://{OWN_HTTP}"})
    for site in (server, peer):
        namespace = traffic.create_namespace(site, name, deduplicationEnabled=True, retention_policies=traffic.FOREVER)
        site.rest("PUT", f"persistent/{namespace}/orders")
    for site in (server, peer):
        site.rest("POST", f"namespaces/{namespace}/replication", [own_name, PEER_NAME])
    server.rest("PUT", f"persistent/{namespace}/orders/subscription/app?replicated=true")
    assert exchange(server, peer, name, *OLD[:2]) == OLD[:2]
    assert exchange(peer, server, name, *OLD[2:4]) == OLD[:4]
    consume(server, name, OLD[:3])
    await_position(server, name, OLD[3:4])


def before_kill(server: Deployment, name: str, saved: None) -> None:
    assert server.peer_server
    server.peer_server.kill()
    traffic.send(server, f"{name}/main/orders", *OLD[4:])
    assert server.rest("GET", f"persistent/{name}/main/orders/stats")["replication"][PEER_NAME]["replicationBacklog"] >= 2


def after_upgrade(server: Deployment, name: str, saved: None) -> None:
    topic = f"{name}/main/orders"
    assert traffic.payloads(server.peer, topic, OLD[-1]) == OLD, "the backlog must arrive without a client on its own cluster"
    assert server.rest("GET", f"persistent/{topic}/stats")["subscriptions"]["app"]["replicated"]
    # The peer must drop the copies that it already has.
    server.rest("POST", f"persistent/{topic}/subscription/pulsar.repl.{PEER_NAME}/resetcursor/1")
    assert exchange(server.peer, server, name, "west 2") == ALL[:-1]
    assert exchange(server, server.peer, name, "east 2") == ALL
    consume(server, name, ALL[3:-1])
    await_position(server, name, ALL[-1:])


def after_restart(server: Deployment, name: str, saved: None) -> None:
    assert exchange(server, server.peer, name, "last") == [*ALL, "last"]
    consume(server, name, ALL[-1:])
    await_position(server, name, ["last"])
