"""Stands in for a container engine and its network: each process gets a loopback address and a read-only root."""

import itertools
import json
import os
import shutil
import signal
import socket
import subprocess
import threading
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

from harness.waiting import wait_until

ROOT = Path(__file__).resolve().parents[3]
ANY_ADDRESS = "0.0.0.0"
LOCALHOST = "127.0.0.1 localhost\n"


def run(*command: Any, **options: Any) -> str:
    """Runs a command that must succeed, and returns its standard output."""
    done = subprocess.run([str(word) for word in command], capture_output=True, text=True, timeout=120, **options)
    assert done.returncode == 0, f"{command} failed:\n{done.stdout}{done.stderr}"
    return done.stdout


def tool(name: str) -> Path:
    path = shutil.which(name)
    assert path, f"{name} is not on PATH"
    return Path(path).resolve()


def eventually(check: Callable[[], object]) -> None:
    """Repeats a check until it raises nothing."""
    wait_until(lambda: check() or True, "a check passes", ignoring=(AssertionError, OSError))


@dataclass
class Container:
    name: str
    address: str
    command: list[str]
    # Both map a path in the container to one outside. Only volumes are writable.
    files: dict[str, Path]
    volumes: dict[str, Path] = field(default_factory=dict)
    environment: dict[str, str] = field(default_factory=dict)
    directory: str = "/"


@dataclass
class Process:
    name: str
    wrapper: subprocess.Popen[bytes]
    pid: int

    def stop(self) -> None:
        """Sends SIGTERM to the container's first process, which must exit cleanly."""
        os.kill(self.pid, signal.SIGTERM)
        status = self.wrapper.wait(60)
        assert status == 0, f"{self.name} exited with status {status}"


class Sandbox:
    def __init__(self, work: Path, binary: Path, etcd: Path) -> None:
        self.work, self.binary, self.etcd = work, binary, etcd
        self.serial = itertools.count(2)
        self.logs = self.directory("logs")
        # The test resolves names in the first file, and containers in the second.
        self.host_names, self.container_names = work / "hosts", work / "container-hosts"
        self.host_names.write_text(LOCALHOST)
        self.container_names.write_text(LOCALHOST)

    def directory(self, name: str) -> Path:
        path = self.work / name
        path.mkdir(parents=True, exist_ok=True)
        return path

    def address(self) -> str:
        return f"127.0.1.{next(self.serial)}"

    def publish(self, name: str, address: str) -> None:
        """Gives an address a DNS name that only containers can resolve."""
        with self.container_names.open("a") as file:
            file.write(f"{address} {name}\n")

    def join_network(self) -> None:
        """Lets the test resolve the names that have been published so far."""
        self.host_names.write_text(self.container_names.read_text())

    def arguments(self, container: Container) -> list[str]:
        words = ["bwrap", "--unshare-user", "--uid", "65532", "--gid", "65532", "--cap-drop", "ALL", "--unshare-pid"]
        words += ["--as-pid-1", "--ro-bind", "/proc", "/proc", "--dev", "/dev", "--clearenv", "--setenv", "PATH", "/usr/bin"]
        for path in ("/lib", "/lib64", "/usr/lib", "/etc/ssl/certs", "/sys"):
            words += ["--ro-bind-try", path, path]
        for inside, outside in {"/etc/hosts": self.container_names, **container.files}.items():
            words += ["--ro-bind", str(outside), inside]
        for inside, outside in container.volumes.items():
            words += ["--bind", str(outside), inside]
        for name, value in container.environment.items():
            words += ["--setenv", name, value]
        return [*words, "--dir", container.directory, "--chdir", container.directory, "--remount-ro", "/"]

    def execute(self, container: Container, *command: str) -> str:
        return run(*self.arguments(container), *command)

    def start(self, container: Container) -> Process:
        """Starts a container on its own address, which replaces 0.0.0.0, because all share one network interface."""
        command = [word.replace(ANY_ADDRESS, container.address) for word in container.command]
        bind = {f"GEMINGA_{role}_BIND": container.address for role in ("BROKER", "BOOKIE", "STANDALONE")}
        return self.start_unchanged(replace(container, command=command, environment=container.environment | bind))

    def start_unchanged(self, container: Container) -> Process:
        """Starts a container as written. Only then does Geminga check that it may listen on a public address."""
        reader, writer = os.pipe()
        with (self.logs / container.name).open("a") as log:
            command = [*self.arguments(container), "--info-fd", str(writer), *container.command]
            wrapper = subprocess.Popen(command, stdout=log, stderr=log, pass_fds=[writer])
        os.close(writer)
        with open(reader) as info:
            return Process(container.name, wrapper, json.load(info)["child-pid"])

    def print_logs(self) -> None:
        for log in sorted(self.logs.iterdir(), key=lambda path: path.stat().st_mtime):
            print(f"--- {log.name}", *(line[:400] for line in log.read_text().splitlines()[-6:]), sep="\n", flush=True)


def forward(listen: tuple[str, int], targets: list[tuple[str, int]]) -> socket.socket:
    """Forwards TCP connections to the targets in turn, as a published port or a Kubernetes service does.

    Shutting down the returned listener frees its port.
    """
    listener = socket.create_server(listen)

    def copy(source: socket.socket, sink: socket.socket) -> None:
        with suppress(OSError):
            while data := source.recv(65536):
                sink.sendall(data)
        with suppress(OSError):
            sink.shutdown(socket.SHUT_RDWR)

    def accept() -> None:
        for target in itertools.cycle(targets):
            try:
                client, _ = listener.accept()
            except OSError:
                return
            try:
                server = socket.create_connection(target)
            except OSError:
                client.close()
                continue
            for pair in ((client, server), (server, client)):
                threading.Thread(target=copy, args=pair, daemon=True).start()

    threading.Thread(target=accept, daemon=True).start()
    return listener
