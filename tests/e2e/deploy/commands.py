"""Runs the platforms' commands."""

import subprocess

from harness import tools
from harness.waiting import TIMEOUT_S, wait_until

ROOT = tools.REPOSITORY
# Pods wait for DNS caches, probes and each other.
LIMIT_S = 10 * TIMEOUT_S


def attempt(*command, timeout=LIMIT_S + TIMEOUT_S, **options):
    return subprocess.run([str(word) for word in command], capture_output=True, text=True, timeout=timeout, **options)


def run(*command, **options):
    """Runs a command that must succeed, and returns its standard output."""
    done = attempt(*command, **options)
    assert done.returncode == 0, f"{command} failed:\n{done.stdout[-4000:]}{done.stderr[-4000:]}"
    return done.stdout


def refused(message, *command):
    done = attempt(*command)
    assert done.returncode != 0 and message in done.stdout + done.stderr, f"expected `{message}`: {done}"


def until(condition, what):
    return wait_until(condition, what, LIMIT_S, ignoring=(AssertionError, OSError))


def eventually(check):
    """Repeats a check until it raises nothing."""
    until(lambda: check() or True, "a check passes")
