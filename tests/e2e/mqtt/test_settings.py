"""The broker refuses the changes that MQTT would ignore, or that would end its sessions."""

from pathlib import Path

from harness.names import TOPICS
from harness.processes import capture
from harness.rest import request
from harness.server import Server

from .clients import Mqtt

PROPERTY = "namespaces/public/default/property"


def test_a_change_that_cannot_work_is_refused(server: Server) -> None:
    with Mqtt(server.address) as mqtt:
        mqtt.client().publish("first", b"creates the topic")
    server.rest("PUT", f"{TOPICS}/whole")
    for method, path, body in (
        ("POST", f"{TOPICS}/mqtt/partitions", "8"),
        ("PUT", f"{TOPICS}/mqtt/properties", '{"mqtt.partitions": "2"}'),
        ("DELETE", f"{TOPICS}/mqtt/properties?key=mqtt.partitions", None),
        ("PUT", f"{PROPERTY}/mqtt.offline-hold-bytes/1GB", None),
        ("PUT", f"{PROPERTY}/mqtt.copy.alarms/a%23", None),
        ("PUT", f"{PROPERTY}/mqtt.copy.whole/a", None),
    ):
        assert request(server.http, method, f"/admin/v2/{path}", body)[0] == 412, path


def test_an_import_drops_denied_publishes_only_on_request(server: Server, tmp_path: Path) -> None:
    namespace = server.create_tenant("imported")
    (acls := tmp_path / "acl").write_text("user a\ntopic read status\n")
    for flags, expected in (([], None), (["--drop-denied-publishes"], "true")):
        arguments = ["acls", "import-mosquitto", namespace, str(acls), *flags, "--http", server.http]
        assert capture(server.binary, "admin", *arguments)[0] == 0
        assert server.rest("GET", f"namespaces/{namespace}/properties").get("mqtt.drop-denied-publishes") == expected
