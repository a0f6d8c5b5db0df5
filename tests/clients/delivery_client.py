"""Drives the official Python client, which wraps the C++ client. e2e/pulsar/test_delivery.py describes the cases."""

import sys

import pulsar


def pause():
    """Reports that the client is ready and waits for a line on standard input."""
    print("ready", flush=True)
    sys.stdin.readline()


def receive(consumer, count):
    return [consumer.receive(30_000) for _ in range(count)]


def batches(client, topic):
    def subscribe():
        return client.subscribe(
            topic,
            "s",
            consumer_type=pulsar.ConsumerType.Shared,
            receiver_queue_size=10,
            batch_index_ack_enabled=True,
            negative_ack_redelivery_delay_ms=500,
        )

    def publish():
        for n in range(10):
            producer.send_async(bytes([n]), None)
        producer.flush()

    producer = client.create_producer(topic, batching_enabled=True, batching_max_publish_delay_ms=3_600_000)
    consumer = subscribe()
    for _ in range(3):
        publish()
    for message in receive(consumer, 30):
        if message.data() != b"\0":
            consumer.acknowledge(message)
    # This client groups acknowledgements; closing is the only way to be sure that they were sent.
    consumer.close()
    consumer = subscribe()
    for message in receive(consumer, 3):
        consumer.negative_acknowledge(message)
    for message in receive(consumer, 3):
        consumer.acknowledge(message)
    publish()
    for message in receive(consumer, 10):
        consumer.acknowledge(message)
    pause()


def oversized(client, topic):
    producer = client.create_producer(topic, send_timeout_millis=0)
    pause()
    try:
        producer.send(bytes(1 << 20))
    except pulsar.PulsarException:
        producer.send(b"small")
    else:
        sys.exit("the oversized message was accepted")


if __name__ == "__main__":
    connection = pulsar.Client(sys.argv[2], logger=pulsar.ConsoleLogger(pulsar.LoggerLevel.Error))
    {"batches": batches, "oversized": oversized}[sys.argv[1]](connection, sys.argv[3])
    connection.close()
