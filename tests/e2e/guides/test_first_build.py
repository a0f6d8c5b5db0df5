"""What README's first command builds and prints."""

import subprocess
from pathlib import Path
from urllib.request import urlopen

from e2e.amqp.management import Api
from harness import tools
from harness.server import Server

NOTICE = "this build is unoptimised; for a fast one, use `cargo run --release -p geminga`"


def is_unoptimised(binary: str) -> bool:
    """Only a build with debug assertions has the standard library's checks of unsafe calls."""
    return b"unsafe precondition(s) violated" in Path(binary).read_bytes()


def test_the_line_after_the_ready_line_names_the_console(server: Server) -> None:
    assert server.process.stdout
    word, url = server.process.stdout.readline().split()
    assert word == "console:" and b"<html" in urlopen(url).read()


def test_only_an_unoptimised_build_says_so(binary: str, server: Server) -> None:
    expected = int(is_unoptimised(binary))
    assert server.log.read_text().count(NOTICE) == expected
    command = [binary, "perf", "produce", "--url", server.url, "--messages", "1"]
    perf = subprocess.run(command, capture_output=True, text=True, check=True)
    assert perf.stderr.count(NOTICE) == expected and NOTICE not in perf.stdout


def test_a_deeply_nested_pattern_fits_the_stack_of_a_worker_thread(binary: str, tmp_path: Path) -> None:
    threads = {"GEMINGA_STANDALONE_THREADS": "2"}
    with Server(binary, tmp_path / "data", ports=("pulsar", "http", "amqp"), environment=threads) as server:
        api = Api(server.http, server.address_of("amqp"))
        policy = api.policy("(a|b" * 62 + "a" + ")+" * 62, {"max-length": 1})
        api("PUT", "queues/%2F/a", {"durable": True})
        assert api("GET", "queues/%2F/a")["policy"] == policy


def features(*selection: str) -> dict[str, set[str]]:
    """The features of each package in a build, without those that are only built for build scripts and macros."""
    tree = tools.output("cargo", "tree", "--locked", "--offline", "--prefix=none", "--format={p}|{f}", *selection)
    rows = (line.removesuffix(" (*)").split("|") for line in tree.splitlines() if line)
    return {package: set(names.split(",")) for package, names in rows}


def test_the_server_has_no_test_features_and_shares_its_dependencies_with_the_tests() -> None:
    installed = features("--edges=normal,no-proc-macro", "--package=geminga")
    assert not [package for package, names in installed.items() if names & {"museum", "test-util"}]
    server = features("--edges=normal,no-proc-macro")
    tests = features("--edges=normal,dev,no-proc-macro", "--workspace", "--exclude=tonic-prost-build", "--features=museum")
    for package, names in server.items():
        if package.startswith("geminga"):
            assert not names & {"museum", "test-util"}, package
        else:
            assert names == tests[package], f"add the missing features of {package} to tests/shared_features"
