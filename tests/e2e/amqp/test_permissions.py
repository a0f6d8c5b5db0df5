"""RabbitMQ's users and permissions, and who may use the management API."""

import base64
import hashlib
import json
import re
from collections.abc import Iterator

import pika
import pytest
from pika.exceptions import AMQPConnectionError

from harness.names import unique
from harness.rest import get_text
from harness.security import token
from harness.server import Server
from harness.waiting import wait_until

from .clients import ACCESS_REFUSED, Amqp, Channel
from .management import ALL, Api

# Any role may call these. They show only what it has access to.
OPEN = (
    r"overview|whoami|cluster-name|health/.*|vhosts|queues(/detailed)?|unloaded-queues|exchanges|bindings|policies"
    r"|connections(/username/.*)?|channels|consumers"
)
EMPTY = r".*(parameters|operator-policies|-limits|topic-permissions|feature-flags).*|extensions"


@pytest.fixture
def amqp(administrator: Api) -> Iterator[Amqp]:
    with Amqp(administrator.address) as clients:
        yield clients


def login(amqp: Amqp, user: Api) -> Channel:
    return amqp.channel(credentials=pika.PlainCredentials(user.user, user.password))


def test_patterns_decide_what_a_user_may_do(administrator: Api, amqp: Amqp, channel: Channel) -> None:
    own, patterns = unique("own"), {"configure": "^own", "write": "^own|^amq.default$", "read": "^own|^amq.topic$"}
    user, foreign = administrator.new_user(**patterns), channel.queue()
    assert administrator("GET", f"permissions/%2F/{user.user}") == patterns | {"user": user.user, "vhost": "/"}
    limited = login(amqp, user)
    limited.queue_bind(limited.queue(own), "amq.topic", "a")
    limited.publish(own, b"x")
    limited.publish(foreign, b"y")
    assert (limited.drain(own), channel.drain(foreign)) == ([b"x"], [b"y"])
    for denied in (
        limited.queue,
        lambda: limited.get(foreign),
        lambda: limited.queue_delete(foreign),
        lambda: limited.queue_bind(own, "amq.direct"),
        lambda: limited.publish("a", b"x", exchange="amq.topic"),
        lambda: limited.queue(unique("own"), x_dead_letter_exchange="amq.fanout"),
    ):
        with limited.refused(ACCESS_REFUSED):
            denied()
    assert user.status("PUT", f"queues/%2F/{unique('own')}", {"durable": True}) == 201
    assert user.status("DELETE", f"queues/%2F/{foreign}") == user.status("GET", "users") == 401
    assert user.status("PUT", "policies/%2F/p", {"pattern": "a", "definition": {"max-length": 1}}) == 401


def test_a_user_needs_a_permission_and_ends_with_its_deletion(administrator: Api, amqp: Amqp) -> None:
    user = administrator.new_user("monitoring")
    assert administrator("GET", f"users/{user.user}")["tags"] == ["monitoring"] and user("GET", "whoami")["name"] == user.user
    with pytest.raises(AMQPConnectionError):
        login(amqp, user)
    administrator("PUT", f"permissions/%2F/{user.user}", ALL)
    channel = login(amqp, user)
    administrator("DELETE", f"users/{user.user}")
    with pytest.raises(AMQPConnectionError):
        channel.wait(lambda: False, "the connection is closed")
    assert user.user not in [it["user"] for it in administrator("GET", "permissions")]
    wait_until(lambda: user.status("GET", "whoami") == 401, "the login fails")


def test_an_imported_hash_keeps_the_password(administrator: Api) -> None:
    name, salt = unique("user"), b"salt"
    hashed = base64.b64encode(salt + hashlib.sha256(salt + b"secret").digest()).decode()
    administrator("PUT", f"users/{name}", {"password_hash": hashed, "tags": "administrator"})
    statuses = [Api(administrator.url, "", name, password).status("GET", "users") for password in ("secret", "wrong", hashed)]
    assert statuses == [200, 401, 401]


def test_an_empty_hash_turns_off_the_password(administrator: Api) -> None:
    user = administrator.new_user("administrator")
    assert user.status("GET", "users") == 200
    administrator("PUT", f"users/{user.user}", {"password_hash": "", "tags": "administrator"})
    wait_until(lambda: user.status("GET", "users") == 401, "the login fails")
    assert Api(user.url, "", user.user, "").status("GET", "users") == 401
    assert administrator("GET", f"users/{user.user}")["tags"] == ["administrator"]
    administrator("PUT", f"users/{user.user}", {"password": user.password, "tags": "administrator"})
    assert user.status("GET", "users") == 200
    assert administrator.status("PUT", f"users/{unique('user')}", {"password_hash": "", "tags": ""}) == 201


def test_a_change_of_a_user_keeps_what_it_leaves_out(secure: Server, administrator: Api) -> None:
    user = administrator.new_user("administrator,monitoring")
    secure.rest("PUT", f"tenants/public/users/{user.user}/accessKeys/{user.user}", {"secret": "secret"})
    administrator("PUT", f"users/{user.user}", {"password": "new"})
    user.password = "new"
    administrator("POST", "definitions", {"users": administrator("GET", "definitions")["users"]})
    assert user("GET", f"users/{user.user}")["tags"] == ["administrator", "monitoring"]
    for field in ("tags", "password", "password_hash"):
        assert administrator.status("PUT", f"users/{user.user}", {field: 1}) == 400
    administrator("PUT", f"users/{user.user}", {"password_hash": ""})
    (listed,) = (it for it in secure.rest("GET", "tenants/public/users") if it["name"] == user.user)
    assert (listed["iterations"], listed["accessKeys"], listed["isAdministrator"]) == ({}, [user.user], True)


def test_each_tenant_can_import_the_root_virtual_host(secure: Server, administrator: Api, amqp: Amqp, channel: Channel) -> None:
    secure.create_tenant(tenant := unique("shop"))
    secure.rest("PUT", f"tenants/{tenant}/users/{tenant}-admin", {"password": "secret"})
    own, queue = Api(secure.http, secure.address, f"{tenant}/{tenant}-admin", "secret"), channel.queue(durable=True)
    definitions = {
        "vhosts": [{"name": "/"}],
        "users": [{"name": "app", "password": "secret", "tags": []}],
        "permissions": [ALL | {"user": "app", "vhost": "/"}],
        "queues": [{"name": queue, "vhost": "/", "durable": True}],
    }
    assert own.status("GET", "queues/%2F") == 401
    own("POST", "definitions", definitions)
    application = login(amqp, Api(secure.http, secure.address, f"{tenant}/app", "secret"))
    application.publish(queue, b"own")
    assert (channel.drain(queue), application.drain(queue)) == ([], [b"own"])
    assert secure.rest("GET", f"persistent/{tenant}/default") == [f"persistent://{tenant}/default/{queue}"]
    assert [(it["name"], it["vhost"]) for it in own("GET", "definitions")["queues"]] == [(queue, "/")]
    own("POST", "definitions", own("GET", "definitions"))
    assert own.status("PUT", "vhosts/public%2Fdefault") == 401


def test_another_tenant_gets_nothing_from_any_route(secure: Server, administrator: Api, channel: Channel) -> None:
    secure.create_tenant(tenant := unique("other"))
    stranger, anonymous = Api(secure.http, "", "token", token(f"{tenant}-admin")), Api(secure.http, "", "nobody", "wrong")
    queue = channel.bound("amq.topic", "key", name=unique("private"))
    channel.consume(queue)
    paths = json.loads(get_text(f"{secure.http}/openapi.json"))["paths"]
    routes = [(method.upper(), path[5:]) for path, methods in paths.items() if path.startswith("/api/") for method in methods]
    assert len(routes) > 50
    values = {"vhost": "%2F", "source": "amq.topic", "key": "key", "user": "guest"}
    body = ALL | {"type": "topic", "password": "p", "count": 1, "ackmode": "ack_requeue_false"}
    for method, template in routes:
        path = re.sub(r"{(\w+)}", lambda found: values.get(found[1], queue), template)
        assert anonymous.status(method, path) == 401, template
        status, answer = stranger.attempt(method, path, None if method == "GET" else body)
        if re.fullmatch(f"{OPEN}|{EMPTY}", path):
            assert queue not in json.dumps(answer) and "guest" not in json.dumps(answer), template
        else:
            assert status == (404 if template.startswith(("connections/", "channels/")) else 401), (
                f"{method} {template}: {answer}"
            )
