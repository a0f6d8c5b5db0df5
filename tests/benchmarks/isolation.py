"""Measures a quiet tenant's latency, alone and beside a tenant that floods the server."""

import subprocess
import time
from collections.abc import Callable
from pathlib import Path

from harness.waiting import wait_until

from . import load
from .plan import Plan
from .results import Sample
from .service import Service
from .workloads import FIXED_RATE

FLOOD_MESSAGE_SIZE = 1024


def create_tenants(service: Service) -> None:
    for tenant in ("quiet", "flood"):
        service.request("PUT", f"/admin/v2/tenants/{tenant}", {"allowedClusters": service.get("/admin/v2/clusters")})
        service.request("PUT", f"/admin/v2/namespaces/{tenant}/ns")


def quiet_latency(service: Service, plan: Plan) -> Sample:
    return load.run(service, plan, topic="persistent://quiet/ns/load", rate=FIXED_RATE, seconds=plan.latency_seconds)


def beside_flood(binary: Path, measure: Callable[[Service, Plan], Sample], service: Service, plan: Plan) -> Sample:
    """The flood comes from `geminga perf`, which leaves more CPU to the server than the Go client does."""
    topic = f"flood/ns/load-{time.time_ns()}"
    path = f"/admin/v2/persistent/{topic}"
    command = [str(binary), "perf", "produce", "--json", f"--url={service.url}", f"--topic={topic}", "--max-pending=50000"]
    command += [f"--size={FLOOD_MESSAGE_SIZE}", f"--rate={plan.flood_mb_per_second * 1e6 / FLOOD_MESSAGE_SIZE}"]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as flood:

        def published_mb() -> float:
            if flood.poll() is not None:
                raise RuntimeError(f"the flood exited with {flood.returncode}")
            return int(service.get(f"{path}/stats")["msgInCounter"]) * FLOOD_MESSAGE_SIZE / 1e6

        try:
            wait_until(published_mb, "the flood starts", ignoring=(OSError,))
            time.sleep(plan.pause_seconds)
            before, began = published_mb(), time.monotonic()
            sample = measure(service, plan)
            sample["flood_mb_per_second"] = (published_mb() - before) / (time.monotonic() - began)
        finally:
            flood.kill()
    service.request("DELETE", f"{path}?force=true")
    return sample
