"""Builds the workspace, lists the Rust tests, and reads their results."""

import json
import os
import re
import subprocess
import time
from collections import Counter
from pathlib import Path
from typing import Any, NamedTuple

from .tools import REPOSITORY, TARGET, output

# The server is the build of `cargo run`. It has no test features.
SERVER = ["build", "--locked"]
RELEASE_SERVER = [*SERVER, "--release", "--package=geminga"]
# The tests compile the workspace's crates again, with their test features, and reuse all other crates. Only build scripts need
# the code generator. The feature `museum` adds injected bugs, which stay off until a test turns one on.
WORKSPACE = ["--locked", "--profile=test", "--workspace", "--exclude=tonic-prost-build", "--features=museum"]
# The commands that build each kind of tests.
UNIT_TESTS = ["test", "--no-run", "--lib", "--bins", *WORKSPACE]
DEFAULT_TESTS = ["build", "--tests", *WORKSPACE]
# `--tests` leaves the simulations out, even beside `--test`. The examples are programs that tests and benchmarks start.
SIMULATIONS = ["build", "--test=*", "--examples", *WORKSPACE]
# `geminga-tables` has a workspace of its own.
TABLES = ["--locked", "--manifest-path=broker/tables/Cargo.toml"]
LIST_VARIABLE = "GEMINGA_TEST_BINARIES"
PROGRESS_INTERVAL_S = 30


class Binary(NamedTuple):
    name: str
    executable: str
    directory: str
    has_unit_tests: bool
    tests: list[str]

    @property
    def pass_marker(self) -> Path:
        """This file is written when the binary's tests of the default tier have passed."""
        return Path(f"{self.executable}.passed")

    def has_passed(self) -> bool:
        return self.pass_marker.exists() and self.pass_marker.stat().st_mtime > os.path.getmtime(self.executable)


def build(title: str, *arguments: str) -> list[Any]:
    """Runs cargo, and returns its description of each artifact."""
    command = ["cargo", *arguments, "--quiet", "--message-format=json-render-diagnostics"]
    artifacts = []
    begun = shown = time.monotonic()
    print(f"      {title}", flush=True)
    with subprocess.Popen(command, cwd=REPOSITORY, stdout=subprocess.PIPE, text=True) as process:
        for message in (json.loads(line) for line in process.stdout or () if line.startswith("{")):
            if message["reason"] == "compiler-artifact":
                artifacts.append(message)
                if time.monotonic() - shown > PROGRESS_INTERVAL_S:
                    shown = time.monotonic()
                    print(
                        f"      {len(artifacts)} units built, the last is {message['target']['name']} ({shown - begun:.0f} s)",
                        flush=True,
                    )
    if process.returncode:
        raise RuntimeError(f"cargo exited with {process.returncode}")
    print(f"ok    {title} ({time.monotonic() - begun:.0f} s)", flush=True)
    return artifacts


def example(name: str) -> Path:
    build(f"build the example {name}", "build", f"--example={name}", *WORKSPACE)
    return TARGET / "debug/examples" / name


def tables_program(is_release: bool) -> Path:
    """A debug build includes the tests, whose features would otherwise compile Arrow a second time."""
    artifacts = build("build geminga-tables", "build", *TABLES, "--release" if is_release else "--all-targets")
    return Path(next(it["executable"] for it in artifacts if it["executable"] and not it["profile"]["test"]))


def warnings(*arguments: str) -> list[str]:
    """Returns the compiler's warnings. Cargo repeats them for the crates that are up to date."""
    lines = output("nice", "-n", "5", "cargo", *arguments, "--quiet", "--message-format=json").splitlines()
    messages = (json.loads(line) for line in lines if line.startswith("{"))
    return [message["message"]["rendered"] for message in messages if message["reason"] == "compiler-message"]


def describe(artifact: Any) -> Binary:
    name, executable = artifact["target"]["name"], artifact["executable"]
    tests = re.findall(r"^(.+): test$", output(executable, "--list"), re.MULTILINE)
    return Binary(name, executable, os.path.dirname(artifact["manifest_path"]), artifact["target"]["kind"] != ["test"], tests)


def build_tests(commands: list[list[str]], list_file: Path, only_rebuilt: bool) -> None:
    """Afterwards `built_binaries` finds the test binaries, also in child processes."""
    artifacts = [artifact for command in commands for artifact in build("build the tests", *command)]
    tests = {artifact["executable"]: artifact for artifact in artifacts if artifact["profile"]["test"] and artifact["executable"]}
    binaries = sorted(map(describe, tests.values()))
    list_file.write_text(json.dumps([binary for binary in binaries if not (only_rebuilt and binary.has_passed())]))
    os.environ[LIST_VARIABLE] = str(list_file)


def built_binaries() -> list[Binary]:
    list_file = os.environ.get(LIST_VARIABLE)
    return [Binary(*row) for row in json.loads(Path(list_file).read_text())] if list_file else []


def outcomes(log: str) -> Counter[str]:
    """Counts the outcomes in a test binary's output. There are none if it was aborted."""
    results = re.findall(r"^test result: \w+\. (\d+) passed; (\d+) failed; (\d+) ignored", log, re.MULTILINE)
    return Counter(dict(zip(("passed", "failed", "skipped"), map(int, results[-1]), strict=True)) if results else {})


def problem(status: int, log: str, expected: int) -> str:
    """Describes why a run of `expected` tests has failed, or returns an empty string."""
    counts = outcomes(log)
    lines = [line[:600] for line in log.splitlines() if line and not re.fullmatch("test .* ok", line)]
    if counts["failed"]:
        names = re.findall(r"^test (\S+) .*FAILED$", log, re.MULTILINE)
        details = lines[lines.index("failures:") :][:150] if "failures:" in lines else lines[-40:]
        return "\n".join([f"failed: {', '.join(names)}", *details])
    if status or not counts:
        return "\n".join([f"aborted with {f'signal {-status}' if status < 0 else f'status {status}'}", *lines[-40:]])
    return "" if counts.total() == expected else f"{counts.total()} tests ran instead of {expected}"
