"""A standalone server that can be killed and started again on the same ports and data directory."""

import os
import ssl
import subprocess
import time
from collections.abc import Mapping, Sequence
from pathlib import Path

from .names import unique
from .object_class import object_class
from .ports import free_port
from .processes import assert_no_panic, read_ready_line
from .rest import Admin
from .waiting import TIMEOUT_S

PLAIN_PORTS = ("pulsar", "http")
TLS_PORTS = ("pulsar-tls", "https")


class Server:
    """`geminga standalone` on loopback. A `with` block starts it, kills it, and checks its log for panics.

    `ports` has the NAME of each flag `--NAME-port`. `token` is for `rest`. The parent of `data_dir` is `root`.
    """

    process: subprocess.Popen[str]

    def __init__(
        self,
        binary: str | Path,
        data_dir: str | Path,
        config: str | Path | None = None,
        log: str | Path | None = None,
        flags: Sequence[str] = (),
        ports: Sequence[str] = PLAIN_PORTS,
        environment: Mapping[str, str] | None = None,
        token: str = "",
    ) -> None:
        self.binary, self.data_dir, self.config = str(binary), str(data_dir), config
        self.root, self.log = Path(data_dir).parent, Path(log or f"{data_dir}.log")
        self.flags, self.token = list(flags), token
        self.environment = object_class("standalone", data_dir) | dict(environment or {})
        self.port_of = {name: free_port() for name in ports}
        self.ready_line = self.url = self.http = ""
        self.starts: list[float] = []  # The duration of each start, in seconds.

    def __enter__(self) -> "Server":
        return self.start()

    def __exit__(self, *_: object) -> None:
        self.kill()
        assert_no_panic(self.log)

    def start(self, limit: float = TIMEOUT_S) -> "Server":
        """Raises `RuntimeError` if the server refuses to start."""
        command = [self.binary, "standalone", "--data-dir", self.data_dir, *self.flags]
        command += [f"--{name}-port={port}" for name, port in self.port_of.items()]
        command += ["--config", str(self.config)] if self.config else []
        begun = time.monotonic()
        with self.log.open("ab") as log:
            self.process = subprocess.Popen(
                command, env=os.environ | self.environment, stdout=subprocess.PIPE, stderr=log, text=True
            )
        self.ready_line = read_ready_line(self.process, self.log, limit)
        self.url, self.http = self.ready_line.split()[1:3]
        self.starts.append(time.monotonic() - begun)
        return self

    @property
    def is_running(self) -> bool:
        return hasattr(self, "process") and self.process.poll() is None

    def kill(self) -> None:
        """Sends SIGKILL, if the server runs."""
        if self.is_running:
            self.process.kill()
            self.process.wait()

    def stop(self, limit: float = 10) -> float:
        """Sends SIGTERM, and returns the seconds until the exit."""
        begun = time.monotonic()
        self.process.terminate()
        try:
            self.process.wait(limit)
        finally:
            self.kill()
        return time.monotonic() - begun

    def restart(self) -> None:
        """Kills the server with SIGKILL and starts it again."""
        self.kill()
        self.start()

    def address_of(self, port_name: str) -> str:
        return f"127.0.0.1:{self.port_of[port_name]}"

    @property
    def address(self) -> str:
        """The address of the first of `ports`."""
        return self.address_of(next(iter(self.port_of)))

    @property
    def tls_address(self) -> str:
        """Where the protocol of `address` accepts TLS."""
        name, port = next(iter(self.port_of.items()))
        return f"localhost:{self.port_of.get(f'{name}-tls', port)}"

    @property
    def rest(self) -> Admin:
        return Admin(self.http, self.token, self.tls_context() if self.http.startswith("https") else None)

    def tls_context(self, with_certificate: bool = False) -> ssl.SSLContext:
        """Uses the files of `security.write_files` in `root`. The client certificate has the role `app`."""
        context = ssl.create_default_context(cafile=self.root / "ca.pem")
        if with_certificate:
            context.load_cert_chain(self.root / "app.pem", self.root / "app.key")
        return context

    def create_tenant(self, tenant: str) -> str:
        """Creates a tenant, whose admin role is `TENANT-admin`, with one namespace. Returns the namespace."""
        self.rest("PUT", f"tenants/{tenant}", {"allowedClusters": ["standalone"], "adminRoles": [f"{tenant}-admin"]})
        self.rest("PUT", f"namespaces/{tenant}/main")
        return f"{tenant}/main"

    def tenant_with_quota(self, **quota: int) -> tuple[str, str]:
        """Returns the admin role and the namespace of a new tenant."""
        tenant = unique("tenant")
        namespace = self.create_tenant(tenant)
        self.rest("POST", f"tenants/{tenant}/quota", quota)
        return f"{tenant}-admin", namespace
