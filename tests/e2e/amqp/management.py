"""A client of RabbitMQ's management API."""

import base64
import json
from dataclasses import dataclass
from typing import Any
from urllib.error import HTTPError
from urllib.request import Request, urlopen

from harness.names import unique
from harness.waiting import TIMEOUT_S, wait_until

ALL = {"configure": ".*", "write": ".*", "read": ".*"}


@dataclass
class Api:
    """`address` is that of the server's AMQP port."""

    url: str
    address: str
    user: str = "guest"
    password: str = "guest"

    def attempt(self, method: str, path: str, body: object = None) -> tuple[int, Any]:
        login = base64.b64encode(f"{self.user}:{self.password}".encode()).decode()
        headers = {"Authorization": f"Basic {login}", "Content-Type": "application/json"}
        request = Request(f"{self.url}/api/{path}", None if body is None else json.dumps(body).encode(), headers, method=method)
        try:
            response = urlopen(request, timeout=TIMEOUT_S)
        except HTTPError as error:
            response = error
        with response:
            return response.status, json.loads(response.read() or "null")

    def status(self, method: str, path: str, body: object = None) -> int:
        return self.attempt(method, path, body)[0]

    def __call__(self, method: str, path: str, body: object = None) -> Any:
        status, answer = self.attempt(method, path, body)
        assert status < 300, f"{method} {path}: {status} {answer}"
        return answer

    def await_fields(self, path: str, **fields: object) -> Any:
        """RabbitMQ's stats are late."""

        def matching() -> Any:
            found = self("GET", path)
            return all(found.get(name) == value for name, value in fields.items()) and found

        return wait_until(matching, f"{path} has {fields}")

    def policy(self, pattern: str, definition: dict[str, object], **fields: object) -> str:
        self("PUT", f"policies/%2F/{(name := unique('policy'))}", {"pattern": pattern, "definition": definition, **fields})
        return name

    def new_user(self, tags: str = "management", **permission: str) -> "Api":
        self("PUT", f"users/{(name := unique('user'))}", {"password": "secret", "tags": tags})
        if permission:
            self("PUT", f"permissions/%2F/{name}", permission)
        return Api(self.url, self.address, name, "secret")
