"""Polls a condition."""

import os
import time
from collections.abc import Callable
from typing import TypeVar

# The limit for anything that must happen. Only a failing test waits this long.
TIMEOUT_S = int(os.environ.get("GEMINGA_TEST_TIMEOUT_S", 60))
T = TypeVar("T")


class WaitTimeout(AssertionError):
    """A condition did not become true in time."""


def wait_until(
    condition: Callable[[], T | None], what: str, timeout: float = TIMEOUT_S, ignoring: tuple[type[Exception], ...] = ()
) -> T:
    """Returns the first true value of `condition`. An error of a type in `ignoring` counts as false."""
    begun = time.monotonic()
    while True:
        failure = ""
        try:
            if value := condition():
                return value
        except ignoring as error:
            failure = f" (last error: {error})"
        elapsed = time.monotonic() - begun
        if elapsed > timeout:
            raise WaitTimeout(f"timed out after {timeout:g} s: {what}{failure}")
        time.sleep(min(max(elapsed / 20, 0.02), 0.2))
