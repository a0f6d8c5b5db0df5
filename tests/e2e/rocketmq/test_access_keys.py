"""Signatures with the access keys of users, and permissions in Remoting."""

import hmac
import subprocess
from pathlib import Path

import pytest
from rocketmq import ClientConfiguration, Credentials
from rocketmq.v5.util import Signature

from benchmarks import remoting as wire
from benchmarks.remoting import Refused, Remoting
from harness.names import unique
from harness.security import token
from harness.server import Server
from harness.waiting import TIMEOUT_S

from .clients import Client, refused

SECRET = "12345678"


def new_key(server: Server, *actions: str, namespace: str = "public/default") -> tuple[str, str]:
    """The user has the key's name."""
    name, tenant = unique("user"), namespace.split("/")[0]
    server.rest("PUT", f"tenants/{tenant}/users/{name}", {"password": "unused"})
    server.rest("PUT", f"tenants/{tenant}/users/{name}/accessKeys/{name}", {"secret": SECRET})
    if actions:
        server.rest("POST", f"namespaces/{namespace}/permissions/{name}", list(actions))
    return name, SECRET


def test_every_request_needs_its_signature(secure: Server) -> None:
    topic, (name, _) = unique("topic"), (key := new_key(secure, "produce"))
    with Remoting(secure.address, key) as client:
        client.publish(topic, b"signed")
        client.sendall(client.frame(wire.SEND, b"signed", **client.send_fields(topic))[:-6] + b"forged")
        assert client.response().code == wire.NO_PERMISSION
        for client.key in ((name, "wrong"), ("unknown", SECRET), None):
            assert client.attempt(wire.ROUTE, topic=topic).code == wire.NO_PERMISSION
            # A Java producer hides that refusal, takes the template's route, and reports the refusal of its send.
            assert client.attempt(wire.ROUTE, topic="TBW102").code == 0
            assert client.attempt(wire.SEND, b"x", **client.send_fields(topic)).code == wire.NO_PERMISSION
        client.key = (token("app"), "unused")
        assert [it.body for it in client.read_queue("group", topic, 1)] == [b"signed"]


def test_grants_apply(secure: Server) -> None:
    topic, group = unique("topic"), unique("group")
    with (
        Remoting(secure.address, new_key(secure, "produce")) as producer,
        Remoting(secure.address, new_key(secure, "consume")) as consumer,
    ):
        producer.publish(topic, b"x")
        for client in (producer, consumer):
            client.join(group, topic)
        assert (consumer.members(group), producer.members(group), producer.lock(group, topic, 0)) == (
            {consumer.client_id},
            set(),
            set(),
        )
        (record,) = consumer.read_queue(group, topic, 1)
        attempts = [
            producer.pull(group, topic, 0),
            producer.attempt(wire.COMMIT_OFFSET, consumerGroup=group, topic=topic, queueId=0, commitOffset=1),
            consumer.attempt(wire.SEND, b"x", **consumer.send_fields(topic, DELAY=1)),
            consumer.attempt(wire.SEND, b"x", **consumer.send_fields(unique("new"))),
            consumer.attempt(wire.SEND_BACK, group=group, originTopic=topic, offset=record.log_offset, delayLevel=0),
            producer.attempt(wire.CREATE_TOPIC, topic=unique("new"), readQueueNums=1, writeQueueNums=1, perm=6),
        ]
        assert [it.code for it in attempts] == [wire.NO_PERMISSION] * len(attempts)
        with pytest.raises(Refused, match="^29:"):
            producer.publish("__rocketmq-timers", b"x")


def test_a_key_names_its_tenant_and_namespace(secure: Server) -> None:
    namespace = secure.create_tenant(unique("shop"))
    name, _ = new_key(secure, "produce", namespace=namespace)
    with Remoting(secure.address, (f"{namespace}/{name}", SECRET)) as client:
        client.publish("orders", b"x")
        assert secure.rest("GET", f"persistent/{namespace}/partitioned") == [f"persistent://{namespace}/orders"]
        for client.key in ((name, SECRET), (f"{namespace.split('/')[0]}/{name}", SECRET)):
            assert client.attempt(wire.ROUTE, topic="orders").code == wire.NO_PERMISSION


def test_grpc_verifies_a_signature(secure: Server) -> None:
    (name, _), topic, date = new_key(secure, "produce"), unique("topic"), "20270101T000000Z"

    def send(secret: str) -> None:
        with Client(secure.address) as client:
            signature = hmac.new(secret.encode(), date.encode(), "sha1").hexdigest().upper()
            client.headers["x-mq-date-time"] = date
            client.headers["authorization"] = (
                f"MQv2-HMAC-SHA1 Credential={name}, SignedHeaders=x-mq-date-time, Signature={signature}"
            )
            client.send(topic, b"x")

    send(SECRET)
    with refused("UNAUTHORIZED"):
        send("wrong")


def test_the_python_client_names_the_tenant_in_its_key(secure: Server) -> None:
    namespace = secure.create_tenant(unique("shop"))
    name, _ = new_key(secure, "produce", namespace=namespace)
    configuration = ClientConfiguration(secure.address, Credentials(f"{namespace.split('/')[0]}/{name}", SECRET), namespace)
    with Client(secure.address, namespace=namespace) as client:
        client.headers |= dict(Signature.metadata(configuration, "python"))
        client.send("orders", b"x")


def test_a_deleted_key_ends_its_connections(secure: Server, tmp_path: Path) -> None:
    (user, _), (other, _) = new_key(secure, "produce"), new_key(secure)
    (tmp_path / "token").write_text(secure.token)

    def users(*arguments: str) -> subprocess.CompletedProcess[str]:
        command = [secure.binary, "admin", "users", *arguments, "--http", secure.http, f"--token-file={tmp_path}/token"]
        return subprocess.run(command, input="second secret\n", capture_output=True, text=True, timeout=TIMEOUT_S)

    assert [users("set-access-key", "public", it, "second", "--secret-file", "-").returncode == 0 for it in (user, other)] == [
        True,
        False,
    ]
    assert "second" in (listed := users("list", "public").stdout) and "secret" not in listed
    with Remoting(secure.address, ("second", "second secret")) as client:
        client.publish(unique("topic"), b"x")
        assert users("delete-access-key", "public", user, "second").returncode == 0
        assert client.until_closed() == []
