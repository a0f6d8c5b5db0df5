"""A non-durable queue stays on one broker for as long as that runs."""

from harness.cluster import BROKERS, Cluster
from harness.names import payloads

from .clients import Amqp

FIRST, SECOND = BROKERS


def test_a_queue_that_has_lost_its_broker_survives_later_moves(cluster: Cluster) -> None:
    with Amqp(cluster.address(FIRST, "amqp")) as amqp:
        queue = amqp.channel().queue(durable=False)
    with Amqp(cluster.address(SECOND, "amqp")) as staying:
        early = staying.channel()
        early.publish(queue, b"lost with its broker")
        cluster.terminate(FIRST)
        early.publish(queue, *payloads(3))
        cluster.start_broker(FIRST)
        cluster.place(queue, FIRST)
        with Amqp(cluster.address(FIRST, "amqp")) as amqp:
            late = amqp.channel()
            late.publish(queue, b"fourth")
            early.publish(queue, b"fifth")
            assert late.drain(queue) == [*payloads(3), b"fourth", b"fifth"]
