"""Runs the servers of a fixture, with the same configuration for writing and for reading it."""

import base64
import json
import os
import subprocess
from collections.abc import Mapping
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from harness.cluster import Cluster
from harness.presets import variables, write_config
from harness.rest import call
from harness.security import SECRET
from harness.server import Server
from harness.waiting import TIMEOUT_S

from . import clock
from .releases import Release

STORE = '{ journal_file_size = "1 MiB", disk_reserve = "1 MiB", disk_enough = "64 MiB" }'
SERVICE = '{ max_message_size = "192 KiB", cursor_write_ms = 20, delay_buffer_entries = 16 }'
SETTINGS = f"""\
standalone.bookie = {STORE}
standalone.broker = {SERVICE}
bookie.max_message_size = "192 KiB"
bookie.store = {STORE}
broker.service = {SERVICE}
"""
# With this cache, 1 MiB of large entries starts a bulk file. No flush empties the journal before a kill.
LEVEL_7_SETTINGS = (
    variables("standalone_bookie", write_cache="4 MiB", flush_ms="600000")
    | variables("bookie_store", write_cache="4 MiB", flush_ms="600000")
    | variables("standalone_broker", object_write_interval_ms="5")
    | variables("broker_service", object_write_interval_ms="5")
)
# At the restart, the garbage of a fixture is due.
FREQUENT_SWEEPS = variables("standalone_offload", sweep_interval_s="1") | variables("broker_offload", sweep_interval_s="1")
BOOKIES = ["bookie-0", "bookie-1", "bookie-2"]
PEER_NAME = "west"
# The addresses that fixtures store. `redirect.c` maps them to the ports of the current run.
PEER_PULSAR, PEER_HTTP, PEER_KAFKA, OWN_PULSAR, OWN_HTTP = (f"127.0.0.1:{port}" for port in range(1, 6))


class Endpoints:
    """The URLs of a ready line, and `host:port` for each scheme."""

    def __init__(self, ready_line: str) -> None:
        urls = [word for word in ready_line.split() if "://" in word]
        self.url, self.http = urls[:2]
        self.addresses = dict(url.split("://") for url in urls)

    def rest(self, method: str, path: str, body: object = None) -> Any:
        return call(self.http, method, f"/admin/v2/{path}", body)


class Deployment(Endpoints, ExitStack):
    """A standalone server or a cluster in `directory`. At first only etcd runs. Leaving the `with` block kills all servers.

    The buckets are below `bucket_root`; without it there are none. From level 7 on, the tenants `stores-*` have their own
    bucket, and there can be a peer: a standalone server for geo-replication and mirrors, which has the storage class `object`.
    """

    def __init__(self, binary: str, directory: Path, kind: str, release: Release, bucket_root: Path | None) -> None:
        ExitStack.__init__(self)
        self.binary, self.directory, self.bucket_root = binary, directory, bucket_root
        self.settings = dict(LEVEL_7_SETTINGS) if release.level >= 7 else {}
        self.environment: dict[str, str] = {}
        self.last_bookie_settings: dict[str, str] = {}
        self.peer_server: Server | None = None
        offload = f'url = "file://{bucket_root}/bucket", deletion_lag_s = 0'
        if release.level >= 7:
            offload += f', stores = [{{ name = "own", tenants = ["stores-*"], url = "file://{bucket_root}/tenant-bucket" }}]'
        tables = [f"{role}.offload = {{ {offload} }}\n" for role in ("standalone", "broker") if bucket_root]
        self.config = write_config(directory, SETTINGS + "".join(tables))
        self.nodes: Server | Cluster
        if kind == "cluster":
            self.nodes = self.push(Cluster(binary, directory, config=self.config, broker_ports=release.ports, name="upgrade"))
            self.nodes.start_etcd()
        else:
            self.nodes = self.push(Server(binary, directory / "data", self.config, ports=release.ports))
        if release.level >= 8:
            (key := directory / "secrets.key").write_bytes(base64.b64encode(bytes(range(32))))
            # Packages and function state need the address of a worker, but do not call it.
            values = {"secrets_key_file": str(key), "function_workers": f"http://127.0.0.1:{self.own_port('http')}"}
            self.settings |= variables("standalone_broker", **values) | variables("broker_service", **values)

    def own_port(self, name: str) -> int:
        return self.nodes.port_of[name] if isinstance(self.nodes, Server) else self.nodes.ports["broker", name]

    def add_peer(self) -> None:
        """The peer starts and stops together with the other servers."""
        (self.directory / "peer").mkdir(exist_ok=True)
        text = f"standalone.bookie = {STORE}\nstandalone.offload.url = 'file://{self.bucket_root}/peer/bucket'\n"
        text += (
            f"standalone.broker = {{ replication_name = '{PEER_NAME}', storage_class = 'object', max_message_size = '192 KiB' }}"
        )
        config = write_config(self.directory / "peer", text)
        peer = self.push(Server(self.binary, self.directory / "peer/data", config, ports=("pulsar", "http", "kafka")))
        self.peer_server = peer
        own = [self.own_port(name) for name in ("pulsar", "http")]
        self.settings |= {f"REDIRECT_PORT_{n}": str(port) for n, port in enumerate([*peer.port_of.values(), *own], 1)}

    @property
    def peer(self) -> Endpoints:
        assert self.peer_server
        return Endpoints(self.peer_server.ready_line)

    def set_clock(self, now: int | None) -> None:
        """Applies to the processes that start later. `None` means the real time."""
        self.environment = self.settings | ({} if now is None else clock.environment(self.directory, now))

    def start(self, now: int | None) -> None:
        self.set_clock(now)
        if self.peer_server:
            self.peer_server.environment = self.environment
            self.peer_server.start()
        if isinstance(self.nodes, Cluster):
            # The broker starts last: until a bookie is ready, etcd holds the port of its previous run.
            for name in BOOKIES:
                self.nodes.settings = self.environment | (self.last_bookie_settings if name == BOOKIES[-1] else {})
                self.nodes.start_bookie(name)
        self.start_broker()

    def start_broker(self, settings: Mapping[str, str] | None = None) -> None:
        """Here and below, the broker of a standalone server is the whole server."""
        environment = self.environment | dict(settings or {})
        if isinstance(self.nodes, Server):
            self.nodes.environment = environment
            self.nodes.start()
        else:
            self.nodes.settings = environment
            self.nodes.start_broker("broker")
        Endpoints.__init__(self, self.nodes.ready_line)

    def stop_broker(self) -> None:
        if isinstance(self.nodes, Server):
            terminate(self.nodes)
        else:
            self.nodes.terminate("broker")

    def kill_broker(self) -> None:
        if isinstance(self.nodes, Server):
            self.nodes.kill()
        else:
            self.nodes.kill("broker")

    def stop(self) -> None:
        """Sends SIGTERM. etcd keeps running."""
        self.stop_broker()
        if isinstance(self.nodes, Cluster):
            for name in BOOKIES:
                self.nodes.terminate(name)
        if self.peer_server:
            terminate(self.peer_server)

    def kill(self) -> None:
        """Sends SIGKILL. etcd keeps running."""
        if isinstance(self.nodes, Server):
            self.nodes.kill()
        else:
            self.nodes.kill("broker", *BOOKIES)
        if self.peer_server:
            self.peer_server.kill()

    def cluster_level(self, *flags: str) -> str:
        """Runs `geminga admin cluster-level`. A standalone server must be stopped."""
        if isinstance(self.nodes, Server):
            place = f"--data-dir={self.nodes.data_dir}"
        else:
            config = self.directory / "admin.toml"
            config.write_text(f'broker = {{ cluster = "{self.nodes.name}", metadata.url = "etcd:{self.nodes.etcd_url}" }}')
            place = f"--config={config}"
        done = self.attempt("admin", "cluster-level", place, *flags)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def require_authentication(self) -> None:
        """Restarts the broker. It then accepts the tokens of `harness.security`, and `rest` no longer works.

        A standalone server is also raised to the newest level, so that the old rules are checked at both levels.
        """
        (key := self.directory / "secret.key").write_bytes(SECRET)
        role = "standalone" if isinstance(self.nodes, Server) else "broker"
        self.stop_broker()
        if isinstance(self.nodes, Server):
            self.cluster_level("--raise")
        self.start_broker(variables(f"{role}_auth", token_secret_key_file=str(key), super_users="admin"))

    def attempt(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        """Runs `geminga` in the fixture's directory, with the clock of the servers."""
        command, environment = [self.binary, *arguments], os.environ | self.environment
        return subprocess.run(command, cwd=self.directory, env=environment, capture_output=True, text=True, timeout=5 * TIMEOUT_S)

    def geminga(self, *arguments: str) -> Any:
        """Runs a command that talks to the broker and must succeed. Returns its output as JSON."""
        done = self.attempt(*arguments, f"--http={self.http}", "--output=json")
        assert done.returncode == 0, f"geminga {' '.join(arguments)}: {done.stdout}{done.stderr}"
        return json.loads(done.stdout)


def terminate(server: Server) -> None:
    server.stop(TIMEOUT_S)
    assert server.process.returncode == 0, f"exit status {server.process.returncode} after SIGTERM"
