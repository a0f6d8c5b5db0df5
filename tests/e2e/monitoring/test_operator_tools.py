"""Explain, browsing and redrive, in situations that the official client builds."""

import subprocess
import urllib.parse
from datetime import timedelta

import pulsar
import pytest

from e2e.topics.context import Context, Record, expect, receive, send
from harness.waiting import wait_until

pytestmark = pytest.mark.slow(1)

RECORDS = [Record(f"k{number % 3}", b"%d" % number) for number in range(30)]


def get(context: Context, path, **query):
    return context.call("GET", f"{path}?{urllib.parse.urlencode(query)}")


def explained(context: Context, topic, cause, *phrases, **query):
    """Waits until the most urgent finding has this cause, and checks its text."""
    seen = []

    def first():
        seen[:] = get(context, f"{topic}/explain", **query)["findings"]
        return seen[0]["cause"] == cause and seen[0]

    try:
        finding = wait_until(first, f"explain names {cause}")
    except AssertionError as error:
        raise AssertionError(f"{error}: {seen}") from None
    assert all(phrase in finding["text"] for phrase in phrases), finding
    assert "geminga consume" not in finding.get("command", ""), "a remedy must not acknowledge messages"
    print(f"{finding['text']}\n    {finding.get('command', '')}")


def with_policy(context: Context, name, value):
    context.set_policy(name, value)
    return context.topic(keep=False)


def test_explain_no_consumer(context):
    topic = context.topic()
    context.publish(topic, RECORDS)
    explained(context, topic, "no_consumer", "Subscription keep", "30 messages")
    expect(context.request("GET", f"{topic}/explain?subscription=other")[0], 404, "an unknown subscription")
    expect(context.call("GET", f"{topic}/subscriptions"), ["keep"], "subscriptions")


def test_explain_consumer_unacked_limit(context):
    topic = with_policy(context, "maxUnackedMessagesPerConsumer", 10)
    consumer = context.subscribe(topic, "billing", shared=True, consumer_name="worker-3")
    context.publish(topic, RECORDS)
    explained(context, topic, "consumer_unacked_limit", "billing is blocked: consumer worker-3", "limit is 10", "The oldest is")
    for _ in RECORDS:
        consumer.acknowledge(receive(consumer))
    explained(context, topic, "caught_up", subscription="billing")


def test_explain_subscription_unacked_limit(context):
    topic = with_policy(context, "maxUnackedMessagesPerSubscription", 10)
    with_two = [context.subscribe(topic, shared=True) for _ in range(2)]
    context.publish(topic, RECORDS)
    explained(context, topic, "subscription_unacked_limit", "limit is 10")
    del with_two


def test_explain_no_permits(context):
    topic = context.topic(keep=False)
    consumer = context.subscribe(topic, receiver_queue_size=5, consumer_name="asleep")
    context.publish(topic, RECORDS)
    explained(context, topic, "no_permits", "consumer asleep")
    consumer.close()


def test_explain_unacknowledged(context):
    topic = context.topic(keep=False)
    consumer = context.subscribe(topic, consumer_name="forgetful")
    context.publish(topic, RECORDS[:2])
    receive(consumer)
    explained(context, topic, "unacknowledged", "2 messages", "forgetful", subscription="sub")


def test_explain_delayed(context, binary):
    topic = context.topic(keep=False)
    consumer = context.subscribe(topic, shared=True)
    context.producer(topic).send(b"later", deliver_after=timedelta(hours=5, minutes=30))
    explained(context, topic, "delayed", "1 delayed entry", "5 hours", subscription="sub")
    consumer.close()
    context.unload(topic)
    command = [binary, "consume", topic, "--subscription", "sub", "--idle-timeout", "500ms", "--http", context.http]
    expect(subprocess.check_output(command), b"", "what the CLI consumes before the delivery time")


def test_explain_dispatch_rate(context):
    rate = {"dispatchThrottlingRateInMsg": 2, "dispatchThrottlingRateInByte": -1, "ratePeriodInSecond": 60}
    topic = with_policy(context, "subscriptionDispatchRate", rate)
    context.call("PUT", f"{topic}/subscription/sub")
    context.publish(topic, RECORDS)
    consumer = context.subscribe(topic)
    explained(context, topic, "dispatch_rate_limit", "2 messages per 60 seconds")
    consumer.close()


def test_explain_publish_rate(context):
    topic = with_policy(context, "publishRate", {"publishThrottlingRateInMsg": 5, "publishThrottlingRateInByte": -1})
    consumer, producer = context.subscribe(topic), context.connect().create_producer(topic, batching_enabled=False)
    for _ in range(200):
        producer.send_async(b"x", lambda *_: None)
    explained(context, topic, "publish_rate_limit", "5 messages per second")
    consumer.close()


def test_explain_backlog_quota(context):
    topic = context.topic()
    context.publish(topic, [Record("", bytes(1000))] * 5)
    context.set_policy("backlogQuota", {"limitSize": 2048, "policy": "producer_exception"})
    explained(context, topic, "backlog_quota", "subscription keep", "2.0 KiB")


def test_explain_filter(context):
    topic = context.topic(keep=False)
    context.call("PUT", f"{topic}/subscription/sub", {"properties": {"geminga.filter": "colour = 'red'"}})
    consumer = context.subscribe(topic)
    context.publish(topic, RECORDS)
    explained(context, topic, "filter_rejects_all", "colour = 'red'")
    consumer.close()


def test_explain_keys_blocked(context):
    topic = context.topic(keep=False)
    keyed = [Record(f"key-{number}", b"x") for number in range(40)]
    first = context.client.subscribe(topic, "sub", pulsar.ConsumerType.KeyShared, consumer_name="first")
    context.publish(topic, keyed)
    for _ in keyed:
        receive(first)
    second = context.client.subscribe(topic, "sub", pulsar.ConsumerType.KeyShared, consumer_name="second")
    context.publish(topic, keyed)
    explained(context, topic, "keys_blocked", "consumer first acknowledges")
    second.close()


def test_explain_what_keeps_data(context):
    topic = context.topic(keep=False)
    context.publish(topic, RECORDS)
    explained(context, topic, "no_subscription", "deleted unread")
    context.set_policy("retention", {"retentionTimeInMinutes": 7 * 24 * 60, "retentionSizeInMB": -1})
    explained(context, topic, "kept_by_retention", "for 7 days")
    consumer = context.client.subscribe(topic, "late")
    explained(context, topic, "at_end", "30 entries", subscription="late")
    consumer.close()
    context.call("POST", f"{topic}/terminate")
    explained(context, topic, "terminated")


def partitioned(context: Context, name):
    topic = f"persistent://{context.namespace}/{name}"
    context.call("PUT", f"{topic}/partitions", 6)
    return topic


def pages(context: Context, path, **query):
    messages, page = [], {"hasMore": True, "next": "earliest"}
    while page["hasMore"]:
        page = get(context, path, limit=4, **query, **{"from": page["next"]})
        messages += page["messages"]
    return messages


def values(messages):
    return [message["value"].encode() for message in messages]


def test_browse_batches_and_chunks(context):
    topic, large = context.topic(), b"0123456789" * 50_000
    batching = context.producer(topic, batching=True, compression_type=pulsar.CompressionType.LZ4)
    send(batching, RECORDS[:15])
    context.unload(topic)
    context.publish(topic, [Record("large", large)], chunking_enabled=True)
    send(batching, RECORDS[15:])
    path, expected = f"{topic}/messages", [value for _, value in RECORDS]
    everything = pages(context, path)
    expect(values(everything), [*expected[:15], large, *expected[15:]], "all pages")
    expect(get(context, path, limit=17, **{"from": "latest"})["messages"], everything[-17:], "the newest")
    expect(get(context, path, limit=1, **{"from": everything[7]["id"]})["messages"], everything[7:8], "by id")
    expect(values(pages(context, path, key="k1")), expected[1::3], "by key")
    expect(pages(context, path, since=everything[-1]["publishTime"] + 60_000), [], "by time")
    [cut] = pages(context, path, filter="__key__ = 'large'", maxValueBytes=3)
    expect((cut["value"], cut["truncated"], cut["size"]), ("012", True, len(large)), "a cut value")
    end = get(context, path, limit=0, **{"from": "latest"})["next"]
    context.publish(topic, [Record("", b"\xff")])
    [new] = get(context, path, **{"from": end})["messages"]
    expect((new["value"], new["encoding"]), ("/w==", "base64"), "a message after the end")
    for query in ["limit=1001", "from=x", "filter=a%3D", "from=1:1:3"]:
        expect(context.request("GET", f"{path}?{query}")[0], 400, query)
    expect(list(context.call("GET", f"{topic}/stats")["subscriptions"]), ["keep"], "subscriptions")


def test_browse_list_and_explain_partitions(context):
    topic, plain = partitioned(context, "orders"), context.topic()
    context.call("PUT", f"{topic}/subscription/keep")
    context.publish(topic, [Record(f"key-{number}", value) for number, (_, value) in enumerate(RECORDS)])
    expect(sorted(values(pages(context, f"{topic}/messages")), key=int), [value for _, value in RECORDS], "all partitions")
    expect(len(get(context, f"{topic}/messages", limit=9, **{"from": "latest"})["messages"]), 9, "the newest")
    explained(context, topic, "no_consumer", "partition", "5 others")
    listed = get(context, f"namespaces/{context.namespace}/topicList")
    expect([(it["name"], it["partitions"]) for it in listed["topics"]], [(topic, 6), (plain, 0)], "the list")
    expect([listed["topics"][0]["activity"][name] for name in ["backlog", "subscriptions"]], [30, 1], "activity")
    context.unload(plain)
    found = get(context, f"namespaces/{context.namespace}/topicList", search="topic-")
    expect((found["total"], found["topics"][0]["activity"]["topics"]), (1, 0), "an unloaded topic")
    expect(len(context.call("GET", f"{plain}/ledgers")["ledgers"]), 0, "ledgers of an empty topic")


def redrive(context: Context, dead_letters, **request):
    redriven, skipped, answer = 0, {}, {"next": None}
    while True:
        answer = context.call("POST", f"{dead_letters}/subscription/redrive/redrive", {**request, "from": answer["next"]})
        redriven, skipped = redriven + sum(answer["redriven"].values()), skipped | answer["skipped"]
        if not answer["next"]:
            return redriven, skipped


def test_redrive_what_a_client_has_given_up(context):
    topic, schema = context.topic(keep=False), pulsar.schema.StringSchema()
    policy = pulsar.ConsumerDeadLetterPolicy(1, initial_subscription_name="inspect")
    consumer = context.subscribe(
        topic, shared=True, dead_letter_policy=policy, negative_ack_redelivery_delay_ms=100, schema=schema
    )
    context.producer(topic, schema=schema).send("poison", partition_key="k", properties={"a": "1"})
    for _ in range(2):
        consumer.negative_acknowledge(receive(consumer))
    dead_letters = f"{topic}-sub-DLQ"
    path = f"{dead_letters}/subscription/redrive/deadLetters"
    wait_until(lambda: context.request("GET", path)[0] == 200 and pages(context, path), "the message is a dead letter")
    expect(redrive(context, dead_letters, dryRun=True), (1, {}), "the dry run")
    assert "redrive" not in context.call("GET", f"{dead_letters}/subscriptions")
    expect(redrive(context, dead_letters), (1, {}), "the redrive")
    copy = receive(consumer)
    expect((copy.value(), copy.partition_key(), sorted(copy.properties())), ("poison", "k", ["REDRIVEN_FROM", "a"]), "the copy")
    expect((redrive(context, dead_letters), pages(context, path)), ((0, {}), []), "a second redrive")


def test_redrive_parts_of_batches_in_partitions(context):
    topic, dead_letters = context.topic(), partitioned(context, "failed")
    context.call("PUT", f"{dead_letters}/subscription/inspect")
    producer = context.producer(dead_letters, batching=True)
    for number in range(60):
        properties = {"REAL_TOPIC": topic, "n": str(number)}
        producer.send_async(b"%d" % number, lambda *_: None, properties, partition_key=f"key-{number % 12}")
    for real in ["persistent://other/tenant/t", f"{topic}-missing", "::"]:
        producer.send_async(b"stays", lambda *_: None, {"REAL_TOPIC": real})
    producer.flush()
    path = f"{dead_letters}/subscription/redrive/deadLetters"
    expect(redrive(context, dead_letters, filter="n < 20", limit=3), (20, {}), "with a filter")
    context.unload(dead_letters)
    left = pages(context, path, filter="n >= 0")
    expect(sorted(map(int, values(left))), list(range(20, 60)), "what is left")
    expect(redrive(context, dead_letters, id=left[1]["id"]), (1, {}), "by id")
    expect(redrive(context, dead_letters, id=left[1]["id"]), (0, {}), "by id again")
    redriven, skipped = redrive(context, dead_letters)
    expect((redriven, len(skipped), values(pages(context, path))), (39, 3, [b"stays"] * 3), "the rest")
    consumer = context.subscribe(topic, "keep")
    expect(sorted(int(receive(consumer).data()) for _ in range(60)), list(range(60)), "the copies")
    expect(redrive(context, dead_letters, to=topic), (3, {}), "with a destination")


def test_redrive_ends_and_leaves_other_topics_alone(context):
    topic, dead_letters = context.topic(), partitioned(context, "failed")
    context.call("PUT", f"{dead_letters}/subscription/inspect")
    context.publish(dead_letters, RECORDS)
    path = f"{dead_letters}/subscription/redrive/redrive"
    volatile = topic.replace("persistent", "non-persistent")
    context.call("PUT", volatile)
    for request in [{}, {"to": volatile}]:
        redriven, skipped = redrive(context, dead_letters, **request)
        expect((redriven, len(skipped)), (0, 1), "a redrive without a usable destination")
    expect(context.call("GET", f"{dead_letters}/subscriptions"), ["inspect"], "subscriptions")
    answer = context.call("POST", path, {"to": topic, "limit": 4})
    context.publish(dead_letters, RECORDS)
    while answer["next"]:
        answer = context.call("POST", path, {"to": topic, "limit": 4, "from": answer["next"]})
    expect(len(context.read(topic)), len(RECORDS), "copies, without those that arrived during the redrive")


def test_redrive_marks_its_subscription(context):
    topic, dead_letters = context.topic(), context.topic()
    context.call("PUT", f"{dead_letters}/subscription/keep/properties", {"team": "a"})
    context.publish(dead_letters, RECORDS)
    for name, others in [("new", {}), ("keep", {"team": "a"})]:
        path = f"{dead_letters}/subscription/{name}"
        context.call("POST", f"{path}/redrive", {"to": topic})
        expect(context.call("GET", f"{path}/properties"), others | {"geminga.redrive": "true"}, "properties")
    for batch in ([3, 3], [0, 2**31]):
        expect(context.request("POST", f"{path}/redriven", [{"ledgerId": 1, "entryId": 0, "batch": batch}])[0], 400, "a bad id")
