"""A tenant's users, revoked tokens and ACLs bind the clients of every protocol."""

import base64
import json
import socket
import subprocess
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import pika
import pulsar
import pytest
from confluent_kafka.admin import ScramMechanism, UserScramCredentialDeletion
from pika.exceptions import AMQPError

from e2e.amqp.management import Api
from e2e.kafka import wire
from e2e.kafka.clients import Kafka, numbered, sasl_plain
from e2e.kafka.managed import PASSWORD, is_allowed, scram
from e2e.mqtt.clients import Mqtt, Refused
from harness.names import unique
from harness.rest import Admin
from harness.security import token
from harness.server import Server
from harness.waiting import TIMEOUT_S, wait_until


def cli(server: Server, *arguments: str, stdin: str = "") -> str:
    (server.root / "admin.token").write_text(token("admin"))
    connection = ["--http", server.http, "--token-file", str(server.root / "admin.token")]
    command = [server.binary, "admin", *arguments, *connection]
    done = subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=TIMEOUT_S)
    assert done.returncode == 0, done.stderr
    return done.stdout


def create_user(server: Server, tenant: str, name: str) -> str:
    return cli(server, "users", "create", tenant, name, "--password-file", "-", stdin=f"{PASSWORD}\r\n")


def status(call: Callable[[], object]) -> int:
    try:
        call()
    except HTTPError as error:
        return error.code
    return 200


def get(server: Server, login: str, path: str, password: str = PASSWORD) -> int:
    headers = {"Authorization": "Basic " + base64.b64encode(f"{login}:{password}".encode()).decode()}
    return status(lambda: urlopen(Request(f"{server.http}/admin/v2/{path}", headers=headers), timeout=TIMEOUT_S).close())


def pulsar_client(server: Server, login: str) -> closing[pulsar.Client]:
    return closing(pulsar.Client(server.url, authentication=pulsar.AuthenticationBasic(login, PASSWORD)))


def is_closed(connection: socket.socket) -> bool:
    connection.settimeout(TIMEOUT_S)
    try:
        return connection.recv(1) == b""
    except ConnectionError:
        return True


def test_a_user_logs_in_everywhere_until_it_is_deleted(secure: Server) -> None:
    tenant = unique("shop")
    namespace = secure.create_tenant(tenant)
    create_user(secure, tenant, "alice")
    secure.rest("POST", f"namespaces/{namespace}/permissions/alice", ["produce", "consume"])
    assert json.loads(cli(secure, "users", "list", tenant, "-o", "json"))[0]["role"] == f"user:{tenant}/alice"
    secure.restart()
    for login in (
        scram(f"{namespace}/alice"),
        scram(f"{namespace}/alice", mechanism="SCRAM-SHA-512"),
        sasl_plain(f"{namespace}/alice", PASSWORD),
    ):
        with Kafka(secure.address, **login) as kafka:
            kafka.write("orders", numbered(1))
    with pulsar_client(secure, f"{tenant}/alice") as client:
        client.create_producer(f"{namespace}/orders").send(b"from Pulsar")
    topics = f"persistent/{namespace}"
    assert [
        get(secure, f"{tenant}/alice", topics),
        get(secure, f"{tenant}/alice", topics, "wrong"),
        get(secure, "alice", topics),
    ] == [200, 401, 401]

    host, port = secure.address_of("amqp").split(":")
    amqp = pika.BlockingConnection(
        pika.ConnectionParameters(host, int(port), namespace, pika.PlainCredentials(f"{tenant}/alice", PASSWORD))
    )
    channel = amqp.channel()
    channel.confirm_delivery()
    channel.basic_publish("", "nowhere", b"", pika.BasicProperties(user_id=f"{tenant}/alice"))
    with pytest.raises(AMQPError, match="406"):
        channel.basic_publish("", "nowhere", b"", pika.BasicProperties(user_id=f"{tenant}/bob"))
    with Mqtt(secure.address_of("mqtt")) as mqtt, wire.Connection(secure.address) as connection:
        mqtt.client(login=(f"{namespace}/alice", PASSWORD))
        connection.login(f"{namespace}/alice", PASSWORD)
        cli(secure, "users", "delete", tenant, "alice")
        assert is_closed(connection)
        with pytest.raises(AMQPError):
            amqp.sleep(TIMEOUT_S)
        with pytest.raises(Refused):
            mqtt.client(login=(f"{namespace}/alice", PASSWORD))
    assert get(secure, f"{tenant}/alice", topics) == 401


def test_a_name_counts_only_in_its_tenant_and_ends_with_it(secure: Server) -> None:
    tenant = unique("shop")
    namespace = secure.create_tenant(tenant)
    own_admin = Admin(secure.http, token(f"{tenant}-admin"))
    assert status(lambda: own_admin("PUT", "tenants/public/users/intruder", {"password": PASSWORD})) == 403
    # These are the names of a super user, of a role with grants in public/default, and of the tenant's admin.
    for name in ("admin", "app", f"{tenant}-admin"):
        own_admin("PUT", f"tenants/{tenant}/users/{name}", {"password": PASSWORD})
        assert [get(secure, f"{tenant}/{name}", path) for path in ("tenants", "persistent/public/default")] == [403, 403]
    assert get(secure, f"{tenant}/{tenant}-admin", f"namespaces/{tenant}") == 200
    for method, name, password, expected in [
        ("PUT", "app", "x", 409),
        ("POST", "missing", "x", 404),
        ("PUT", "a:b", "x", 412),
        ("PUT", "a", "", 412),
    ]:
        assert status(lambda: own_admin(method, f"tenants/{tenant}/users/{name}", {"password": password})) == expected  # noqa: B023
    own_admin("POST", f"tenants/{tenant}/users/app", {"password": "new"})
    assert [get(secure, f"{tenant}/app", "tenants", password) for password in (PASSWORD, "new")] == [401, 403]
    secure.rest("DELETE", f"namespaces/{namespace}")
    secure.rest("DELETE", f"tenants/{tenant}")
    secure.create_tenant(tenant)
    assert (secure.rest("GET", f"tenants/{tenant}/users"), get(secure, f"{tenant}/admin", "tenants")) == ([], 401)


@pytest.mark.parametrize("role", ["eve", "user:{tenant}/eve"])
@pytest.mark.parametrize("route", ["cli", "rabbitmq", "kafka"])
def test_a_new_user_does_not_inherit_the_administration_of_its_tenant(secure: Server, route: str, role: str) -> None:
    tenant = unique("shop")
    namespace = secure.create_tenant(tenant)
    record = secure.rest("GET", f"tenants/{tenant}")
    secure.rest("POST", f"tenants/{tenant}", record | {"adminRoles": [*record["adminRoles"], role.format(tenant=tenant)]})
    secure.rest("POST", f"namespaces/{namespace}/permissions/eve", ["consume"])
    grant = f"read on topic * in {namespace}"
    assert "It administers the tenant" in create_user(secure, tenant, "eve")
    assert [user["isAdministrator"] for user in secure.rest("GET", f"tenants/{tenant}/users")] == [True]
    assert get(secure, f"{tenant}/eve", f"namespaces/{tenant}") == 200
    if route == "cli":
        output = cli(secure, "users", "delete", tenant, "eve")
        assert "no longer administer" in output and grant in output
    elif route == "rabbitmq":
        Api(secure.http, "", f"{tenant}/eve", PASSWORD)("DELETE", "users/eve")
    else:
        with Kafka(secure.address, **sasl_plain(namespace, token(f"{tenant}-admin"))) as kafka:
            deletions = [
                UserScramCredentialDeletion("eve", it) for it in (ScramMechanism.SCRAM_SHA_256, ScramMechanism.SCRAM_SHA_512)
            ]
            kafka.admin.alter_user_scram_credentials(deletions)["eve"].result(TIMEOUT_S)
    assert secure.rest("GET", f"tenants/{tenant}") == record
    output = create_user(secure, tenant, "eve")
    assert grant in output and "administers" not in output
    assert [user["isAdministrator"] for user in secure.rest("GET", f"tenants/{tenant}/users")] == [False]
    assert [get(secure, f"{tenant}/eve", path) for path in (f"namespaces/{tenant}", f"persistent/{namespace}")] == [403, 200]


def test_users_are_created_concurrently(secure: Server) -> None:
    secure.create_tenant(tenant := unique("shop"))
    with ThreadPoolExecutor(50) as pool:
        list(pool.map(lambda name: secure.rest("PUT", f"tenants/{tenant}/users/{name}", {"password": PASSWORD}), range(50)))
    assert len(secure.rest("GET", f"tenants/{tenant}/users")) == 50


def test_the_data_is_private_and_doctor_names_an_open_directory(secure: Server) -> None:
    def causes() -> list[str]:
        return [finding["cause"] for finding in secure.rest("GET", "doctor")["findings"]]

    data = Path(secure.data_dir)
    metadata = data / "metadata.redb"
    assert [path.stat().st_mode & 0o777 for path in (data, data / "bookie", metadata)] == [0o700, 0o700, 0o600]
    data.chmod(0o755)
    assert "data_not_private" not in causes()
    metadata.chmod(0o644)
    assert "data_not_private" in causes()
    data.chmod(0o700)
    assert "data_not_private" not in causes()


def test_one_token_is_revoked_and_the_others_of_its_role_stay_valid(secure: Server) -> None:
    create = [secure.binary, "token", "create", "--secret-key-file", str(secure.root / "secret.key"), "--subject", "app"]
    lost, kept = (subprocess.check_output(create, text=True).strip() for _ in range(2))

    def statuses() -> list[int]:
        return [status(lambda: Admin(secure.http, it)("GET", "persistent/public/default")) for it in (lost, kept)]  # noqa: B023

    with wire.Connection(secure.address) as connection:
        connection.login("public/default", lost)
        cli(secure, "tokens", "revoke", "-", stdin=lost)
        assert is_closed(connection)
    secure.restart()
    assert statuses() == [401, 200]
    ((token_id, record),) = json.loads(cli(secure, "tokens", "revoked", "-o", "json")).items()
    assert record == {"subject": "app", "expiresMs": None}
    cli(secure, "tokens", "restore", token_id)
    assert statuses() == [200, 200]


def test_acls_bind_pulsar_clients_and_narrow_grants(secure: Server) -> None:
    tenant = unique("shop")
    namespace = secure.create_tenant(tenant)
    for name in ("alice", "bob"):
        create_user(secure, tenant, name)
    secure.rest("POST", f"namespaces/{namespace}/permissions/alice", ["produce", "consume"])
    cli(secure, "acls", "add", namespace, "alice", "all", "--topic", "secret-", "--prefixed", "--deny")
    cli(secure, "acls", "add", namespace, "bob", "read", "--topic", "orders", "--group", "bob-", "--prefixed")
    with pulsar_client(secure, f"{tenant}/alice") as alice, pulsar_client(secure, f"{tenant}/bob") as bob:
        alice.create_producer(f"{namespace}/orders").send(b"one")
        alice.subscribe(f"{namespace}/orders", "uncovered")
        consumer = bob.subscribe(f"{namespace}/orders", "bob-1", initial_position=pulsar.InitialPosition.Earliest)
        assert consumer.receive(TIMEOUT_S * 1000).data() == b"one"
        for refused in (
            lambda: alice.create_producer(f"{namespace}/secret-plans"),
            lambda: alice.subscribe(f"{namespace}/orders", "bob-2"),
            lambda: bob.create_producer(f"{namespace}/orders"),
        ):
            with pytest.raises(pulsar.AuthorizationError):
                refused()
        with pytest.raises(pulsar.TopicNotFound):
            bob.subscribe(f"{namespace}/orders-missing", "bob-1")
        assert "bob-" in cli(
            secure, "acls", "remove", namespace, "bob", "read", "--topic", "orders", "--group", "bob-", "--prefixed"
        )
        wait_until(lambda: not consumer.is_connected(), "the consumer is disconnected")
    with Kafka(secure.address, **scram(f"{namespace}/alice")) as kafka:
        assert not is_allowed(lambda: kafka.write("secret-plans", numbered(1)))
    listed = secure.rest("GET", f"namespaces/{namespace}/acls")
    assert [(it["name"], it["operation"]) for it in listed] == [("*", "read"), ("*", "write"), ("secret-", "all")]
