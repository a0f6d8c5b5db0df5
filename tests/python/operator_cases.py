"""The cases of operator_tools.py: explain, browsing and redrive, in situations that the official client builds."""

import subprocess
import sys
import urllib.parse
from datetime import timedelta

import pulsar
from topic_context import Context, Record, case, expect, receive, send, wait_until

RECORDS = [Record(f"k{number % 3}", b"%d" % number) for number in range(30)]


def get(c: Context, path, **query):
    return c.call("GET", f"{path}?{urllib.parse.urlencode(query)}")


def explained(c: Context, topic, cause, *phrases, **query):
    """Waits until the most urgent finding has this cause, and checks its text."""
    seen = []

    def first():
        seen[:] = get(c, f"{topic}/explain", **query)["findings"]
        return seen[0]["cause"] == cause and seen[0]

    try:
        finding = wait_until(first, f"explain names {cause}")
    except AssertionError as error:
        raise AssertionError(f"{error}: {seen}") from None
    assert all(phrase in finding["text"] for phrase in phrases), finding
    assert "geminga consume" not in finding.get("command", ""), "a remedy must not acknowledge messages"
    print(f"{finding['text']}\n    {finding.get('command', '')}")


def with_policy(c: Context, name, value):
    c.set_policy(name, value)
    return c.topic(keep=False)


@case()
def explain_no_consumer(c):
    topic = c.topic()
    c.publish(topic, RECORDS)
    explained(c, topic, "no_consumer", "Subscription keep", "30 entries")
    expect(c.request("GET", f"{topic}/explain?subscription=other")[0], 404, "an unknown subscription")
    expect(c.call("GET", f"{topic}/subscriptions"), ["keep"], "subscriptions")


@case()
def explain_consumer_unacked_limit(c):
    topic = with_policy(c, "maxUnackedMessagesPerConsumer", 10)
    consumer = c.subscribe(topic, "billing", shared=True, consumer_name="worker-3")
    c.publish(topic, RECORDS)
    explained(c, topic, "consumer_unacked_limit", "billing is blocked: consumer worker-3", "limit is 10", "The oldest is")
    for _ in RECORDS:
        consumer.acknowledge(receive(consumer))
    explained(c, topic, "caught_up", subscription="billing")


@case()
def explain_subscription_unacked_limit(c):
    topic = with_policy(c, "maxUnackedMessagesPerSubscription", 10)
    with_two = [c.subscribe(topic, shared=True) for _ in range(2)]
    c.publish(topic, RECORDS)
    explained(c, topic, "subscription_unacked_limit", "limit is 10")
    del with_two


@case()
def explain_no_permits(c):
    topic = c.topic(keep=False)
    consumer = c.subscribe(topic, receiver_queue_size=5, consumer_name="asleep")
    c.publish(topic, RECORDS)
    explained(c, topic, "no_permits", "consumer asleep")
    consumer.close()


@case()
def explain_unacknowledged(c):
    topic = c.topic(keep=False)
    consumer = c.subscribe(topic, consumer_name="forgetful")
    c.publish(topic, RECORDS[:2])
    receive(consumer)
    explained(c, topic, "unacknowledged", "2 entries", "forgetful", subscription="sub")


@case()
def explain_delayed(c):
    topic = c.topic(keep=False)
    consumer = c.subscribe(topic, shared=True)
    c.producer(topic).send(b"later", deliver_after=timedelta(hours=5, minutes=30))
    explained(c, topic, "delayed", "1 delayed entry", "5 hours", subscription="sub")
    consumer.close()
    c.unload(topic)
    command = [sys.argv[1], "consume", topic, "--subscription", "sub", "--idle-timeout", "500ms", "--http", c.http]
    expect(subprocess.check_output(command), b"", "what the CLI consumes before the delivery time")


@case()
def explain_dispatch_rate(c):
    rate = {"dispatchThrottlingRateInMsg": 2, "dispatchThrottlingRateInByte": -1, "ratePeriodInSecond": 60}
    topic = with_policy(c, "subscriptionDispatchRate", rate)
    c.call("PUT", f"{topic}/subscription/sub")
    c.publish(topic, RECORDS)
    consumer = c.subscribe(topic)
    explained(c, topic, "dispatch_rate_limit", "2 messages per 60 seconds")
    consumer.close()


@case()
def explain_publish_rate(c):
    topic = with_policy(c, "publishRate", {"publishThrottlingRateInMsg": 5, "publishThrottlingRateInByte": -1})
    consumer, producer = c.subscribe(topic), c.connect().create_producer(topic, batching_enabled=False)
    for _ in range(200):
        producer.send_async(b"x", lambda *_: None)
    explained(c, topic, "publish_rate_limit", "5 messages per second")
    consumer.close()


@case()
def explain_backlog_quota(c):
    topic = c.topic()
    c.publish(topic, [Record("", bytes(1000))] * 5)
    c.set_policy("backlogQuota", {"limitSize": 2048, "policy": "producer_exception"})
    explained(c, topic, "backlog_quota", "subscription keep", "2.0 KiB")


@case()
def explain_filter(c):
    topic = c.topic(keep=False)
    c.call("PUT", f"{topic}/subscription/sub", {"properties": {"geminga.filter": "colour = 'red'"}})
    consumer = c.subscribe(topic)
    c.publish(topic, RECORDS)
    explained(c, topic, "filter_rejects_all", "colour = 'red'")
    consumer.close()


@case()
def explain_keys_blocked(c):
    topic = c.topic(keep=False)
    keyed = [Record(f"key-{number}", b"x") for number in range(40)]
    first = c.client.subscribe(topic, "sub", pulsar.ConsumerType.KeyShared, consumer_name="first")
    c.publish(topic, keyed)
    for _ in keyed:
        receive(first)
    second = c.client.subscribe(topic, "sub", pulsar.ConsumerType.KeyShared, consumer_name="second")
    c.publish(topic, keyed)
    explained(c, topic, "keys_blocked", "consumer first acknowledges")
    second.close()


@case()
def explain_what_keeps_data(c):
    topic = c.topic(keep=False)
    c.publish(topic, RECORDS)
    explained(c, topic, "no_subscription", "deleted unread")
    c.set_policy("retention", {"retentionTimeInMinutes": 7 * 24 * 60, "retentionSizeInMB": -1})
    explained(c, topic, "kept_by_retention", "for 7 days")
    consumer = c.client.subscribe(topic, "late")
    explained(c, topic, "at_end", "30 entries", subscription="late")
    consumer.close()
    c.call("POST", f"{topic}/terminate")
    explained(c, topic, "terminated")


def partitioned(c: Context, name):
    topic = f"persistent://{c.namespace}/{name}"
    c.call("PUT", f"{topic}/partitions", 6)
    return topic


def pages(c: Context, path, **query):
    messages, page = [], {"hasMore": True, "next": "earliest"}
    while page["hasMore"]:
        page = get(c, path, limit=4, **query, **{"from": page["next"]})
        messages += page["messages"]
    return messages


def values(messages):
    return [message["value"].encode() for message in messages]


@case()
def browse_batches_and_chunks(c):
    topic, large = c.topic(), b"0123456789" * 50_000
    batching = c.producer(topic, batching=True, compression_type=pulsar.CompressionType.LZ4)
    send(batching, RECORDS[:15])
    c.unload(topic)
    c.publish(topic, [Record("large", large)], chunking_enabled=True)
    send(batching, RECORDS[15:])
    path, expected = f"{topic}/messages", [value for _, value in RECORDS]
    everything = pages(c, path)
    expect(values(everything), [*expected[:15], large, *expected[15:]], "all pages")
    expect(get(c, path, limit=17, **{"from": "latest"})["messages"], everything[-17:], "the newest")
    expect(get(c, path, limit=1, **{"from": everything[7]["id"]})["messages"], everything[7:8], "by id")
    expect(values(pages(c, path, key="k1")), expected[1::3], "by key")
    expect(pages(c, path, since=everything[-1]["publishTime"] + 60_000), [], "by time")
    [cut] = pages(c, path, filter="__key__ = 'large'", maxValueBytes=3)
    expect((cut["value"], cut["truncated"], cut["size"]), ("012", True, len(large)), "a cut value")
    end = get(c, path, limit=0, **{"from": "latest"})["next"]
    c.publish(topic, [Record("", b"\xff")])
    [new] = get(c, path, **{"from": end})["messages"]
    expect((new["value"], new["encoding"]), ("/w==", "base64"), "a message after the end")
    for query in ["limit=1001", "from=x", "filter=a%3D", "from=1:1:3"]:
        expect(c.request("GET", f"{path}?{query}")[0], 400, query)
    expect(list(c.call("GET", f"{topic}/stats")["subscriptions"]), ["keep"], "subscriptions")


@case()
def browse_list_and_explain_partitions(c):
    topic, plain = partitioned(c, "orders"), c.topic()
    c.call("PUT", f"{topic}/subscription/keep")
    c.publish(topic, [Record(f"key-{number}", value) for number, (_, value) in enumerate(RECORDS)])
    expect(sorted(values(pages(c, f"{topic}/messages")), key=int), [value for _, value in RECORDS], "all partitions")
    expect(len(get(c, f"{topic}/messages", limit=9, **{"from": "latest"})["messages"]), 9, "the newest")
    explained(c, topic, "no_consumer", "partition", "5 others")
    listed = get(c, f"namespaces/{c.namespace}/topicList")
    expect([(it["name"], it["partitions"]) for it in listed["topics"]], [(topic, 6), (plain, 0)], "the list")
    expect([listed["topics"][0]["activity"][name] for name in ["backlog", "subscriptions"]], [30, 1], "activity")
    c.unload(plain)
    found = get(c, f"namespaces/{c.namespace}/topicList", search="topic-")
    expect((found["total"], found["topics"][0]["activity"]), (1, None), "an unloaded topic")
    expect(len(c.call("GET", f"{plain}/ledgers")["ledgers"]), 0, "ledgers of an empty topic")


def redrive(c: Context, dead_letters, **request):
    redriven, skipped, answer = 0, {}, {"next": None}
    while True:
        answer = c.call("POST", f"{dead_letters}/subscription/redrive/redrive", {**request, "from": answer["next"]})
        redriven, skipped = redriven + sum(answer["redriven"].values()), skipped | answer["skipped"]
        if not answer["next"]:
            return redriven, skipped


@case()
def redrive_what_a_client_has_given_up(c):
    topic, schema = c.topic(keep=False), pulsar.schema.StringSchema()
    policy = pulsar.ConsumerDeadLetterPolicy(1, initial_subscription_name="inspect")
    consumer = c.subscribe(topic, shared=True, dead_letter_policy=policy, negative_ack_redelivery_delay_ms=100, schema=schema)
    c.producer(topic, schema=schema).send("poison", partition_key="k", properties={"a": "1"})
    for _ in range(2):
        consumer.negative_acknowledge(receive(consumer))
    dead_letters = f"{topic}-sub-DLQ"
    path = f"{dead_letters}/subscription/redrive/deadLetters"
    wait_until(lambda: c.request("GET", path)[0] == 200 and pages(c, path), "the message is a dead letter")
    expect(redrive(c, dead_letters, dryRun=True), (1, {}), "the dry run")
    assert "redrive" not in c.call("GET", f"{dead_letters}/subscriptions")
    expect(redrive(c, dead_letters), (1, {}), "the redrive")
    copy = receive(consumer)
    expect((copy.value(), copy.partition_key(), sorted(copy.properties())), ("poison", "k", ["REDRIVEN_FROM", "a"]), "the copy")
    expect((redrive(c, dead_letters), pages(c, path)), ((0, {}), []), "a second redrive")


@case()
def redrive_parts_of_batches_in_partitions(c):
    topic, dead_letters = c.topic(), partitioned(c, "failed")
    c.call("PUT", f"{dead_letters}/subscription/inspect")
    producer = c.producer(dead_letters, batching=True)
    for number in range(60):
        properties = {"REAL_TOPIC": topic, "n": str(number)}
        producer.send_async(b"%d" % number, lambda *_: None, properties, partition_key=f"key-{number % 12}")
    for real in ["persistent://other/tenant/t", f"{topic}-missing", "::"]:
        producer.send_async(b"stays", lambda *_: None, {"REAL_TOPIC": real})
    producer.flush()
    path = f"{dead_letters}/subscription/redrive/deadLetters"
    expect(redrive(c, dead_letters, filter="n < 20", limit=3), (20, {}), "with a filter")
    c.unload(dead_letters)
    left = pages(c, path, filter="n >= 0")
    expect(sorted(map(int, values(left))), list(range(20, 60)), "what is left")
    expect(redrive(c, dead_letters, id=left[1]["id"]), (1, {}), "by id")
    expect(redrive(c, dead_letters, id=left[1]["id"]), (0, {}), "by id again")
    redriven, skipped = redrive(c, dead_letters)
    expect((redriven, len(skipped), values(pages(c, path))), (39, 3, [b"stays"] * 3), "the rest")
    expect(sorted(int(value) for _, value in c.read(topic)), list(range(60)), "the copies")
    expect(redrive(c, dead_letters, to=topic), (3, {}), "with a destination")


@case()
def redrive_ends_and_leaves_other_topics_alone(c):
    topic, dead_letters = c.topic(), partitioned(c, "failed")
    c.call("PUT", f"{dead_letters}/subscription/inspect")
    c.publish(dead_letters, RECORDS)
    path = f"{dead_letters}/subscription/redrive/redrive"
    volatile = topic.replace("persistent", "non-persistent")
    c.call("PUT", volatile)
    for request in [{}, {"to": volatile}]:
        redriven, skipped = redrive(c, dead_letters, **request)
        expect((redriven, len(skipped)), (0, 1), "a redrive without a usable destination")
    expect(c.call("GET", f"{dead_letters}/subscriptions"), ["inspect"], "subscriptions")
    answer = c.call("POST", path, {"to": topic, "limit": 4})
    c.publish(dead_letters, RECORDS)
    while answer["next"]:
        answer = c.call("POST", path, {"to": topic, "limit": 4, "from": answer["next"]})
    expect(len(c.read(topic)), len(RECORDS), "copies, without those that arrived during the redrive")
