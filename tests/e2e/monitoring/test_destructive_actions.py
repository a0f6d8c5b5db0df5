"""A refused action changes nothing, an accepted one counts what it drops, and a form runs once."""

import re
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from urllib.parse import quote

import pytest
from confluent_kafka import TopicPartition

from e2e.amqp.clients import Amqp
from e2e.kafka.clients import Record, commit, numbered, receive
from harness.cluster import BROKERS
from harness.names import unique
from harness.presets import standalone, two_brokers
from harness.rest import call, request
from harness.tools import REPOSITORY
from harness.waiting import TIMEOUT_S, wait_until

from .operator import Operator, hidden_fields

pytestmark = pytest.mark.slow(1)
FOREVER = {"retentionTimeInMinutes": -1, "retentionSizeInMB": -1}


@pytest.fixture(scope="module")
def service(request, binary, topology, tmp_path_factory):
    root = tmp_path_factory.mktemp(topology)
    if topology == "standalone":
        with standalone(binary, root, "kafka amqp") as server:
            yield [server.http], server.url, server.address_of("kafka"), server.address_of("amqp")
    else:
        request.getfixturevalue("etcd")
        with two_brokers(binary, root, "amqp", lease_ms=60_000) as cluster:
            yield list(map(cluster.http_url, BROKERS)), cluster.url, cluster.bootstrap, cluster.addresses[0]


@pytest.fixture
def operator(binary, service):
    with Operator(binary, *service[:3]) as created:
        yield created


def test_a_client_of_one_partition_refuses_the_deletion_of_all(operator):
    topic = operator.topic(partitions=3)
    with closing(operator.client.subscribe(f"{topic}-partition-2", "s")):
        assert operator.status("DELETE", f"persistent/{topic}/partitions") == 412
        assert operator.backlog(topic) == 9
        assert operator.status("DELETE", f"persistent/{topic}/subscription/s") == 412
        assert operator.status("POST", f"namespaces/{operator.namespace}/unsubscribe/s") == 412
        assert operator.backlog(topic) == 9
        with closing(operator.client.create_producer(f"{topic}-partition-0")) as producer:
            producer.send(b"a refused deletion keeps no client out")
    assert operator.run("topics", "delete", topic, "--yes") == (
        0,
        f"Done: delete topic persistent://{topic}. Dropped 10 messages.\n",
    )
    assert operator.rest("GET", f"namespaces/{operator.namespace}/topics") == []


@pytest.mark.parametrize("kind", ["namespaces", "tenants"])
def test_a_recursive_deletion_deletes_all_or_nothing(operator, kind):
    other = f"{operator.tenant}/first"
    operator.rest("PUT", f"namespaces/{other}")
    topics = [operator.topic(namespace=other), operator.topic(), operator.topic(partitions=2), operator.topic()]
    command = [kind, "delete", operator.tenant if kind == "tenants" else operator.namespace, "--recursive", "--yes"]
    with closing(operator.client.subscribe(topics[-1], "s")):
        status, output = operator.run(*command)
        assert status == 1 and topics[-1] in output, output
        assert list(map(operator.backlog, topics)) == [3, 3, 6, 3]
        status, output = operator.run(*command, "--force")
        assert status == 0, output
    if kind == "tenants":
        assert operator.tenant not in operator.rest("GET", "tenants")
    else:
        assert operator.rest("GET", f"namespaces/{operator.tenant}") == [other]
        operator.rest("PUT", f"namespaces/{operator.namespace}")
        assert operator.rest("GET", f"namespaces/{operator.namespace}/topics") == []


def test_the_members_of_a_kafka_group_are_clients(operator):
    topic = operator.topic(partitions=2)
    with closing(operator.kafka().member("readers", topic.split("/")[2])) as member:
        receive(member, 6)
        for command in (["topics", "delete", topic], ["namespaces", "delete", operator.namespace, "--recursive"]):
            status, output = operator.run(*command, "--yes")
            assert status == 1 and "group readers" in output, output
        assert operator.console("topic/delete", {"topic": topic}).status == 412
        assert operator.backlog(topic) == 6
    wait_until(lambda: operator.run("topics", "delete", topic, "--yes")[0] == 0, "the member has left")


def test_deleting_a_group_counts_its_unread_messages(operator):
    kafka = operator.kafka()
    topic = kafka.topic()
    kafka.write(topic, numbered(10))
    with closing(kafka.consumer("stopped")) as consumer:
        commit(consumer, TopicPartition(topic, 0, 3))
    assert "drop 7 messages" in operator.run("groups", "delete", operator.namespace, "stopped", "--dry-run")[1]


def test_an_expiry_that_drops_messages_is_not_reported_as_refused(operator):
    topic = operator.topic(partitions=2)
    producer = operator.client.create_producer(f"{topic}-partition-0")

    def expires():
        operator.rest("POST", f"persistent/{topic}-partition-0/subscription/s/skip_all")
        producer.send(b"too young to expire")
        return operator.status("POST", f"persistent/{topic}/subscription/s/expireMessages/1") == 204

    wait_until(expires, "the other partition's messages have expired")
    assert operator.backlog(f"{topic}-partition-1") < 3


def test_a_peek_with_an_unknown_name_leaves_the_messages_to_the_first_consumer(operator):
    topic = f"{operator.namespace}/new"
    command = [operator.binary, "produce", topic, "--http", operator.urls[0]]
    subprocess.run(command, input=b"first\n", check=True, timeout=TIMEOUT_S)
    status, body = request(operator.urls[0], "GET", f"/admin/v2/persistent/{topic}/subscription/typo/position/1")
    assert status in (200, 307), body
    assert "typo" not in operator.rest("GET", f"persistent/{topic}/subscriptions")
    with closing(operator.client.subscribe(topic, "s")) as consumer:
        assert consumer.receive(TIMEOUT_S * 1000).data() == b"first"


def test_truncating_a_terminated_topic_drops_its_messages(operator):
    topic = operator.topic()
    operator.rest("POST", f"persistent/{topic}/terminate")
    assert "Dropped 3 messages" in operator.run("topics", "truncate", topic, "--yes")[1]
    assert operator.rest("GET", f"persistent/{topic}/messageCount")["messages"] == 0
    assert operator.readable(topic) == 0


def test_a_forced_deletion_of_schemas_reuses_no_version_of_a_stored_message(operator):
    topic = operator.topic()

    def upload(kind):
        operator.rest("POST", f"schemas/{topic}/schema", {"type": kind, "schema": "", "properties": {}})
        return operator.rest("GET", f"schemas/{topic}/schema")["version"]

    first = upload("STRING")
    operator.rest("DELETE", f"schemas/{topic}/schema?force=true")
    assert upload("INT64") > first


def test_a_virtual_host_whose_queue_is_shared_keeps_all_its_queues(operator):
    for queue in ("alone", "shared"):
        assert operator.console("queues", {"namespace": operator.namespace, "name": queue}).status == 303
    operator.rest("PUT", f"persistent/{operator.namespace}/shared/subscription/other")
    assert request(operator.urls[0], "DELETE", f"/api/vhosts/{quote(operator.namespace, safe='')}")[0] == 400
    assert [queue["name"] for queue in operator.rest("GET", f"namespaces/{operator.namespace}/amqpQueues")] == ["alone", "shared"]


def test_a_shorter_retention_is_counted_and_needs_consent(operator):
    operator.rest("POST", f"namespaces/{operator.namespace}/retention", FOREVER)
    topic = operator.topic(messages=20, size=100_000)
    operator.rest("POST", f"persistent/{topic}/subscription/s/skip_all")
    policies = ["namespaces", "policies"]
    status, output = operator.run(*policies, "set", operator.namespace, "retention", "1M")
    assert status == 1 and "could be a time or a size" in output, output
    assert "Dropped" not in operator.run(*policies, "set", operator.namespace, "retention", "30d")[1]
    status, output = operator.run(*policies, "remove", operator.namespace, "retention")
    assert status == 1 and "drop 20 messages" in output, output
    status, output = operator.run(*policies, "set", operator.namespace, "retention", "1MiB")
    dropped = re.search(r"drop (\d+) messages.*--yes", output)
    assert status == 1 and dropped, output
    assert operator.readable(topic) == 20
    assert f"Dropped {dropped[1]} messages" in operator.run(*policies, "set", operator.namespace, "retention", "1MiB", "-y")[1]
    wait_until(lambda: operator.readable(topic) == 20 - int(dropped[1]), "the counted messages are gone")


def test_a_namespace_retention_counts_its_kafka_topics(operator):
    kafka = operator.kafka()
    topic = kafka.topic(2)
    kafka.write(topic, [Record(None, bytes(100_000))] * 20, partition=1, batch_num_messages=1)
    status, output = operator.run("namespaces", "policies", "set", operator.namespace, "retention", "1MiB")
    assert status == 1 and re.search(r"drop (9|10) messages", output), output
    assert len(kafka.read(topic, 1)) == 20


def test_the_console_asks_before_a_quota_or_a_ttl_drops_a_backlog(operator):
    topic = operator.topic(partitions=2, messages=10, size=10_000)
    ttl = ["topics", "policies", "set", topic, "message-ttl", "1s", "--dry-run"]
    wait_until(lambda: "drop 20 messages" in operator.run(*ttl)[1], "the messages are a second old")
    question = operator.console("settings", {"topic": topic, "policy": "backlog-quota", "value": "50kB evict"})
    dropped = re.search(r"and drop (\d+) messages", question.text)
    assert dropped, question.text
    assert operator.backlog(topic) == 20
    assert operator.console("settings", hidden_fields(question, "settings") | {"confirmed": "yes"}).status == 303
    wait_until(lambda: operator.backlog(topic) == 20 - int(dropped[1]), "the counted messages are gone")


def test_the_audit_log_has_the_old_and_the_new_policy(binary, tmp_path):
    with standalone(binary, tmp_path, secure=True) as server:
        for seconds in (600, 60):
            server.rest("POST", "namespaces/public/default/messageTTL", seconds)
        lines = [line for line in server.log.read_text().splitlines() if "admin change" in line]
    assert 'old="null" new="600"' in lines[0] and 'old="600" new="60"' in lines[1], lines


def test_a_seek_to_an_unknown_id_is_refused(operator):
    topic = operator.topic(partitions=2)
    last = operator.rest("GET", f"persistent/{topic}-partition-1/lastMessageId")
    ledger = last["ledgerId"]
    for unknown in (f"{ledger + 1000}:0:1", f"{ledger}:30:1", f"{ledger}:2:1:5"):
        answer = operator.console("seek", {"topic": topic, "subscription": "s", "to": "id", "id": unknown})
        assert answer.status == 412 and "has no message" in answer.text, answer
        status, output = operator.run("subscriptions", "seek", topic, "s", "--to", unknown, "--yes")
        assert status == 1 and "has no message" in output, output
    assert operator.backlog(topic) == 6
    assert operator.console("seek", {"topic": topic, "subscription": "s", "to": "id", "id": f" {ledger}:2:1 "}).status == 303
    assert operator.backlog(topic) == 4


def test_a_form_that_is_sent_twice_runs_once(operator):
    topic = operator.topic(messages=0)
    form = hidden_fields(operator.console(f"publish?topic={topic}"), "publish") | {"value": "once"}
    with ThreadPoolExecutor(4) as pool:
        answers = list(pool.map(lambda nth: operator.console("publish", form, nth % len(operator.urls)), range(4)))
    assert {(answer.status, answer.location) for answer in answers} == {(303, answers[0].location)}
    assert operator.backlog(topic) == 1
    operator.console("publish", hidden_fields(operator.console(answers[0].location), "publish") | {"value": "once"})
    assert operator.backlog(topic) == 2


def test_every_form_with_an_action_has_the_field_against_repeats():
    for template in Path(REPOSITORY, "broker/admin/console").glob("*.html"):
        text = template.read_text()
        assert len(re.findall(r'method="post" action="/console/(?!login|logout)', text)) == text.count("once()"), template


def test_the_results_of_a_purge_and_a_reset_are_pages_of_their_own(operator, service):
    with Amqp(service[3]) as amqp:
        channel = amqp.channel()
        queue = channel.queue()
        channel.publish(queue, b"1", b"2")
        form = hidden_fields(operator.console(f"queue?namespace=public/default&name={queue}"), "queue")
        purged = operator.console("queue", form)
        assert purged.status == 303
        channel.publish(queue, b"3")
        assert "Purged 2 messages" in operator.console(purged.location).text
        assert operator.console("queue", form) == purged
        assert channel.drain(queue) == [b"3"]

    kafka = operator.kafka()
    topic = kafka.topic()
    kafka.write(topic, numbered(10))
    with closing(kafka.consumer("shifted")) as consumer:
        commit(consumer, TopicPartition(topic, 0, 0))
    form = hidden_fields(operator.console(f"group?namespace={operator.namespace}&group=shifted"), "group")
    reset = [operator.console("group", form | {"to": "shift", "by": " 3 ", "run": "yes"}) for _ in range(2)]
    assert "The group skips 3 messages" in operator.console(reset[1].location).text
    assert kafka.committed("shifted", topic) == 3


def test_forms_trim_names_but_not_keys_or_the_names_of_existing_queues(operator, service):
    namespace = {"namespace": "public/default"}
    queue, exchange = unique("queue"), unique("dlx")
    with Amqp(service[3]) as amqp:
        channel = amqp.channel()
        dead = channel.queue()
        assert operator.console("exchanges", namespace | {"name": f" {exchange} ", "type": "direct"}).status == 303
        binding = {"page": "exchange", "name": exchange, "source": exchange, "destination": f"{dead} ", "key": " k "}
        assert operator.console("bindings", namespace | binding).status == 303
        arguments = f'x-dead-letter-exchange = {exchange}\r\n x-dead-letter-routing-key = " k "\r\n'
        assert operator.console("queues", namespace | {"name": f"{queue} ", "arguments": arguments}).status == 303
        channel.publish(queue, b"rejected")
        channel.basic_reject(channel.get(queue).tag, requeue=False)
        channel.await_depth(dead, 1)

        channel.queue(f"{queue} ")
        assert operator.console("queue/delete", namespace | {"name": f"{queue} "}).status == 303
        assert channel.exists(queue)


@pytest.mark.full
def test_the_brokers_complete_a_deletion_that_a_crash_has_interrupted(binary, etcd, tmp_path):
    with two_brokers(binary, tmp_path, "") as cluster:
        with Operator(binary, [cluster.http], cluster.url, "") as operator:
            topic = operator.topic(partitions=200, messages=0)
        path = f"/admin/v2/persistent/{topic}/partitions"
        with ThreadPoolExecutor(1) as pool:
            pool.submit(call, cluster.http_url(BROKERS[0]), "DELETE", path)
            wait_until(lambda: cluster.rest(BROKERS[1], "GET", path)["deleted"], "the deletion is decided")
            cluster.kill(BROKERS[0])
        topics = f"/admin/v2/namespaces/{operator.namespace}/topics"
        wait_until(lambda: cluster.rest(BROKERS[1], "GET", topics) == [], "the other broker has completed it")
