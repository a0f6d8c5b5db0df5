"""Consumer groups and their lag in the CLI, the console, explain and the metrics, through each of two brokers."""

import re
from urllib.parse import urlencode

from confluent_kafka import TopicPartition

from harness.cluster import BROKERS, Cluster
from harness.names import TOPICS
from harness.rest import get_text

from .clients import Kafka, commit, numbered, receive, wait_until

GROUP = '<img src=x> "billing"/1'
NAMESPACE = "public/default"
END, COMMITTED, LAG = 900, 123, 777


def check_broker(cluster: Cluster, broker: str, topic: str, cause: str) -> None:
    url = cluster.http_url(broker)
    for command in (["groups", "list", NAMESPACE], ["groups", "show", NAMESPACE, GROUP], ["explain", topic, "-s", GROUP]):
        output = cluster.geminga("admin", *command, "--http", url)
        assert ("show" in command or "billing" in output) and re.search(rf"\b{LAG}\b", output), output
    assert cause in get_text(f"{url}/admin/v2/{TOPICS}/{topic}/explain")
    pages = {"groups": {"namespace": NAMESPACE}, "group": {"namespace": NAMESPACE, "group": GROUP}, "topic": {"topic": topic}}
    for page, query in pages.items():
        html = get_text(f"{url}/console/{page}?{urlencode(query)}")
        assert "&lt;img src=x&gt;" in html and "<img src=x" not in html and f">{LAG}<" in html, html


def test_groups_and_lag_are_shown(cluster: Cluster) -> None:
    def exported(name: str) -> list[float]:
        return cluster.metric(f"geminga_group_{name}")

    with Kafka(cluster.bootstrap) as kafka:
        topic = kafka.topic()
        kafka.write(topic, numbered(END), batch_num_messages=100)
        member = kafka.member(GROUP, topic, "consumer")
        receive(member, COMMITTED)
        commit(member, TopicPartition(topic, 0, COMMITTED))
        # The partition and the coordinator are on different brokers in one of the passes, unless they share a bundle.
        for broker in BROKERS:
            cluster.place(f"{topic}-partition-0", broker)
            wait_until(lambda: exported("lag_messages") == [LAG], "one broker exports the lag")
            wait_until(lambda: exported("members") == [1], "one broker exports the member")
            check_broker(cluster, BROKERS[0], topic, "group_consuming")
        member.close()
        wait_until(lambda: exported("members") == [0], "the member has left")
        check_broker(cluster, BROKERS[1], topic, "group_without_members")
        cluster.geminga("admin", "groups", "delete", NAMESPACE, GROUP, "--yes", "--http", cluster.http_url(BROKERS[1]))
        assert kafka.committed(GROUP, topic) is None
        wait_until(lambda: not exported("lag_messages"), "the series is removed")
