"""A cluster from `geminga cluster up --secure`, with the interface of `server.Server`, and its clients' credentials."""

import re
import ssl
import time
import urllib.request
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pulsar
from cluster import Cluster

READY = re.compile(r"^ready: (pulsar\+ssl://\S+) (https://\S+) dir ", re.MULTILINE)


@dataclass(frozen=True)
class Credentials:
    """The files with which a client verifies the broker and authenticates."""

    ca_file: Path
    token_file: Path

    def python_options(self) -> dict[str, Any]:
        """Arguments for `pulsar.Client`."""
        return {
            "tls_trust_certs_file_path": str(self.ca_file),
            "tls_validate_hostname": True,
            "authentication": pulsar.AuthenticationToken(self.token_file.read_text()),
        }

    def go_flags(self) -> list[str]:
        """Flags for tests/go/scenario."""
        return ["-ca", str(self.ca_file), "-token", str(self.token_file)]

    def send(self, request: urllib.request.Request) -> None:
        request.add_header("Authorization", f"Bearer {self.token_file.read_text()}")
        urllib.request.urlopen(request, timeout=10, context=ssl.create_default_context(cafile=self.ca_file)).close()


class SecureCluster:
    """etcd, three bookies and a broker with mutual TLS. A kill ends the broker and one bookie, in turn."""

    def __init__(self, binary: str, directory: str, etcd: str, config: str | None) -> None:
        self.cluster = Cluster(binary, directory, etcd)
        self.flags = ["--secure", "--etcd", etcd, "--pulsar-port", "0", "--http-port", "0"]
        self.flags += ["--config", config] if config else []
        security = Path(directory, "security")
        self.credentials = Credentials(security / "ca.crt", security / "admin.token")
        self.url = self.http = ""
        self.starts: list[float] = []

    def start(self) -> "SecureCluster":
        begun = time.monotonic()
        succeeded, output = self.cluster.run("up", *self.flags)
        ready = READY.search(output)
        if not succeeded or not ready:
            raise RuntimeError(f"cluster up: {output}\n{self.cluster.run('logs')[1]}")
        self.url, self.http = ready.groups()
        self.starts.append(time.monotonic() - begun)
        return self

    def kill(self) -> None:
        self.cluster.kill("broker")
        self.cluster.kill(f"bookie-{len(self.starts) % self.cluster.bookies}")

    def stop(self) -> float:
        """Stops the processes that still run, and returns how long that took."""
        begun = time.monotonic()
        if Path(self.cluster.dir, "cluster.json").exists():
            self.cluster.down()
        return time.monotonic() - begun
