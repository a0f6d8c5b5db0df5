"""Builds the workspace and runs its tests. docs/internals/testing.md describes the tiers.

  tests/run             the Rust tests, and every standalone feature end to end; needs Rust, a C compiler and Python
  tests/run --full      what remains: linters, simulations, clusters, Go and Java clients, S3, packages; installs its tools
  tests/run --all       both tiers in one run, as in CI
  tests/run --long      both, in their long forms on a release build, with other projects' suites and the fuzz targets
  tests/run --quick     format, and the unit tests that were rebuilt since they last passed
  tests/run FEATURE...  only these, from the first two tiers unless an option selects others

Arguments after `--` go to pytest. GEMINGA_BIN names a server to test instead of building one. With CI set, a test that
is left out fails.
"""

import argparse
import os
import shutil
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

from . import cargo, disk
from .tools import REPOSITORY, TARGET, TESTS

ALIASES = {"bench": ["benchmarks"], "clients": ["pulsar", "topics", "guides"]}
# These start no server.
WITHOUT_SERVER = {"format", "lint", "fuzz", "unit", "seeds"}
# These end-to-end features also have tests in the Rust binaries.
WITH_RUST_TESTS = {"cluster", "tiering", "clouds"}
ONLY_LONG = {"fuzz", "clouds", "seeds"}
END_TO_END = [path.parent.name for path in TESTS.glob("e2e/*/__init__.py")]
FEATURES = sorted([*END_TO_END, *ALIASES, *WITHOUT_SERVER, "rust", "harness", "upgrade"])


def parse(arguments: list[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser("tests/run", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    tiers = parser.add_mutually_exclusive_group()
    for tier in ("quick", "full", "all", "long"):
        tiers.add_argument(f"--{tier}", dest="tier", action="store_const", const=tier)
    parser.add_argument("--jobs", type=int, help="tests at a time (default 3; 4 in the default tier, whose tests often wait)")
    parser.add_argument("features", nargs="*", metavar="FEATURE", help=" ".join(FEATURES))
    args = parser.parse_intermixed_args(arguments)
    if unknown := set(args.features) - set(FEATURES):
        parser.error(f"unknown feature {min(unknown)}; choose from {' '.join(FEATURES)}")
    args.features = {name for feature in args.features for name in ALIASES.get(feature, [feature])}
    args.quick = args.tier == "quick"
    if args.quick:
        args.features |= {"format", "unit"}
    if args.quick or not (args.tier or args.features):
        args.tier = "default"
    elif not args.tier and args.features <= ONLY_LONG:
        args.tier = "long"
    args.jobs = args.jobs or (4 if args.tier == "default" else 3)
    if args.tier != "long" and args.features & ONLY_LONG:
        parser.error("fuzz, clouds and seeds have only long tests: run them alone, or with --long")
    return args


def build(args: argparse.Namespace, needs_server: bool, work: Path) -> None:
    """Builds what the selected tests need, and passes it to them in the environment."""
    builds_server = needs_server and not os.environ.get("GEMINGA_BIN")
    if builds_server:
        cargo.build("build the server", *(cargo.RELEASE_SERVER if args.tier == "long" else cargo.SERVER))
    if not args.features or args.features & {"rust", "unit", "seeds"} or (builds_server and args.features & WITH_RUST_TESTS):
        if not needs_server and "seeds" not in args.features:
            commands = [cargo.UNIT_TESTS]
        elif args.tier == "default":
            commands = [cargo.DEFAULT_TESTS]
        else:
            commands = [cargo.DEFAULT_TESTS, cargo.SIMULATIONS]
        cargo.build_tests(commands, work / "rust.json", only_rebuilt=args.quick and "rust" not in args.features)
    built = TARGET / ("release" if args.tier == "long" else "debug") / "geminga"
    os.environ["GEMINGA_BIN"] = os.path.abspath(os.environ.get("GEMINGA_BIN") or built)


def main() -> int:
    end = sys.argv.index("--") if "--" in sys.argv else len(sys.argv)
    args = parse(sys.argv[1:end])
    needs_server = not args.features or not args.features <= WITHOUT_SERVER
    work = Path(tempfile.mkdtemp(prefix="geminga-tests."))
    try:
        build(args, needs_server, work)
        if needs_server:
            disk.require_space(work)
    except (RuntimeError, OSError) as error:
        print(f"FAIL  build: {error}\n0 passed, 1 failed, 0 skipped")
        shutil.rmtree(work)
        return 1
    print(f"data and logs, kept after a failure: {work}", flush=True)
    command = [sys.executable, "-m", "pytest", "-qq", f"--basetemp={work}/data", "--disable-warnings"]
    command += ["tests"] if needs_server else ["tests/test_rust.py", "tests/tidy", "tests/fuzz"]
    command += [f"--numprocesses={args.jobs}"]
    command += [f"--feature={name}" for name in args.features] + ([f"--tier={args.tier}"] if args.tier else [])
    # A script's background job starts with SIGINT ignored, and pytest would inherit that.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    with subprocess.Popen([*command, *sys.argv[end + 1 :]], cwd=REPOSITORY, start_new_session=True) as pytest:
        # On SIGINT, pytest and its workers stop their servers.
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            signal.signal(number, lambda *_: os.killpg(pytest.pid, signal.SIGINT))
    if pytest.returncode == 0:
        shutil.rmtree(work)
    return pytest.returncode


if __name__ == "__main__":
    sys.exit(main())
