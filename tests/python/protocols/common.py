"""Unique names and waiting."""

import itertools
import os
import time
from collections.abc import Callable

# The limit for anything that must happen. Only a failing case waits this long.
TIMEOUT_S = int(os.environ.get("GEMINGA_TEST_TIMEOUT_S", 60))
# Given in place of the binary, this selects the protocol's original server, such as Apache Kafka.
REFERENCE = "reference"
_numbers = itertools.count()


def unique(prefix: str) -> str:
    return f"{prefix}-{next(_numbers):04}"


def payloads(count: int, first: int = 0) -> list[bytes]:
    return [b"%d" % number for number in range(first, first + count)]


def host_and_port(address: str) -> tuple[str, int]:
    host, port = address.split(":")
    return host, int(port)


def wait_until(condition: Callable[[], object], what: str, timeout: float = TIMEOUT_S) -> None:
    deadline = time.monotonic() + timeout
    while not condition():
        assert time.monotonic() < deadline, f"timed out waiting until {what}"
        time.sleep(0.02)
