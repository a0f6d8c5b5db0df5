"""Users with passwords, SCRAM credentials, RabbitMQ's hashes and access keys; revoked tokens; ACLs of every resource type."""

import base64
import hashlib
from contextlib import closing
from urllib.error import HTTPError

import pika
import pulsar
import pytest

from benchmarks.remoting import NO_PERMISSION, ROUTE, Remoting
from e2e.amqp.clients import ACCESS_REFUSED, Amqp
from e2e.amqp.management import Api
from e2e.kafka.clients import Kafka, numbered
from e2e.kafka.managed import PASSWORD, scram
from e2e.mqtt.clients import NOT_AUTHORIZED, Mqtt
from harness.rest import Admin
from harness.security import token

from .. import traffic
from ..deployment import Deployment
from ..documents import assert_contains

ACLS = [
    {"resource": "topic", "pattern": "prefixed", "name": "orders", "role": "alice", "operation": "all"},
    {"resource": "topic", "name": "orders-secret", "role": "*", "operation": "write", "deny": True},
    {"resource": "group", "pattern": "prefixed", "name": "billing-", "role": "bob", "operation": "read"},
    {"resource": "transactional-id", "name": "pipeline", "role": "alice", "operation": "write"},
    {"resource": "cluster", "name": "kafka-cluster", "role": "alice", "operation": "describe"},
    {"resource": "mqtt-topic", "name": "devices/%c/#", "role": "alice", "operation": "all"},
]
SALT = b"salt"
RABBITMQ_HASH = base64.b64encode(SALT + hashlib.sha256(SALT + PASSWORD.encode()).digest()).decode()


def write(server: Deployment, name: str) -> dict[str, object]:
    namespace = traffic.create_namespace(server, name)
    for topic in ("orders", "orders-secret"):
        server.rest("PUT", f"persistent/{namespace}/{topic}/partitions", 1)
    server.rest("PUT", f"tenants/{name}/users/alice", {"password": PASSWORD})
    server.rest("PUT", f"tenants/{name}/users/alice/accessKeys/old", {"secret": PASSWORD})
    server.rest("POST", f"namespaces/{namespace}/acls", ACLS)
    server.rest("POST", "revokedTokens", {"token": token("admin", jti=name)})
    # Without authentication, RabbitMQ's API acts in the tenant `public`.
    api = Api(server.http, "")
    api("PUT", f"vhosts/{name}")
    api("PUT", f"users/{name}", {"password_hash": RABBITMQ_HASH, "tags": "monitoring"})
    api("PUT", f"permissions/{name}/{name}", {"configure": "^own-", "write": ".*", "read": "^own-"})
    return {path: server.rest("GET", path) for path in (f"tenants/{name}/users", f"namespaces/{namespace}/acls")}


def after_upgrade(server: Deployment, name: str, saved: dict[str, object]) -> None:
    for path, answer in saved.items():
        assert_contains(server.rest("GET", path), answer, path)
    server.rest("PUT", f"tenants/{name}/users/alice/accessKeys/new", {"secret": PASSWORD})
    server.rest("POST", f"namespaces/{name}/main/acls", [ACLS[0] | {"name": "new"}])


def after_restart(server: Deployment, name: str, saved: dict[str, object]) -> None:
    assert Api(server.http, "")("GET", f"users/{name}")["tags"] == ["monitoring"]


def check_pulsar(server: Deployment, name: str) -> None:
    login, logger = pulsar.AuthenticationBasic(f"{name}/alice", PASSWORD), pulsar.ConsoleLogger(pulsar.LoggerLevel.Error)
    with closing(pulsar.Client(server.url, authentication=login, logger=logger)) as client:
        client.create_producer(f"{name}/main/new").send(b"allowed")
        client.subscribe(f"{name}/main/orders", "uncovered")
        with pytest.raises(pulsar.AuthorizationError):
            client.create_producer(f"{name}/main/orders-secret")
        with pytest.raises(pulsar.AuthorizationError):
            client.subscribe(f"{name}/main/orders", "billing-1")


def check_amqp(server: Deployment, name: str) -> None:
    with Amqp(server.addresses["amqp"]) as amqp:
        channel = amqp.channel(virtual_host=name, credentials=pika.PlainCredentials(name, PASSWORD))
        channel.queue("own-queue")
        with channel.refused(ACCESS_REFUSED):
            channel.queue("other-queue")


def with_authentication(server: Deployment, name: str, saved: dict[str, object]) -> None:
    check_pulsar(server, name)
    check_amqp(server, name)
    for offset, mechanism in enumerate(("SCRAM-SHA-256", "SCRAM-SHA-512")):
        with Kafka(server.addresses["kafka"], **scram(f"{name}/main/alice", mechanism=mechanism)) as kafka:
            assert kafka.write("orders", numbered(1)) == [offset]
    with Mqtt(server.addresses["mqtt"]) as mqtt:
        device = mqtt.client("sensor", login=(f"{name}/main/alice", PASSWORD))
        device.publish("devices/sensor/state", b"allowed")
        assert device.try_publish("devices/other/state", b"refused") == NOT_AUTHORIZED
    for key, secret, code in (("old", PASSWORD, 0), ("new", PASSWORD, 0), ("old", "wrong", NO_PERMISSION)):
        with Remoting(server.addresses["rocketmq"], (f"{name}/main/{key}", secret)) as client:
            assert client.attempt(ROUTE, topic="orders").code == code
    assert name in Admin(server.http, token("admin"))("GET", "tenants")
    with pytest.raises(HTTPError, match="401"):
        Admin(server.http, token("admin", jti=name))("GET", "tenants")
