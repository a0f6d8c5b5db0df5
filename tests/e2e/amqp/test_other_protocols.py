"""Pulsar and Kafka clients read and feed the topic of a durable queue."""

import pulsar

from e2e.kafka.clients import Kafka, numbered, pulsar_client, send
from harness.cluster import BROKERS, Cluster
from harness.names import payloads, unique
from harness.waiting import TIMEOUT_S

from .clients import ACCESS_REFUSED, NOT_FOUND, PRECONDITION_FAILED, Channel


def test_kafka_and_pulsar_read_a_queue(stable_cluster: Cluster, channel: Channel) -> None:
    queue = channel.bound("amq.topic", "orders.*")
    channel.publish("orders.new", *payloads(5), exchange="amq.topic", headers={"shop": "7"}, reply_to="answers", timestamp=1000)
    with Kafka(stable_cluster.bootstrap) as kafka, pulsar_client(stable_cluster.service_url(BROKERS[1])) as client:
        reader = client.create_reader(queue, pulsar.MessageId.earliest)
        for payload, record in zip(payloads(5), kafka.read(queue), strict=True):
            assert (record.key, record.value, record.timestamp) == (b"orders.new", payload, 1_000_000)
            assert {("shop", b"7"), ("amqp.reply-to", b"answers")} <= set(record.headers)
            message = reader.read_next(TIMEOUT_S * 1000)
            assert (message.partition_key(), message.data(), message.properties()["shop"]) == ("orders.new", payload, "7")
    assert channel.drain(queue) == payloads(5)


def test_batches_are_handed_out_message_by_message(stable_cluster: Cluster, channel: Channel, other: Channel) -> None:
    queue, records = channel.queue(), numbered(20)
    with Kafka(stable_cluster.bootstrap) as kafka, pulsar_client(stable_cluster.service_url(BROKERS[0])) as client:
        kafka.write(queue, records[:10], compression_type="zstd")
        producer = client.create_producer(queue, batching_enabled=True, batching_max_publish_delay_ms=1000)
        for number in range(10, 20):
            producer.send_async(records[number].value, None, {"number": str(number)}, f"key-{number}")
        producer.flush()
    channel.await_depth(queue, 20)
    other.basic_qos(prefetch_count=1)
    other.consume(queue)
    for number, record in enumerate(records):
        ((method, properties, body),) = other.receive(1)
        assert (method.routing_key, properties.headers, body) == (f"key-{number}", {"number": str(number)}, record.value)
        assert channel.depth(queue) == 19 - number
        other.basic_ack(method.delivery_tag)


def test_only_committed_records_are_delivered(stable_cluster: Cluster, channel: Channel) -> None:
    queue, records = channel.queue(), numbered(2)
    channel.consume(queue)
    with Kafka(stable_cluster.bootstrap) as kafka:
        producer = kafka.transactional()
        for record, end in zip(records, (producer.abort_transaction, producer.commit_transaction), strict=True):
            producer.begin_transaction()
            send(producer, queue, [record])
            end(TIMEOUT_S)
    assert channel.receive(1)[0].body == records[1].value
    channel.await_depth(queue, 0)


def test_a_queue_attaches_to_an_existing_partition(stable_cluster: Cluster, channel: Channel) -> None:
    topic = unique("partitioned")
    path, queue = f"/admin/v2/persistent/public/default/{topic}", f"amq.{topic}-partition-1"
    with channel.refused(NOT_FOUND):
        channel.queue(queue)
    stable_cluster.rest(BROKERS[0], "PUT", f"{path}/partitions", 2)
    with channel.refused(NOT_FOUND):
        channel.queue(f"amq.{topic}-partition-2")
    with channel.refused(ACCESS_REFUSED):
        channel.queue(f"amq.{topic}")
    with channel.refused(PRECONDITION_FAILED):
        channel.queue(queue, exclusive=True)
    channel.publish(channel.queue(queue), *payloads(3))
    assert channel.drain(queue) == payloads(3)
    channel.queue_delete(queue)
    stats = stable_cluster.rest(BROKERS[0], "GET", f"{path}-partition-1/stats")
    assert (stats["msgInCounter"], stats["subscriptions"]) == (3, {})


def test_aborted_records_take_no_room(stable_cluster: Cluster, channel: Channel) -> None:
    queues = [channel.queue(), channel.queue(x_max_length=3)]
    with Kafka(stable_cluster.bootstrap) as kafka:
        producer = kafka.transactional()
        producer.begin_transaction()
        for queue in queues:
            channel.publish(queue, b"first")
            send(producer, queue, numbered(5))
            channel.publish(queue, b"last")
        producer.abort_transaction(TIMEOUT_S)
    for queue in queues:
        channel.await_depth(queue, 2)
        assert channel.drain(queue) == [b"first", b"last"]
