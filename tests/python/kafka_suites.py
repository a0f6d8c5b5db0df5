"""Runs franz-go's or kafka-python's own tests against a standalone server, in a network namespace that has only loopback.

Every test must pass, or have the outcome that kafka_suites.expected.txt lists for it.
"""

import argparse
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
from collections import Counter
from importlib.metadata import version
from pathlib import Path
from xml.etree import ElementTree

from bench import apache_kafka, geminga, tools

sys.path.append(str(tools.REPOSITORY / "tests/suites"))
from support import enter_private_network, read_list  # noqa: E402

TIMEOUT_S = 900
# The newest Kafka release that kafka-python's tests know.
KAFKA_VERSION = "4.2.0"
# A test of franz-go sets this limit on its topic. Unlike in Kafka, a topic cannot exceed the broker's limit.
CONFIG = '[standalone.broker]\nmax_message_size = "10MiB"\n'
# kafka-python's tests assume `num.partitions=4`.
AUTO_CREATION = {"allowAutoTopicCreation": True, "topicType": "partitioned", "defaultNumPartitions": 4}
# The source distribution lacks this module, which only matters for brokers that the tests start themselves.
SERVICE_MODULE = "ExternalService = SpawnedService = lambda *arguments: None\n"


class FranzGo:
    """The version is that of tests/go/go.mod."""

    def __init__(self, root: Path, only: str) -> None:
        package, program = "github.com/twmb/franz-go/pkg/kgo", root / "kgo.test"
        tools.output("env", "CGO_ENABLED=0", "go", "test", "-C", "tests/go", "-c", "-vet=off", "-o", program, package)
        self.directory = Path(tools.output("go", "list", "-C", "tests/go", "-f", "{{.Dir}}", package))
        # Go's own timeout comes first, because it prints where a test hangs.
        self.command = [str(program), "-test.v", "-test.parallel=4", f"-test.timeout={TIMEOUT_S - 10}s", f"-test.run={only}"]

    def environment(self, url: str) -> dict[str, str]:
        return {"KGO_SEEDS": url.removeprefix("kafka://"), "KGO_TEST_RF": "1", "KGO_TEST_RECORDS": "5000"}

    def outcomes(self, root: Path) -> dict[str, str]:
        output = (root / "suite.log").read_text(errors="replace")
        if not re.search(r"^(PASS|FAIL)$", output, re.MULTILINE):
            sys.exit("FAIL  the suite did not finish")
        return {test: outcome.lower() for outcome, test in re.findall(r"--- (PASS|FAIL|SKIP): (\S+) \(", output)}


class KafkaPython:
    """The version is that of kafka_tests/requirements.txt."""

    def __init__(self, root: Path, only: str) -> None:
        release = version("kafka-python")
        self.directory, archive = root / f"kafka_python-{release}", tools.CACHE / f"kafka_python-{release}.tar.gz"
        if not archive.exists():
            flags = ["-q", "--no-deps", "--no-binary=kafka-python", f"--dest={tools.CACHE}"]
            tools.output(sys.executable, "-m", "pip", "download", *flags, f"kafka-python=={release}")
        shutil.unpack_archive(archive, root)
        (self.directory / "test/__init__.py").touch()
        (self.directory / "test/service.py").write_text(SERVICE_MODULE)
        (self.directory / f"servers/{KAFKA_VERSION}/kafka-bin").mkdir(parents=True)
        self.command = [sys.executable, "-m", "pytest", "test/integration", "-v", "--tb=short", "--log-level=INFO", "-k", only]
        # The tests of these files need brokers that they start themselves.
        self.command += [f"--ignore=test/integration/test_{name}_integration.py" for name in ("ssl", "sasl")]
        self.command += ["--timeout=120", "--timeout-method=signal", f"--junit-xml={root}/report.xml"]

    def environment(self, url: str) -> dict[str, str]:
        return {"KAFKA_URI": url, "KAFKA_VERSION": KAFKA_VERSION}

    def outcomes(self, root: Path) -> dict[str, str]:
        cases, names = ElementTree.parse(root / "report.xml").iter("testcase"), {"failure": "fail", "skipped": "skip"}
        return {case.attrib["name"]: names.get(case[0].tag, "error") if len(case) else "pass" for case in cases}


def run(suite: FranzGo | KafkaPython, binary: str, root: Path) -> dict[str, str]:
    """Returns the outcome of each test and subtest."""
    if binary == "apache":
        tools.kafka_jars()
    enter_private_network()
    config = root / "geminga.toml"
    config.write_text(CONFIG)
    server = apache_kafka.standalone(root) if binary == "apache" else geminga.standalone(Path(binary), root, config, kafka=True)
    with server as service, (root / "suite.log").open("w") as log:
        if binary != "apache":
            service.request("POST", "/admin/v2/namespaces/public/default/autoTopicCreation", AUTO_CREATION)
        environment = os.environ | suite.environment(service.url)
        subprocess.run(suite.command, cwd=suite.directory, env=environment, stdout=log, stderr=log, timeout=TIMEOUT_S)
    return suite.outcomes(root)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", help="the geminga binary, or `apache` to see where Apache Kafka's outcomes differ")
    parser.add_argument("suite", choices=["franz-go", "kafka-python"])
    parser.add_argument("--only", default="", metavar="PATTERN", help="the value of `go test -run` or `pytest -k`")
    args = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    root = Path(tempfile.mkdtemp(prefix=f"geminga-{args.suite}."))
    print(f"logs, kept after a failure: {root}", flush=True)
    outcomes = run(FranzGo(root, args.only) if args.suite == "franz-go" else KafkaPython(root, args.only), args.binary, root)

    rows = map(str.split, read_list(Path(__file__).with_suffix(".expected.txt")))
    expected = {test: outcome for suite, test, outcome in rows if suite == args.suite}
    tests = outcomes if args.only else outcomes | expected
    unexpected = [test for test in tests if outcomes.get(test) != expected.get(test, "pass")]
    for test in unexpected:
        print(f"FAIL  {test}: {outcomes.get(test, 'not run')}, expected {expected.get(test, 'pass')}")
    counts = Counter(outcome for test, outcome in outcomes.items() if "/" not in test)
    summary = ", ".join(f"{count} {outcome}" for outcome, count in counts.most_common())
    print(f"figure: {args.suite}: {summary}; {len(unexpected)} unexpected")
    if unexpected or not outcomes:
        sys.exit(1)
    shutil.rmtree(root)


if __name__ == "__main__":
    main()
