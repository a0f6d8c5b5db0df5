"""Starts and stops Geminga."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from harness import tools
from harness.cluster import Cluster
from harness.ports import free_port
from harness.server import Server

from .service import Service


@contextmanager
def standalone(binary: Path, directory: Path, config: Path | None = None, protocol: str = "", port: int = 0) -> Iterator[Service]:
    """With a `protocol` other than Pulsar's, the URL of the service is that of its port."""
    flags = [f"--{protocol}-port", str(port or free_port())] if protocol else []
    server = Server(str(binary), str(directory / "data"), str(config) if config else None, flags=flags)
    try:
        server.start()
        yield Service(f"{protocol}://127.0.0.1:{flags[1]}" if protocol else server.url, server.http, [server.process.pid])
    finally:
        if server.is_running:
            server.stop(30)


@contextmanager
def cluster(binary: Path, directory: Path, bookies: int) -> Iterator[Service]:
    nodes = Cluster(str(binary), str(directory), tools.etcd(), bookies)
    try:
        nodes.up()
        names = ["etcd", "broker", *(f"bookie-{number}" for number in range(bookies))]
        yield Service(nodes.url, nodes.http, [nodes.pid(name) for name in names], bookies)
    finally:
        nodes.down()
