"""Writes the Pulsar topics that the fixtures of all releases have, and describes them for `test_data.py`."""

import json

from clients import wire
from harness.rest import call
from harness.waiting import TIMEOUT_S

from . import traffic

NAMESPACE = "shop/orders"
PLAIN, BATCHED, TYPED, PARTITIONED = (f"{NAMESPACE}/{name}" for name in ("plain", "batched", "typed", "partitioned"))
TOPICS = [PLAIN, BATCHED, TYPED, f"{PARTITIONED}-partition-0", f"{PARTITIONED}-partition-1"]
COUNT, BATCH = 12, 4  # messages per topic in each of the two runs; messages per batch
FIELDS = [{"name": "text", "type": "string"}, {"name": "note", "type": ["null", "string"], "default": None}]
SCHEMAS = [{"type": "record", "name": "Order", "fields": FIELDS[:count]} for count in (1, 2)]

# Indexes of the acknowledged messages, for each run. In the batched topic, `holes` has two partly acknowledged batches.
ACKS = {
    "backlog": ([], []),
    "holes": ([0, 1, 2, 3, 5, 6, 8, 9, 10, 11], [13, 15, 20, 21, 22, 23]),
    "done": (range(COUNT), range(COUNT, 2 * COUNT)),
}

# Retention is unlimited and the TTL is decades, so that a fixture does not expire.
POLICIES = {
    f"/admin/v2/namespaces/{NAMESPACE}/retention": {"retentionTimeInMinutes": -1, "retentionSizeInMB": -1},
    f"/admin/v2/namespaces/{NAMESPACE}/messageTTL": 2_000_000_000,
    f"/admin/v2/namespaces/{NAMESPACE}/maxProducersPerTopic": 17,
    f"/admin/v2/namespaces/{NAMESPACE}/backlogQuota": {"limitSize": 1 << 30, "limitTime": -1, "policy": "producer_exception"},
    f"/admin/v2/namespaces/{NAMESPACE}/permissions/clerk": ["produce"],
    f"{traffic.rest_path(PLAIN)}/maxConsumers": 11,
    f"{traffic.rest_path(PLAIN)}/retention": {"retentionTimeInMinutes": -1, "retentionSizeInMB": 4096},
    f"{traffic.rest_path(PARTITIONED)}/maxProducers": 13,
}
PROPERTIES = [f"/admin/v2/namespaces/{NAMESPACE}", traffic.rest_path(PLAIN), f"{traffic.rest_path(PLAIN)}/subscription/holes"]
READ_BACK = [
    "/admin/v2/tenants/shop",
    "/admin/v2/namespaces/shop",
    f"/admin/v2/namespaces/{NAMESPACE}",
    f"/admin/v2/namespaces/{NAMESPACE}/backlogQuotaMap",
    f"/admin/v2/namespaces/{NAMESPACE}/permissions",
    f"/admin/v2/persistent/{NAMESPACE}",
    f"{traffic.rest_path(PARTITIONED)}/partitions",
    f"/admin/v2/schemas/{TYPED}/schemas",
    *(path for path in POLICIES if not path.endswith(("backlogQuota", "clerk"))),
    *(f"{path}/properties" for path in PROPERTIES),
]


def create(http):
    """Creates the tenant, the namespace, the topics, their subscriptions and the policies."""
    call(
        http,
        "PUT",
        "/admin/v2/tenants/shop",
        {"adminRoles": ["owner"], "allowedClusters": call(http, "GET", "/admin/v2/clusters")},
    )
    call(http, "PUT", f"/admin/v2/namespaces/{NAMESPACE}")
    call(http, "PUT", f"{traffic.rest_path(PARTITIONED)}/partitions", 2)
    for topic in (PLAIN, BATCHED, TYPED):
        call(http, "PUT", traffic.rest_path(topic))
    for topic in TOPICS:
        for subscription in ACKS:
            call(http, "PUT", f"{traffic.rest_path(topic)}/subscription/{subscription}")
    for path, value in POLICIES.items():
        call(http, "POST", path, value)
    call(http, "PUT", f"/admin/v2/namespaces/{NAMESPACE}/schemaCompatibilityStrategy", "ALWAYS_COMPATIBLE")
    for path in PROPERTIES:
        call(http, "PUT", f"{path}/properties", {"team": "billing"})


def acknowledge(url, topic, subscription, ids):
    """Acknowledges over a raw connection, because the Python client cannot wait for an acknowledgement's receipt."""
    entries = {}
    for ledger, entry, index in ids:
        unacknowledged = entries.get((ledger, entry), (1 << BATCH) - 1)
        entries[ledger, entry] = unacknowledged & ~(1 << index) if index >= 0 else 0
    positions = [(3, wire.message((1, ledger), (2, entry), (5, bits or None))) for (ledger, entry), bits in entries.items()]
    with traffic.raw(url) as raw:
        assert raw.subscribe(f"persistent://{topic}", subscription).name == "SUCCESS"
        answer = raw.ask(wire.command("ACK", (1, 1), (2, 0), *positions, (8, raw.request())), TIMEOUT_S)
        assert str(answer) == "ACK_RESPONSE", answer


def payloads(topic, count):
    return [json.dumps({"text": f"{topic} {number} " + "é" * number}, ensure_ascii=False) for number in range(count)]


def fill(server, run):
    """Publishes and acknowledges the messages of run 0 or 1. Returns the description of everything stored so far."""
    topics = {}
    with traffic.connect(server.url) as client:
        for topic in TOPICS:
            sent = payloads(topic, (run + 1) * COUNT)
            schema = SCHEMAS[run] if topic == TYPED else None
            traffic.publish(client, topic, sent[-COUNT:], schema, BATCH if topic == BATCHED else None)
            messages = traffic.read(client, topic, sent[-1])
            assert [message["payload"] for message in messages] == sent
            pending = {}
            for subscription, acks in ACKS.items():
                if acks[run]:
                    acknowledge(server.url, topic, subscription, [messages[index]["id"] for index in acks[run]])
                pending[subscription] = [text for index, text in enumerate(sent) if not any(index in done for done in acks)]
            topics[topic] = {"schema": schema, "messages": messages, "pending": pending}
    return {"topics": topics, "rest": {path: call(server.http, "GET", path) for path in READ_BACK}}
