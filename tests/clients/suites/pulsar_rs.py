"""Runs the 63 tests of the `pulsar` crate (pulsar-rs) against a standalone server. All must pass.

The first run builds them, which needs cargo, protoc, pkg-config and OpenSSL's headers.
"""

import functools
import json
import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from harness.tools import CACHE

from .support import Suite, argument_parser, run_suite

VERSION, TESTS = "6.9.1", 63
FEATURES = "admin-api"
SOURCE = CACHE / f"pulsar-rs-{VERSION}"
# These tests assert that the client's own consumer or producer id is above 0, so another must run first in their process.
RUN_BEFORE = {
    "reader::tests::reader": ["consumer::tests::schema_test"],
    "producer::tests::test_round_robin_routing_policy": ["producer::tests::key_bytes_round_trip"],
}


def fetch() -> None:
    """Copies the published crate, which contains its tests, out of cargo's cache."""
    with tempfile.TemporaryDirectory(dir=CACHE) as directory:
        manifest = '[package]\nname = "fetch"\nedition = "2021"\nversion = "0.0.0"\n[lib]\npath = "lib.rs"\n[workspace]\n'
        Path(directory, "Cargo.toml").write_text(f'{manifest}[dependencies]\npulsar = "={VERSION}"\n')
        Path(directory, "lib.rs").touch()
        packages = json.loads(subprocess.check_output(["cargo", "metadata", "--format-version=1"], cwd=directory))["packages"]
        crate = next(Path(package["manifest_path"]).parent for package in packages if package["name"] == "pulsar")
        # The toolchain file would make rustup install another toolchain.
        shutil.copytree(crate, Path(directory, "copy"), ignore=shutil.ignore_patterns("rust-toolchain.toml"))
        Path(directory, "copy").rename(SOURCE)


def build() -> Path:
    """Builds the test binary, once, and deletes the other build output."""
    binary = SOURCE / "crate.test"
    if binary.exists():
        return binary
    if not SOURCE.exists():
        CACHE.mkdir(parents=True, exist_ok=True)
        fetch()
    command = [
        "cargo",
        "test",
        "--locked",
        "--lib",
        "--no-run",
        "--features",
        FEATURES,
        "--message-format=json-render-diagnostics",
    ]
    environment = os.environ | {"CARGO_PROFILE_DEV_DEBUG": "0", "CARGO_TARGET_DIR": str(SOURCE / "target")}
    messages = map(json.loads, subprocess.check_output(command, cwd=SOURCE, env=environment).splitlines())
    Path(next(message["executable"] for message in messages if message.get("executable"))).rename(binary)
    shutil.rmtree(SOURCE / "target")
    return binary


def command(binary: Path, test: str) -> list[str]:
    return [str(binary), "--exact", *RUN_BEFORE.get(test, []), test, "--test-threads=1", "--nocapture"]


def passed(test: str, output: str) -> bool:
    return f"test result: ok. {1 + len(RUN_BEFORE.get(test, []))} passed;" in output


def main() -> None:
    args = argument_parser(__doc__, shards=2).parse_args()
    binary = build()
    listing = subprocess.check_output([binary, "--list", "--format=terse"], text=True)
    tests = [line.removesuffix(": test") for line in listing.splitlines() if line.endswith(": test")]
    if len(tests) != TESTS and not args.only:
        sys.exit(f"{binary} has {len(tests)} tests, not {TESTS}")
    # The crate's tests assume a broker with default settings.
    run_suite("pulsar-rs", Suite(SOURCE, "", functools.partial(command, binary), passed), tests, args)


if __name__ == "__main__":
    main()
