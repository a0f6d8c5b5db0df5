"""A package, and the values and counters of a function."""

import base64
from urllib.request import Request, urlopen

from harness.rest import call, get_text
from harness.waiting import TIMEOUT_S

from .. import traffic
from ..deployment import Deployment

FILE = "".join(f"{number}," for number in range(1000))


def package(name: str) -> str:
    return f"/admin/v3/packages/function/{name}/main/count/1"


def value(name: str, key: str) -> str:
    return f"/admin/v3/functionState/{name}/main/count/value?key={key}"


def read(server: Deployment, name: str, key: str) -> bytes:
    return base64.b64decode(call(server.http, "GET", value(name, key))["value"])


def write(server: Deployment, name: str) -> None:
    traffic.create_namespace(server, name)
    fields = {"file": FILE, "metadata": '{"contact": "billing"}'}
    form = "".join(f'--X\r\nContent-Disposition: form-data; name="{key}"\r\n\r\n{text}\r\n' for key, text in fields.items())
    headers = {"Content-Type": "multipart/form-data; boundary=X"}
    urlopen(Request(server.http + package(name), f"{form}--X--\r\n".encode(), headers), timeout=TIMEOUT_S).close()
    call(server.http, "PUT", value(name, "last"), 42)
    call(server.http, "POST", value(name, "total"), 3)


def after_upgrade(server: Deployment, name: str, saved: None) -> None:
    call(server.http, "POST", value(name, "total"), 4)
    after_restart(server, name, saved)


def after_restart(server: Deployment, name: str, saved: None) -> None:
    assert get_text(server.http + package(name)) == FILE
    assert call(server.http, "GET", f"{package(name)}/metadata")["contact"] == "billing"
    assert (read(server, name, "last"), int.from_bytes(read(server, name, "total"), "big")) == (b"42", 7)
