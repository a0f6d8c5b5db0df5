"""A revocation ends a `basic.get` that is waiting."""

from threading import Timer

import pytest
from pika.exceptions import AMQPError

from harness.server import Server

from .clients import Amqp
from .test_security import login


def test_a_get_that_waits_behind_publishes(secure: Server) -> None:
    admin, namespace = secure.tenant_with_quota(publishRateInBytes=1)
    grant = f"namespaces/{namespace}/permissions/guest"
    secure.rest("POST", grant, ["produce", "consume"])
    with Amqp(secure.address) as amqp:
        queue = login(amqp, admin, namespace).queue()
        channel = login(amqp, "guest", namespace).connection.channel()
        for _ in range(3):
            channel.basic_publish("", queue, b"x")
        # A request that arrives after the revocation has the same result.
        Timer(0.5, secure.rest, ["POST", grant, ["produce"]]).start()
        with pytest.raises(AMQPError, match="403"):
            channel.basic_get(queue)
