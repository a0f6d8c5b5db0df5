"""Permissions per topic filter, imported from Mosquitto's ACL file."""

import re
import shlex
import subprocess
from collections.abc import Iterator
from contextlib import closing
from urllib.request import Request, urlopen

import pulsar
import pytest

from benchmarks import mosquitto
from harness import tools
from harness.names import unique
from harness.processes import capture
from harness.security import token
from harness.server import Server
from harness.waiting import TIMEOUT_S

from .clients import NOT_AUTHORIZED, Client, Mqtt, Refused, will

USERS, PASSWORD = ("backend", "sensor", "auditor"), "secret"
NO_SUBSCRIPTION = 0x11
GUIDE = (tools.GUIDES / "move-from-mosquitto.md").read_text()
ACL_FILE = GUIDE.split("```text\n")[1].split("```")[0]


def follow_the_guide(server: Server) -> None:
    (server.root / "mosquitto.acl").write_text(ACL_FILE)
    (server.root / "admin.token").write_text(server.token)
    (passwords := server.root / "mosquitto.passwd").touch(0o600)
    for user, kind in zip(USERS, ("sha512-pbkdf2", "sha512-pbkdf2", "sha512"), strict=True):
        tools.output(tools.mosquitto() / "bin/mosquitto_passwd", "-H", kind, "-b", passwords, user, PASSWORD)
    for command in re.findall(r"^geminga (admin .*)$", GUIDE, re.MULTILINE):
        arguments = [server.binary, *shlex.split(command), "--http", server.http, "--token-file", "admin.token"]
        subprocess.run(arguments, cwd=server.root, check=True, timeout=TIMEOUT_S)


@pytest.fixture(scope="module")
def addresses(
    request: pytest.FixtureRequest, is_reference: bool, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[list[str]]:
    if not is_reference:
        follow_the_guide(server := request.getfixturevalue("secure"))
        server.rest("PUT", "namespaces/public/default/property/mqtt.drop-denied-publishes/true")
        yield [server.address]
        return
    root = tmp_path_factory.mktemp("mosquitto")
    (root / "acl").write_text(ACL_FILE)
    with mosquitto.standalone(root, more_settings=f"user root\nmax_queued_messages 1000\nacl_file {root}/acl\n") as service:
        yield [service.address]


def login(mqtt: Mqtt, user: str, name: str | None = None, version: int = 5) -> Client:
    return mqtt.client(name, version, login=(user, PASSWORD))


def test_a_device_writes_and_reads_only_its_own_names(mqtt: Mqtt, version: int) -> None:
    backend, neighbour = login(mqtt, "backend"), login(mqtt, "sensor")
    device = login(mqtt, "sensor", version=version)
    own, foreign = (f"devices/{it.name}/commands" for it in (device, neighbour))
    for name in (foreign, own):
        backend.publish(name, b"retained", retain=True)
    assert device.subscribe("#").message().topic == own
    for name in (foreign, own):
        backend.publish(name, b"live")
    assert ((message := device.message()).topic, message.payload) == (own, b"live")
    backend.subscribe(f"devices/{device.name}/state")
    assert neighbour.try_publish(f"devices/{device.name}/state", b"forged") == NOT_AUTHORIZED
    assert neighbour.try_publish(foreign, b"read only") == NOT_AUTHORIZED
    device.publish(f"devices/{device.name}/state", b"genuine")
    assert backend.receive(1) == [b"genuine"]


@pytest.mark.parametrize(("version", "qos"), [(4, 0), (4, 1), (4, 2), (5, 0)])
def test_a_denied_publish_is_dropped_and_the_device_stays(mqtt: Mqtt, version: int, qos: int) -> None:
    device = login(mqtt, "sensor", version=version)
    backend = login(mqtt, "backend").subscribe(f"devices/{device.name}/#")
    device.publish(f"devices/{device.name}/commands", b"denied", qos=qos)
    device.publish(f"devices/{device.name}/state", b"allowed", qos=qos)
    assert backend.receive(1) == [b"allowed"]


def test_dropped_publishes_are_counted_and_logged_and_can_be_refused_instead(secure: Server, mqtt: Mqtt) -> None:
    def denied() -> float:
        request = Request(f"{secure.http}/metrics/", headers={"Authorization": f"Bearer {secure.token}"})
        with urlopen(request, timeout=TIMEOUT_S) as page:
            counted = re.search(r"^geminga_mqtt_messages_denied_total.* (\S+)$", page.read().decode(), re.MULTILINE)
        assert counted
        return float(counted[1])

    setting = "namespaces/public/default/property/mqtt.drop-denied-publishes"
    before = denied()
    device = login(mqtt, "sensor", version=4)
    device.publish("forbidden", b"x")
    assert denied() == before + 1 and "that its client may not publish" in secure.log.read_text()
    secure.rest("PUT", f"{setting}/false")
    try:
        device.paho.publish("forbidden", b"x", 1)
        device.await_disconnect()
    finally:
        secure.rest("PUT", f"{setting}/true")


def test_an_import_of_passwords_names_the_lines_that_it_leaves_out(secure: Server, mqtt: Mqtt) -> None:
    known = (secure.root / "mosquitto.passwd").read_text().splitlines()[0].partition(":")[2]
    (secure.root / "more.passwd").write_text(f"new:{known}\nmodern:$argon2id$v=19$m=1,t=1,p=1$YQ$YQ\nsensor:{known}\n")
    arguments = ["users", "import-mosquitto", "public", str(secure.root / "more.passwd"), "--http", secure.http]
    status, output = capture(secure.binary, "admin", *arguments, "--token-file", str(secure.root / "admin.token"))
    assert status and all(it in output for it in ("line 2", "Created 1 user", "keep their passwords: sensor")), output
    login(mqtt, "new")
    with pytest.raises(Refused):
        mqtt.client(login=("new", "wrong"))


def test_a_denial_wins(mqtt: Mqtt) -> None:
    backend, root = login(mqtt, "backend"), f"devices/{unique('device')}"
    auditor = login(mqtt, "auditor").subscribe(f"{root}/#")
    for leaf in ("commands", "state"):
        backend.publish(f"{root}/{leaf}", b"x")
    assert auditor.message().topic == f"{root}/state"


def test_wills_groups_and_delays_obey_the_rules(secure: Server, mqtt: Mqtt) -> None:
    name = unique("device")
    backend = login(mqtt, "backend").subscribe(f"devices/{name}/state")
    with pytest.raises(Refused):
        mqtt.client(name, login=("sensor", PASSWORD), will=will("devices/other/state"))
    device = mqtt.client(name, login=("sensor", PASSWORD), will=will(f"devices/{name}/state"))
    assert [device.try_subscribe(f"$share/g/devices/{it}/commands") for it in (name, "+")] == [1, NOT_AUTHORIZED]
    assert [device.try_publish(f"$delayed/60/devices/{it}/state", b"x") for it in (name, "other")] == [0, NOT_AUTHORIZED]
    device.crash()
    assert backend.receive(1) == [b"will"]
    assert login(mqtt, "sensor", "+").try_publish("devices/other/state", b"x") == NOT_AUTHORIZED


def test_a_deleted_user_has_no_will(secure: Server, mqtt: Mqtt) -> None:
    user, topic = unique("user"), f"devices/{unique('device')}/state"
    secure.rest("PUT", f"tenants/public/users/{user}", {"password": PASSWORD})
    secure.rest(
        "POST", "namespaces/public/default/acls", [{"resource": "mqtt-topic", "name": topic, "role": user, "operation": "write"}]
    )
    backend = login(mqtt, "backend").subscribe(topic)
    device = mqtt.client(login=(user, PASSWORD), will=will(topic))
    secure.rest("DELETE", f"tenants/public/users/{user}")
    device.await_disconnect()
    # A connection with the same client id waits for the will.
    login(mqtt, "backend", device.name)
    assert backend.drain(topic) == []


def test_a_session_outlasts_the_permission_for_its_group(secure: Server, mqtt: Mqtt) -> None:
    name, acls = unique("device"), "namespaces/public/default/acls"
    jobs, commands = (
        [{"resource": "mqtt-topic", "name": "jobs", "role": "sensor", "operation": "read"}],
        f"devices/{name}/commands",
    )
    secure.rest("POST", acls, jobs)
    mqtt.client(name, login=("sensor", PASSWORD), persistent=True).subscribe("$share/g/jobs").subscribe(commands).close()
    secure.rest("POST", f"{acls}/remove", jobs)
    login(mqtt, "backend").publish(commands, b"x")
    device = mqtt.client(name, login=("sensor", PASSWORD), persistent=True)
    assert (device.receive(1), device.unsubscribe("$share/g/jobs")) == ([b"x"], [NO_SUBSCRIPTION])


def test_a_restricted_device_cannot_read_the_topic_through_pulsar(secure: Server, mqtt: Mqtt) -> None:
    login(mqtt, "sensor")
    secure.rest("POST", "namespaces/public/default/permissions/sensor", ["consume"])
    with closing(pulsar.Client(secure.url, authentication=pulsar.AuthenticationBasic("sensor", PASSWORD))) as client:
        client.subscribe(unique("topic"), "s")
        for topic in ("mqtt", "mqtt-partition-0"):
            with pytest.raises(pulsar.AuthorizationError):
                client.subscribe(topic, "s")


def test_imported_patterns_leave_out_the_tokens_of_other_tenants(secure: Server, mqtt: Mqtt) -> None:
    namespace = secure.create_tenant(unique("shop"))
    tenant = namespace.split("/")[0]
    (secure.root / "patterns.acl").write_text("user gateway\ntopic read status\npattern read devices/%c/commands\n")

    def imported(*flags: str) -> str:
        arguments = ["acls", "import-mosquitto", namespace, "patterns.acl", "--http", secure.http, "--token-file", "admin.token"]
        return subprocess.check_output(
            [secure.binary, "admin", *arguments, *flags], cwd=secure.root, text=True, timeout=TIMEOUT_S
        )

    def open_rules() -> list[str]:
        return [it["text"] for it in secure.rest("GET", "doctor")["findings"] if it["cause"] == "acl_open_to_all"]

    assert "such as gateway" in imported("--pattern-role=fleet")
    secure.rest("PUT", f"tenants/{tenant}/users/later", {"password": PASSWORD})
    for allowed in ((f"{namespace}/later", PASSWORD), (namespace, token("fleet"))):
        device = mqtt.client(login=allowed)
        assert device.try_subscribe(f"$share/g/devices/{device.name}/commands") == 1
    with pytest.raises(Refused):
        mqtt.client(login=(namespace, token("stranger")))
    assert not open_rules()
    assert "leave out" not in imported("--pattern-role=*")
    mqtt.client(login=(namespace, token("stranger")))
    (text,) = open_rules()
    assert namespace in text and "devices/%c/commands" in text
