"""Runs `geminga admin mirror` on the default namespace."""

import subprocess
from typing import Any

from harness.names import NAMESPACE
from harness.server import Server
from harness.waiting import TIMEOUT_S, wait_until


class Mirror:
    def __init__(self, server: Server) -> None:
        self.server = server

    def attempt(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        command = [self.server.binary, *arguments, "--http", self.server.http]
        return subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT_S)

    def run(self, verb: str, *arguments: str) -> str:
        done = self.attempt("admin", "mirror", verb, NAMESPACE, *arguments)
        assert done.returncode == 0, done.stderr
        return done.stdout

    def refusal(self, verb: str, *arguments: str) -> str:
        done = self.attempt("admin", "mirror", verb, NAMESPACE, *arguments)
        assert done.returncode != 0, done.stdout
        return done.stderr

    def topics(self) -> dict[str, Any]:
        return {topic["name"]: topic for topic in self.server.rest("GET", f"namespaces/{NAMESPACE}/mirror")["topics"]}

    def catch_up(self, *topics: str) -> None:
        wait_until(lambda: all(self.topics()[topic]["lag"] == 0 for topic in topics), "the mirror has caught up")
