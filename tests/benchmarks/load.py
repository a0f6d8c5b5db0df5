"""Runs the load program, tests/clients/go/load. Keyword arguments become its flags."""

import json
import subprocess
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from harness import tools

from .plan import Plan
from .results import Sample
from .service import Service

TIMEOUT_SECONDS = 300


@contextmanager
def prepared(service: Service, plan: Plan, **flags: str | float) -> Iterator[Callable[[], Sample]]:
    """Creates the producers and consumers, and yields the function that runs the measured phase."""
    flags |= {"url": service.url, "heap-mb": plan.client_heap_mb}
    if service.pids:
        flags["pids"] = ",".join(map(str, service.pids))
    if service.login:
        flags |= {"ca-file": str(service.login.ca_file), "token-file": str(service.login.token_file)}
    command = [str(tools.go_program("load")), "-wait", *(f"-{name}={value}" for name, value in flags.items())]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, bufsize=0) as process:

        def measure() -> Sample:
            output = process.communicate(b"\n", TIMEOUT_SECONDS + float(flags.get("seconds", 0)))[0].decode()
            if process.returncode:
                raise RuntimeError(f"the load program exited with {process.returncode}: {output[-500:].strip()}")
            # The other lines are the client's log.
            result = json.loads(next(line for line in output.splitlines() if line.startswith("{")))
            return {name: value for name, value in result.items() if name != "topic"}

        try:
            await_ready(process)
            yield measure
        finally:
            process.kill()


def await_ready(process: subprocess.Popen[bytes]) -> None:
    assert process.stdout
    line = b""
    for line in process.stdout:
        if line == b"ready\n":
            return
    raise RuntimeError(f"the load program failed during setup: {line.decode().strip()}")


def run(service: Service, plan: Plan, **flags: str | float) -> Sample:
    with prepared(service, plan, **flags) as measure:
        return measure()
