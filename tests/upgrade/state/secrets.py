"""Encrypted secrets, Mosquitto's password hashes, quotas for metadata, and a pattern with ASCII classes."""

import base64
import hashlib

import pika

from e2e.amqp.clients import ACCESS_REFUSED, Amqp
from e2e.amqp.management import Api
from e2e.kafka.managed import PASSWORD
from e2e.mqtt.clients import Mqtt
from harness.rest import request

from .. import traffic
from ..deployment import Deployment

SALT = b"twelve bytes"
DIGESTS = {
    "6": hashlib.sha512(PASSWORD.encode() + SALT).digest(),
    "7$101": hashlib.pbkdf2_hmac("sha512", PASSWORD.encode(), SALT, 101),
}
QUOTA = {"maxNamespaces": 1, "maxMetadataBytes": 1_000_000}


def write(server: Deployment, name: str) -> None:
    """The secrets are those of `access` and `mirror`."""
    namespace = traffic.create_namespace(server, name)
    server.rest("POST", f"tenants/{name}/quota", QUOTA)
    for kind, digest in DIGESTS.items():
        user, hashed = f"device-{kind[0]}", f"${kind}${base64.b64encode(SALT).decode()}${base64.b64encode(digest).decode()}"
        server.rest("PUT", f"tenants/{name}/users/{user}", {"mosquittoHash": hashed})
        acl = {"resource": "mqtt-topic", "name": "#", "role": user, "operation": "all"}
        server.rest("POST", f"namespaces/{namespace}/acls", [acl])
    api = Api(server.http, "")
    api("PUT", f"vhosts/{name}")
    api("PUT", f"users/{name}", {"password": PASSWORD, "tags": ""})
    api("PUT", f"permissions/{name}/{name}", {"configure": r"^\w+$", "write": ".*", "read": ".*"})
    after_restart(server, name, None)


def after_upgrade(server: Deployment, name: str, saved: None) -> None:
    assert "GM-3014" in request(server.http, "PUT", f"/admin/v2/namespaces/{name}/second")[1]
    after_restart(server, name, saved)


def after_restart(server: Deployment, name: str, saved: None) -> None:
    assert server.rest("GET", f"tenants/{name}/quota").items() >= QUOTA.items()
    status = server.rest("GET", "secrets")
    assert status["underCurrentKey"] and not status["unencrypted"] and not status["unreadable"]


def with_authentication(server: Deployment, name: str, saved: None) -> None:
    with Mqtt(server.addresses["mqtt"]) as mqtt:
        for kind in DIGESTS:
            mqtt.client(login=(f"{name}/main/device-{kind[0]}", PASSWORD)).publish("state", b"allowed")
    with Amqp(server.addresses["amqp"]) as amqp:
        channel = amqp.channel(virtual_host=name, credentials=pika.PlainCredentials(name, PASSWORD))
        channel.queue("ascii")
        with channel.refused(ACCESS_REFUSED):
            channel.queue("caf\u00e9")
