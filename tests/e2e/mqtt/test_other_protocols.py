"""Pulsar and Kafka clients read and feed the topic `mqtt`."""

import pytest

from e2e.kafka.clients import Kafka, Record, pulsar_client, pulsar_read, pulsar_write, sasl_plain, send
from harness.cluster import BROKERS, Cluster
from harness.names import payloads, unique
from harness.server import Server
from harness.waiting import TIMEOUT_S

from .clients import Mqtt


@pytest.mark.parametrize("through_rest", [False, True])
def test_a_pulsar_subscription_may_create_the_topic(server: Server, through_rest: bool) -> None:
    namespace = f"public/{unique('plant')}"
    server.rest("PUT", f"namespaces/{namespace}")
    if through_rest:
        server.rest("PUT", f"persistent/{namespace}/mqtt/subscription/s")
    with pulsar_client(server.url) as client, Mqtt(server.address) as mqtt:
        consumer = client.subscribe(f"{namespace}/mqtt", "s")
        mqtt.client(login=(namespace, "none")).publish("pump/speed", b"7")
        assert consumer.receive(TIMEOUT_S * 1000).data() == b"7"


def test_a_copied_filter_is_read_by_kafka_and_pulsar(stable_cluster: Cluster) -> None:
    path = "/admin/v2/namespaces/public/plant"
    retention = {"retentionTimeInMinutes": 60, "retentionSizeInMB": -1}
    stable_cluster.rest(BROKERS[0], "PUT", path)
    stable_cluster.rest(BROKERS[0], "POST", f"{path}/retention", retention)
    stable_cluster.rest(BROKERS[0], "PUT", f"{path}/property/mqtt.copy.alarms/%2B%2Falarm")
    for name in ("mqtt", "alarms"):
        stable_cluster.rest(BROKERS[0], "PUT", f"/admin/v2/persistent/public/plant/{name}/partitions", 1)
    with Mqtt(*stable_cluster.addresses) as mqtt, Kafka(stable_cluster.bootstrap, **sasl_plain("public/plant")) as kafka:
        client = mqtt.client("pump", login=("public/plant", "none"))
        client.publish("pump/speed", *payloads(20))
        client.publish("pump/alarm", b"hot", qos=2, UserProperty=[("unit", "C")], ContentType="text/plain")
        speeds, alarms = [(b"pump/speed", payload) for payload in payloads(20)], [(b"pump/alarm", b"hot")]
        headers = {"unit": b"C", "mqtt.qos": b"2", "mqtt.client-id": b"pump", "mqtt.content-type": b"text/plain"}
        for name, expected in (("mqtt", speeds + alarms), ("alarms", alarms)):
            for records in (kafka.read(name), pulsar_read(stable_cluster.service_url(BROKERS[1]), f"public/plant/{name}")):
                assert [(record.key, record.value) for record in records] == expected
                assert dict(records[-1].headers) == headers


def test_batches_of_kafka_and_pulsar_reach_subscribers(stable_cluster: Cluster, mqtt: Mqtt, topic: str) -> None:
    online, offline = mqtt.client().subscribe(topic), mqtt.client(persistent=True).subscribe(topic)
    offline.close()
    records = [Record(topic.encode(), payload, (("unit", b"C"),)) for payload in payloads(40)]
    with Kafka(stable_cluster.bootstrap) as kafka:
        kafka.write("mqtt", [Record(None, b"no name"), Record(b"#", b"bad name"), *records[:20]], compression_type="zstd")
        aborting = kafka.transactional()
        aborting.begin_transaction()
        send(aborting, "mqtt", records[:5])
        aborting.abort_transaction(TIMEOUT_S)
    pulsar_write(stable_cluster.service_url(BROKERS[0]), "mqtt", records[20:], batching_enabled=True)
    for subscriber in (online, mqtt.client(offline.name, persistent=True, ReceiveMaximum=1)):
        assert subscriber.receive(39) == payloads(39)
        assert subscriber.message().properties.UserProperty == [("unit", "C")]
