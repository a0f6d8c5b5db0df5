"""Picks ports for servers that restart on the same port, in the same way as `common/src/ports.rs`."""

import collections
import random
import socket
from pathlib import Path

USUAL_PORTS = {"pulsar": 6650, "kafka": 9092, "mqtt": 1883, "amqp": 5672, "nsq": 4150, "rocketmq": 8081}
FIRST = 10_000
# A port stays reserved until this process exits or has picked this many more. Each reservation is an open file.
_reservations: collections.deque[socket.socket] = collections.deque(maxlen=128)


def ephemeral_start() -> int:
    try:
        return int(Path("/proc/sys/net/ipv4/ip_local_port_range").read_text().split()[0])
    except (OSError, ValueError):
        return 32_768


def reserve(port: int) -> None:
    """Keeps other threads and processes from picking a port that its server has not bound yet. Raises `OSError`."""
    reservation = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
    reservation.bind(f"\0geminga-port-{port}")
    _reservations.append(reservation)


def free_port() -> int:
    """A loopback port below the ephemeral range, where no outgoing connection can take it, if there is one."""
    end = ephemeral_start()
    candidates = random.sample(range(FIRST, end), 200) if end >= FIRST + 1000 else []
    for candidate in [*candidates, 0]:
        # The probe must not listen. A child that another thread is starting holds a copy of it until `exec`, and a
        # listening copy would keep the server from binding.
        with socket.socket() as probe:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            try:
                probe.bind(("127.0.0.1", candidate))
                port: int = probe.getsockname()[1]
                reserve(port)
            except OSError:
                continue
            return port
    raise RuntimeError("the loopback has no free port")


def host_and_port(address: str) -> tuple[str, int]:
    host, port = address.split(":")
    return host, int(port)


def port_names(protocols: str) -> list[str]:
    """Returns the NAME in each flag `--NAME-port` of some protocols, which spaces separate."""
    return [name for each in protocols.split() for name in (["nsq", "nsq-http"] if each == "nsq" else [each])]


def tls_port_names(protocols: str) -> list[str]:
    """The same for TLS. NSQ and RocketMQ accept TLS on their main port."""
    irregular = {"nsq": ["nsq-https"], "rocketmq": []}
    return [name for each in protocols.split() for name in irregular.get(each, [f"{each}-tls"])]
