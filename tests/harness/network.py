"""A cluster whose nodes each have a network namespace, so that a test can drop the packets between them."""

import subprocess
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any

from . import tools
from .cluster import Cluster

SUBNET = "10.0.0"


def require_namespaces() -> None:
    tools.require("ip", "nft")
    if not tools.succeeds("unshare", "--net", "sh", "-c", "ip link add type bridge && ip link add type veth && nft add table t"):
        raise tools.NotPossible("network namespaces with a bridge and nftables need root")


class NetworkCluster(Cluster):
    """A bridge joins the nodes and this process, which must be in a network namespace that has only loopback."""

    def __init__(self, *arguments: Any, **options: Any) -> None:
        assert not tools.output("ip", "route"), "this process is not in a private network"
        super().__init__(*arguments, **options)
        # The address of each node, and a process that keeps its namespace alive until its input is closed.
        self.hosts: dict[str, tuple[str, subprocess.Popen[bytes]]] = {}
        tools.output("sh", "-ec", f"ip link add hub up address 02:00:00:00:00:01 type bridge; ip addr add {SUBNET}.1/24 dev hub")

    def host(self, name: str) -> str:
        if name not in self.hosts:
            holder = subprocess.Popen(
                ["unshare", "--net", "sh", "-c", "echo; cat"], stdin=subprocess.PIPE, stdout=subprocess.PIPE
            )
            assert holder.stdout and holder.stdout.readline()
            address = f"{SUBNET}.{10 + len(self.hosts)}"
            self.hosts[name] = address, holder
            tools.output(*f"ip link add {name} up master hub type veth peer name eth0 netns {holder.pid}".split())
            setup = f"ip link set lo up; ip link set eth0 up; ip addr add {address}/24 dev eth0"
            tools.output(*self.inside(name), "sh", "-ec", setup)
        return self.hosts[name][0]

    def inside(self, name: str) -> list[str]:
        """The prefix that runs a command in a node's namespace."""
        self.host(name)
        return ["nsenter", "--net", f"--target={self.hosts[name][1].pid}"]

    def spawn(self, name: str, *command: str, environment: Mapping[str, str] | None = None, piped: bool = False) -> None:
        super().spawn(name, *self.inside(name), *command, environment=environment, piped=piped)

    def start_node(self, name: str, role: str, *flags: str) -> str:
        advertised = ["--advertised-host", self.host(name)] if role == "broker" else []
        return super().start_node(name, role, *flags, "--insecure", "--bind", self.host(name), *advertised)

    @contextmanager
    def cut(self, links: Iterable[tuple[str, str]], rule: str = "drop") -> Iterator[None]:
        """Applies an nftables rule to the packets from the first node of each pair to the second, when they arrive."""
        pairs = list(links)
        for source, target in pairs:
            chain = f"chain input {{ type filter hook input priority 0; ip saddr {self.host(source)} {rule}; }}"
            tools.output(*self.inside(target), "nft", f"table ip cut {{ {chain}; }}")
        try:
            yield
        finally:
            for target in {target for _, target in pairs}:
                tools.output(*self.inside(target), "nft", "delete table ip cut")
