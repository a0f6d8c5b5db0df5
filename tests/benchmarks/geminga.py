"""Starts and stops Geminga."""

from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path

from harness import tools
from harness.cluster import Cluster
from harness.ports import free_port
from harness.server import TLS_PORTS, Server

from .service import Login, Service


@contextmanager
def standalone(
    binary: Path, directory: Path, config: Path | None = None, protocol: str = "", port: int = 0, http_port: int = 0
) -> Iterator[Service]:
    """With a `protocol` other than Pulsar's, the URL of the service is that of its port."""
    flags = [f"--{protocol}-port", str(port or free_port())] if protocol else []
    server = Server(str(binary), str(directory / "data"), str(config) if config else None, flags=flags)
    if http_port:
        server.port_of["http"] = http_port
    try:
        server.start()
        yield Service(f"{protocol}://127.0.0.1:{flags[1]}" if protocol else server.url, server.http, [server.process.pid])
    finally:
        if server.is_running:
            server.stop(30)


@contextmanager
def secure_standalone(binary: Path, directory: Path) -> Iterator[Service]:
    """A server with TLS and tokens."""
    files = directory / "data/security"
    with Server(binary, directory / "data", flags=["--secure"], ports=TLS_PORTS) as server:
        yield Service(server.url, server.http, [server.process.pid], login=Login(files / "ca.crt", files / "admin.token"))


@contextmanager
def cluster(binary: Path, directory: Path, bookies: int, settings: dict[str, str] | None = None) -> Iterator[Service]:
    nodes = Cluster(str(binary), str(directory), tools.etcd(), bookies, settings)
    try:
        nodes.up()
        bookie_pids = [nodes.pid(f"bookie-{number}") for number in range(bookies)]
        pids = [nodes.pid("etcd"), nodes.pid("broker"), *bookie_pids]
        yield Service(nodes.url, nodes.http, pids, bookies, bookie_pids=bookie_pids)
    finally:
        nodes.down()


def with_bookies(binary: Path, directory: Path, bookies: int) -> AbstractContextManager[Service]:
    return standalone(binary, directory) if bookies == 1 else cluster(binary, directory, bookies)
