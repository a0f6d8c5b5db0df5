"""The parts that the outside suites share: a private network, a server, and a runner of named tests."""

import argparse
import concurrent.futures
import contextlib
import ctypes
import fcntl
import multiprocessing
import os
import shutil
import socket
import struct
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path

from harness.server import Server

HERE = Path(__file__).resolve().parent
CLONE_NEWUSER, CLONE_NEWNET = 0x10000000, 0x40000000
SIOCSIFFLAGS, IFF_UP = 0x8914, 1


def enter_private_network() -> None:
    """Moves this process to a new network namespace that has only loopback. Call it before any thread starts."""
    user, group = os.getuid(), os.getgid()
    unshare = ctypes.CDLL(None, use_errno=True).unshare
    if unshare(CLONE_NEWNET) != 0:
        if unshare(CLONE_NEWUSER | CLONE_NEWNET) != 0:
            sys.exit(f"cannot create a network namespace: {os.strerror(ctypes.get_errno())}. Allow user namespaces.")
        Path("/proc/self/setgroups").write_text("deny")
        Path("/proc/self/uid_map").write_text(f"{user} {user} 1")
        Path("/proc/self/gid_map").write_text(f"{group} {group} 1")
    with socket.socket() as control:
        fcntl.ioctl(control, SIOCSIFFLAGS, struct.pack("16sH22x", b"lo", IFF_UP))
    for name in [name for name in os.environ if name.lower().endswith("_proxy")]:
        del os.environ[name]


@contextlib.contextmanager
def private_server(binary: str, config: str, log: Path) -> Iterator[Server]:
    """Enters a private network and runs a standalone server on Pulsar's default ports, which the suites hard-code.

    `{root}` in `config` stands for a temporary directory.
    """
    enter_private_network()
    with tempfile.TemporaryDirectory(prefix="geminga-suite-data.") as root:
        Path(root, "geminga.toml").write_text(config.replace("{root}", root))
        with Server(binary, f"{root}/data", f"{root}/geminga.toml", log, ports=()) as server:
            yield server


def read_list(path: Path) -> list[str]:
    """Returns the lines of a file without comments and empty lines."""
    return [text for line in path.read_text().splitlines() if (text := line.split("#")[0].strip())]


@dataclass
class Suite:
    """A test binary whose tests each run in their own process, so that a panic or a hang ends only one test."""

    directory: Path
    config: str
    command: Callable[[str], list[str]]
    # Tells from a test's output whether it ran and passed. A skipped or unknown test also exits with 0.
    passed: Callable[[str, str], bool]
    prepare: Callable[[Server], None] | None = None


@dataclass
class Outcome:
    test: str
    passed: bool
    log: Path


def run_test(suite: Suite, test: str, logs: Path, timeout: float) -> Outcome:
    begun = time.monotonic()
    with tempfile.NamedTemporaryFile("w", dir=logs, prefix=f"{test.replace('::', '.')}.", suffix=".log", delete=False) as output:
        log = Path(output.name)
        try:
            options = {"stdin": subprocess.DEVNULL, "stdout": output, "stderr": output}
            exited = subprocess.run(suite.command(test), cwd=suite.directory, timeout=timeout, **options).returncode == 0
        except subprocess.TimeoutExpired:
            exited = False
            print(f"killed after {timeout:g} s", file=output)
    passed = exited and suite.passed(test, log.read_text(errors="replace"))
    print(f"{'ok  ' if passed else 'FAIL'}  {test} ({time.monotonic() - begun:.1f} s)", flush=True)
    return Outcome(test, passed, log)


def run_shard(suite: Suite, tests: list[str], args: argparse.Namespace, logs: Path, shard: int) -> list[Outcome]:
    with private_server(args.binary, suite.config, logs / f"server-{shard}.log") as server:
        if suite.prepare:
            suite.prepare(server)
        outcomes = []
        for test in tests:
            outcomes.append(run_test(suite, test, logs, args.timeout))
            if server.process.poll() is not None:
                raise RuntimeError(f"the server exited during {test}; see {server.log}")
        return outcomes


def argument_parser(description: str, shards: int) -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(description=description, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=os.path.abspath, help="the geminga binary")
    parser.add_argument("--only", nargs="+", metavar="TEST", help="run only these tests; each must pass")
    parser.add_argument("--shards", type=int, default=shards, help=f"servers that run tests at once (default {shards})")
    parser.add_argument("--timeout", type=float, default=100, help="seconds for one test (default 100)")
    return parser


def run_suite(name: str, suite: Suite, tests: list[str], args: argparse.Namespace, required: int | None = None) -> None:
    """Runs the tests and exits. At least `required` of them must pass; by default, and with `--only`, all."""
    if args.only:
        tests, required = args.only, None
    required = len(tests) if required is None else required
    logs = Path(tempfile.mkdtemp(prefix=f"geminga-{name}."))
    shards = max(1, min(args.shards, len(tests)))
    with concurrent.futures.ProcessPoolExecutor(shards, multiprocessing.get_context("fork")) as pool:
        running = [pool.submit(run_shard, suite, tests[shard::shards], args, logs, shard) for shard in range(shards)]
        failed = [outcome for shard in running for outcome in shard.result() if not outcome.passed]
    for outcome in failed:
        print(f"failed: {outcome.test}: {outcome.log}")
    if not failed:
        shutil.rmtree(logs)
    passed = len(tests) - len(failed)
    print(f"figure: {name}: {passed} of {len(tests)} passed, {required} required")
    sys.exit(passed < required)
