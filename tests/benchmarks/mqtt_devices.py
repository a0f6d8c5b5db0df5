"""The cost of permissions per device, and of the order across topic names. `mqtt` prints these rows."""

import time
from contextlib import ExitStack
from pathlib import Path
from statistics import median
from threading import Thread

from e2e.mqtt import routing, wire
from harness.presets import standalone
from harness.security import token
from harness.server import Server

from .figures import number
from .machine import cpu_seconds
from .plan import Plan
from .service import Service

CONNECTED_TARGET_KB, OFFLINE_TARGET_KB, COST_TARGET = 15, 2, 1.05
CONCURRENCY, ROUNDS = 100, 9
RULES = [("write", "devices/%u/state/#"), ("read", "devices/%u/state/#"), ("read", "devices/%u/commands"), ("read", "all/#")]


def namespace_with(server: Server, tenant: str, has_rules: bool) -> str:
    namespace = server.create_tenant(tenant)
    if has_rules:
        acls = [{"resource": "mqtt-topic", "role": "*", "operation": operation, "name": name} for operation, name in RULES]
        server.rest("POST", f"namespaces/{namespace}/acls", acls)
    else:
        server.rest("POST", f"namespaces/{namespace}/permissions/d0", ["produce", "consume"])
    return namespace


def connect(stack: ExitStack, server: Server, namespace: str, numbers: range, persistent: bool = True) -> list[wire.Connection]:
    devices = [stack.enter_context(wire.Connection(server.address, 4, (namespace, token(f"d{it}")))) for it in numbers]
    for it, device in zip(numbers, devices, strict=True):
        device.sendall(device.connect_packet(f"d{it}", persistent, keep_alive=600))
        device.send_subscribe(f"devices/d{it}/state/#", 1)
    if any(device.expect(wire.CONNACK)[1] or device.expect(wire.SUBACK)[-1] != 1 for device in devices):
        raise RuntimeError("a device was refused")
    return devices


def session_kb(server: Server, service: Service, numbers: range, stay: bool) -> float:
    """The growth of the server's memory per persistent session."""
    before = service.resident_mb()
    with ExitStack() as staying:
        for first in range(0, len(numbers), CONCURRENCY):
            with ExitStack() as leaving:
                connect(staying if stay else leaving, server, "fleet/main", numbers[first : first + CONCURRENCY])
        return (service.resident_mb() - before) * 1000 / len(numbers)


def echo(server: Server, namespace: str, count: int, names: int = 1) -> tuple[float, float]:
    """Returns the CPU-seconds and the seconds in which one device sends and receives messages with QoS 0."""
    topics = [wire.string(f"devices/d0/state/{it % names:02}") for it in range(count)]
    data = b"".join(wire.packet(wire.PUBLISH, topic + bytes(100)) for topic in topics)
    with ExitStack() as stack:
        (device,) = connect(stack, server, namespace, range(1), persistent=False)
        cpu, start, left = cpu_seconds(server.process.pid), time.monotonic(), len(data)
        Thread(target=device.sendall, args=(data,), daemon=True).start()
        while left:
            left -= len(device.read(min(left, 1 << 16)))
        return cpu_seconds(server.process.pid) - cpu, time.monotonic() - start


def row(name: str, value: float, limit: float | None = None) -> str:
    return f"| {name} | {number(value)} | {'' if limit is None else f'≤ {limit}' + ', missed' * (value > limit)} |"


def table(binary: Path, plan: Plan, root: Path) -> str:
    rows, count = ["| Metric | Result | Target |\n|---|--:|---|"], plan.connections
    root.mkdir()
    with standalone(str(binary), root, "mqtt", secure=True) as server:
        service = Service("", server.http, [server.process.pid])
        ruled, plain = (namespace_with(server, tenant, tenant == "fleet") for tenant in ("fleet", "plain"))
        session_kb(server, service, range(count // 10), stay=False)
        offline = session_kb(server, service, range(count, 10 * count), stay=False)
        rows.append(row(f"KB for each of {9 * count} offline sessions", offline, OFFLINE_TARGET_KB))
        connected = session_kb(server, service, range(10 * count, 11 * count), stay=True)
        rows.append(row(f"KB for each of {count} connected sessions", connected, CONNECTED_TARGET_KB))
        ruled = namespace_with(server, "ruled", has_rules=True)
        costs = [[echo(server, it, 20 * count)[0] for it in (ruled, plain)] for _ in range(ROUNDS)]
        rows.append(row("CPU per message with permissions, to without", median(a / max(b, 0.01) for a, b in costs), COST_TARGET))
        routing.change(server.rest, plain, 4)
        for order in ("client", "topic"):
            server.rest("PUT", f"namespaces/{plain}/property/mqtt.order/{order}")
            rows.append(
                row(
                    f"Messages/s of one connection over 16 names on 4 partitions, `mqtt.order={order}`",
                    count / echo(server, plain, count, 16)[1],
                )
            )
    return "\n".join(rows)
