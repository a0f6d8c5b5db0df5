"""RabbitMQ's management API, and one-word virtual hosts."""

from urllib.parse import quote

import pytest
from pika.exceptions import ConnectionClosedByBroker

from harness.names import unique
from harness.rest import request
from harness.server import Server
from harness.waiting import wait_until

from .clients import Amqp, Channel
from .management import Api

CONNECTION_FORCED = 320


def test_a_virtual_host_has_its_own_queues(api: Api, amqp: Amqp, channel: Channel) -> None:
    host = unique("prod")
    body = {"description": "d", "tags": "a,b", "default_queue_type": "quorum"}
    assert [api.status("PUT", f"vhosts/{host}", body) for _ in range(2)] == [201, 204]
    api.await_fields(f"vhosts/{host}", name=host, description="d", tags=["a", "b"], default_queue_type="quorum")
    assert {"/", host} <= {it["name"] for it in api("GET", "vhosts")}
    inside = amqp.channel(virtual_host=host)
    queue = inside.queue()
    assert not channel.exists(queue)
    assert [(it["name"], it["vhost"], it["type"]) for it in api("GET", f"queues/{host}")] == [(queue, host, "quorum")]
    inside.connection.close()
    api("DELETE", f"vhosts/{host}")
    assert [api.status("GET", f"{kind}/{host}") for kind in ("vhosts", "queues")] == [404, 404]


def test_a_queue_shows_its_depth_rates_and_consumers(api: Api, channel: Channel) -> None:
    queue, body = unique("a/b c"), {"durable": True, "arguments": {"x-message-ttl": 600_000}}
    path = f"queues/%2F/{quote(queue, safe='')}"
    assert [api.status("PUT", path, it) for it in (body, body, {"durable": True})] == [201, 204, 400]
    channel.basic_qos(prefetch_count=1)
    tag = channel.consume(queue)
    channel.publish(queue, b"1", b"2", b"3")
    channel.basic_ack(channel.receive(1)[0].tag)
    found = api.await_fields(path, messages=2, messages_ready=1, messages_unacknowledged=1, consumers=1, state="running")
    assert found["arguments"] == {"x-message-ttl": 600_000, "x-queue-type": "classic"}
    assert [(it["consumer_tag"], it["prefetch_count"], it["ack_required"]) for it in found["consumer_details"]] == [
        (tag, 1, True)
    ]

    def flows() -> dict[str, int]:
        return {name: api("GET", path).get("message_stats", {}).get(name) for name in ("publish", "deliver_get", "ack")}

    wait_until(lambda: flows() == {"publish": 3, "deliver_get": 2, "ack": 1}, "the flows are counted")

    def rate() -> object:
        channel.publish(queue, b"x")
        return api("GET", path)["message_stats"]["publish_details"]["rate"]

    wait_until(rate, "a rate shows")
    assert api.status("DELETE", f"{path}?if-unused=true") == 400
    api("DELETE", f"{path}/contents")
    assert channel.depth(queue) == 0
    assert [api.status("DELETE", path) for _ in range(2)] == [204, 404]


def test_a_list_has_filters_pages_and_columns(api: Api, channel: Channel) -> None:
    prefix = unique("list")
    names = [channel.queue(f"{prefix}-{number}") for number in range(3)]
    page = api("GET", f"queues/%2F?page=2&page_size=2&name=^{prefix}&use_regex=true&columns=name")
    assert (page["items"], page["filtered_count"], page["page_count"]) == ([{"name": names[2]}], 3, 2)
    assert api.status("GET", f"queues/%2F?page=9&name={prefix}") == 400


def test_exchanges_bindings_and_messages(api: Api, channel: Channel) -> None:
    exchange, queue = unique("exchange"), channel.queue()
    path, between = f"exchanges/%2F/{exchange}", f"bindings/%2F/e/{exchange}/q/{queue}"
    assert [api.status("PUT", path, {"type": kind}) for kind in ("topic", "topic", "direct")] == [201, 204, 400]
    assert api.status("POST", between, {"routing_key": "a.#"}) == 201
    (binding,) = api("GET", f"{path}/bindings/source")
    ends = {"source": exchange, "destination": queue, "destination_type": "queue", "vhost": "/"}
    assert binding == ends | {"routing_key": "a.#", "arguments": {}, "properties_key": "a.%23"}
    assert [it["source"] for it in api("GET", f"queues/%2F/{queue}/bindings")] == ["", exchange]
    properties = {"headers": {"a": 1, "b": [True, "c"]}, "delivery_mode": 2, "timestamp": 5, "content_type": "t"}
    message = {"properties": properties, "routing_key": "a.b", "payload": "/w==", "payload_encoding": "base64"}
    assert [api("POST", f"{path}/publish", message | {"routing_key": key})["routed"] for key in ("a.b", "b")] == [True, False]
    for mode, is_redelivered in (("ack_requeue_true", False), ("ack_requeue_false", True)):
        taken = api("POST", f"queues/%2F/{queue}/get", {"count": 5, "ackmode": mode, "encoding": "auto"})
        assert taken == [message | {"exchange": exchange, "payload_bytes": 1, "message_count": 0, "redelivered": is_redelivered}]
    channel.await_depth(queue, 0)
    api("DELETE", f"{between}/{quote(binding['properties_key'])}")
    assert api("GET", between) == []
    assert [api.status("DELETE", path) for _ in range(2)] == [204, 404]


def test_a_connection_is_listed_and_closed_from_any_broker(api: Api, amqp: Amqp) -> None:
    label = unique("worker")
    channel = amqp.channel(client_properties={"connection_name": label})
    tag = channel.consume(channel.queue())
    (found,) = wait_until(
        lambda: [it for it in api("GET", "connections") if it.get("user_provided_name") == label], "it is listed"
    )
    assert (found["vhost"], found["user"], found["protocol"]) == ("/", "guest", "AMQP 0-9-1")
    wait_until(lambda: tag in [it["consumer_tag"] for it in api("GET", "consumers/%2F")], "its consumer is listed")
    assert found["name"] in [it["name"] for it in api("GET", "connections/username/guest")]
    assert api("GET", "connections/username/nobody") == []
    api("DELETE", f"connections/{quote(found['name'])}")
    with pytest.raises(ConnectionClosedByBroker, match=str(CONNECTION_FORCED)):
        channel.wait(lambda: False, "the connection is closed")


def test_users_without_permissions_and_detailed_queues_are_listed(api: Api, channel: Channel) -> None:
    idle, allowed, queue = unique("user"), unique("user"), channel.queue()
    for user in (idle, allowed):
        api("PUT", f"users/{user}", {"password": "secret", "tags": ""})
    api("PUT", f"permissions/%2F/{allowed}", {"configure": ".*", "write": ".*", "read": ".*"})
    assert {it["name"] for it in api("GET", "users/without-permissions")} & {idle, allowed} == {idle}
    assert queue in [it["name"] for it in api("GET", "queues/detailed")]


def test_the_overview_and_the_health_checks(api: Api, channel: Channel) -> None:
    channel.publish(channel.queue(), b"x")
    overview = wait_until(lambda: (it := api("GET", "overview"))["queue_totals"].get("messages") and it, "the message is counted")
    assert overview["rabbitmq_version"].startswith("4.2") and overview["object_totals"]["queues"] > 0
    port = api.address.rpartition(":")[2]
    for check in ("alarms", "local-alarms", "virtual-hosts", "is-in-service", "protocol-listener/amqp", f"port-listener/{port}"):
        assert api("GET", f"health/checks/{check}")["status"] == "ok"
    assert api.status("GET", "health/checks/port-listener/1") == 503
    for empty in ("vhost-limits/%2F", "user-limits/guest", "operator-policies/%2F", "users/guest/topic-permissions"):
        assert api("GET", empty) == []
    assert api.status("DELETE", "vhost-limits/%2F/max-connections") == 204
    assert api("GET", "aliveness-test/%2F") == {"status": "ok"}
    assert api.attempt("GET", "queues/%2F/missing") == (404, {"error": "Object Not Found", "reason": "Not Found"})


@pytest.mark.parametrize(
    ("method", "path", "body"),
    [
        ("PUT", "queues/%2F/bad", {"durable": "perhaps"}),
        ("PUT", "queues/%2F/bad", {"durable": True, "arguments": {"x-max-length": "many"}}),
        ("PUT", "exchanges/%2F/bad", {"type": "unknown"}),
        ("PUT", "policies/%2F/bad", {"pattern": "(", "definition": {"max-length": 1}}),
        ("PUT", "policies/%2F/bad", {"pattern": "a", "definition": {"unknown": 1}}),
        ("PUT", "policies/%2F/bad", {"pattern": "a", "definition": {"max-length": -1}}),
        ("POST", "exchanges/%2F/amq.topic/publish", {"payload": "a"}),
    ],
)
def test_bad_input_is_refused(api: Api, method: str, path: str, body: object) -> None:
    assert api.status(method, path, body) == 400


def test_a_queue_without_a_name_is_refused(server: Server) -> None:
    binding = {"source": "amq.topic", "destination_type": "queue", "routing_key": "#"}
    assert Api(server.http, server.address).status("POST", "definitions/%2F", {"bindings": [binding]}) == 400
    for method, action, body in (("GET", "messages", None), ("POST", "purge", None), ("POST", "redrive", "{}")):
        assert request(server.http, method, f"/admin/v2/namespaces/public/default/amqpQueues/{action}?name=", body)[0] == 404


def test_what_nservicebus_checks_at_its_start(api: Api, channel: Channel) -> None:
    assert api("GET", "overview")["disable_stats"] is False
    assert {it["name"]: it["state"] for it in api("GET", "feature-flags")}["stream_queue"] == "enabled"
    queue = channel.queue(x_queue_type="quorum", x_dead_letter_exchange="amq.fanout")
    api.await_fields(f"queues/%2F/{queue}", delivery_limit=20)
    api.policy(f"^{queue}$", {"delivery-limit": -1}, **{"apply-to": "quorum_queues"})
    api.await_fields(f"queues/%2F/{queue}", delivery_limit="unlimited")


@pytest.mark.parametrize("path", ["vhost-limits/%2F/max-queues", "operator-policies/%2F/a", "topic-permissions/%2F/guest"])
def test_a_missing_feature_is_refused_with_a_reason(server: Server, path: str) -> None:
    status, answer = Api(server.http, server.address).attempt("PUT", path, {"value": 1})
    assert status == 400 and "not supported. Use" in answer["reason"]
