"""Measures a quiet tenant's latency, alone and beside a tenant that floods the server."""

import random
import select
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from urllib.parse import urlsplit

from clients import wire
from harness.waiting import wait_until

from . import load
from .plan import Plan
from .results import Sample
from .service import Service
from .workloads import FIXED_RATE

FLOOD_MESSAGE_SIZE = 1024
FLOOD_BATCH = 125  # About the 128 KiB of a default client's batch.


def create_tenants(service: Service) -> None:
    for tenant in ("quiet", "flood"):
        service.request("PUT", f"/admin/v2/tenants/{tenant}", {"allowedClusters": service.get("/admin/v2/clusters")})
        service.request("PUT", f"/admin/v2/namespaces/{tenant}/ns")


def quiet_latency(service: Service, plan: Plan) -> Sample:
    return load.run(service, plan, topic="persistent://quiet/ns/load", rate=FIXED_RATE, seconds=plan.latency_seconds)


def flood(service: Service, topic: str, mb_per_second: float, stop: threading.Event) -> None:
    """Sends the same batch again and again, because a client that built each one would take a whole core from the server."""
    body, fields = wire.batch([random.randbytes(FLOOD_MESSAGE_SIZE) for _ in range(FLOOD_BATCH)])
    frame = wire.send(1, 0, wire.metadata(extra=fields), body, fields=[(3, FLOOD_BATCH)])
    address, interval = urlsplit(service.url), FLOOD_BATCH * FLOOD_MESSAGE_SIZE / (mb_per_second * 1e6)
    with wire.Raw(address.hostname, address.port) as connection:
        if (answer := connection.producer(f"persistent://{topic}")).name != "PRODUCER_SUCCESS":
            raise RuntimeError(f"the flood was refused: {answer}")
        connection.socket.settimeout(load.TIMEOUT_SECONDS)
        due = time.monotonic()
        while not stop.wait(due - time.monotonic()):
            connection.socket.sendall(frame)
            due += interval
            if select.select([connection.socket], [], [], 0)[0]:
                connection.socket.recv(1 << 16)


def beside_flood(measure: Callable[[Service, Plan], Sample], service: Service, plan: Plan) -> Sample:
    topic, stop = f"flood/ns/load-{time.time_ns()}", threading.Event()
    path = f"/admin/v2/persistent/{topic}"
    with ThreadPoolExecutor(1) as pool:
        flooding = pool.submit(flood, service, topic, plan.flood_mb_per_second, stop)

        def published_mb() -> float:
            if flooding.done():
                raise RuntimeError(f"the flood has ended: {flooding.exception()}")
            return int(service.get(f"{path}/stats")["msgInCounter"]) * FLOOD_MESSAGE_SIZE / 1e6

        try:
            wait_until(published_mb, "the flood starts", ignoring=(OSError,))
            time.sleep(plan.pause_seconds)
            before, began = published_mb(), time.monotonic()
            sample = measure(service, plan)
            sample["flood_mb_per_second"] = (published_mb() - before) / (time.monotonic() - began)
        finally:
            stop.set()
    service.request("DELETE", f"{path}?force=true")
    return sample
