"""Runs a client library's own tests against a standalone server, in a network namespace that has only loopback.

Every test must pass, or have the outcome that protocol_suites.expected.txt lists for it.
"""

import argparse
import json
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
from abc import ABC, abstractmethod
from collections import Counter
from contextlib import AbstractContextManager
from importlib.metadata import version
from pathlib import Path
from xml.etree import ElementTree

from benchmarks import apache_kafka, geminga, mosquitto, nsqd, rabbitmq
from benchmarks.service import Service
from harness import tools

from .support import enter_private_network, read_list

TIMEOUT_S = 900
# Given in place of the binary, this selects the protocol's original server.
REFERENCE = "reference"
# The newest Kafka release that kafka-python's tests know.
KAFKA_VERSION = "4.2.0"
# A test of franz-go sets this limit on its topic. Unlike in Kafka, a topic cannot exceed the broker's limit.
KAFKA_CONFIG = '[standalone.broker]\nmax_message_size = "10MiB"\n'
NSQ_HTTP_PORT = 4151
MANAGEMENT_PORT = 15672
NSQ_CONFIG = """
[standalone]
nsq_http_port = {port}
tls = {{ cert_file = "{root}/test/server.pem", key_file = "{root}/test/server.key" }}
"""
# kafka-python's tests assume `num.partitions=4`.
AUTO_CREATION = {"allowAutoTopicCreation": True, "topicType": "partitioned", "defaultNumPartitions": 4}
# The source distribution lacks this module, which only matters for brokers that the tests start themselves.
SERVICE_MODULE = "ExternalService = SpawnedService = lambda *arguments: None\n"


class Suite(ABC):
    """Creating a suite downloads and builds it in `root`."""

    protocol: str
    directory: Path
    command: list[str]
    # The ports that the tests hard-code, if any.
    port = 0
    http_port = 0
    # The configuration file of the server.
    config = ""

    def __init__(self, root: Path, only: str) -> None:
        self.root, self.only = root, only
        self.prepare()

    @abstractmethod
    def prepare(self) -> None:
        """Sets `directory` and `command`."""

    @abstractmethod
    def environment(self, address: str) -> dict[str, str]:
        """Returns the variables that point the tests at the server."""

    @abstractmethod
    def outcomes(self) -> dict[str, str]:
        """Returns the outcome of each test and subtest."""


class GoSuite(Suite):
    def copy_module(self, module: str) -> None:
        """Makes a writable copy, with which the tests use the module's own dependencies."""
        archive = json.loads(tools.output("go", "mod", "download", "-json", module))["Zip"]
        shutil.unpack_archive(archive, self.root)
        self.directory = self.root / module

    def tests_in(self, *files: str) -> str:
        source = "".join((self.directory / file).read_text() for file in files)
        return "^(" + "|".join(re.findall(r"^func (Test\w+)", source, re.MULTILINE)) + ")$"

    def build(self, module: str | Path, *arguments: str, tests: str = "") -> None:
        program = self.root / "suite.test"
        tools.output("env", "CGO_ENABLED=0", "go", "test", "-C", module, "-c", "-vet=off", "-o", program, *arguments)
        # Go's own timeout comes first, because it prints where a test hangs.
        self.command = [str(program), "-test.v", "-test.parallel=4", f"-test.timeout={TIMEOUT_S - 10}s"]
        self.command.append(f"-test.run={self.only or tests}")

    def outcomes(self) -> dict[str, str]:
        output = (self.root / "suite.log").read_text(errors="replace")
        if not re.search(r"^(PASS|FAIL)$", output, re.MULTILINE):
            sys.exit("FAIL  the suite did not finish")
        return {test: outcome.lower() for outcome, test in re.findall(r"--- (PASS|FAIL|SKIP): (\S+) \(", output)}


class PythonSuite(Suite):
    def unpack(self, package: str, tests: str, selection: str = "") -> None:
        """Unpacks the source distribution of the version in tests/requirements.txt."""
        name = f"{package.replace('-', '_')}-{version(package)}"
        self.directory, archive = self.root / name, tools.CACHE / f"{name}.tar.gz"
        if not archive.exists():
            flags = ["-q", "--no-deps", f"--no-binary={package}", f"--dest={tools.CACHE}"]
            tools.output(sys.executable, "-m", "pip", "download", *flags, f"{package}=={version(package)}")
        shutil.unpack_archive(archive, self.root)
        self.command = [sys.executable, "-m", "pytest", tests, "-v", "--tb=short", "--log-level=INFO"]
        self.command += ["--timeout=120", "--timeout-method=signal", f"--junit-xml={self.root}/report.xml"]
        self.command += ["-k", self.only or selection]

    def outcomes(self) -> dict[str, str]:
        cases, names = ElementTree.parse(self.root / "report.xml").iter("testcase"), {"failure": "fail", "skipped": "skip"}
        return {case.attrib["name"]: names.get(case[0].tag, "error") if len(case) else "pass" for case in cases}


class FranzGo(GoSuite):
    """The version is that of tests/clients/go/go.mod."""

    protocol, config = "kafka", KAFKA_CONFIG

    def prepare(self) -> None:
        package = "github.com/twmb/franz-go/pkg/kgo"
        self.build("tests/clients/go", package)
        self.directory = Path(tools.output("go", "list", "-C", "tests/clients/go", "-f", "{{.Dir}}", package))

    def environment(self, address: str) -> dict[str, str]:
        return {"KGO_SEEDS": address, "KGO_TEST_RF": "1", "KGO_TEST_RECORDS": "5000"}


class KafkaPython(PythonSuite):
    protocol, config = "kafka", KAFKA_CONFIG

    def prepare(self) -> None:
        self.unpack("kafka-python", "test/integration")
        (self.directory / "test/__init__.py").touch()
        (self.directory / "test/service.py").write_text(SERVICE_MODULE)
        (self.directory / f"servers/{KAFKA_VERSION}/kafka-bin").mkdir(parents=True)
        # The tests of these files need brokers that they start themselves.
        self.command += [f"--ignore=test/integration/test_{name}_integration.py" for name in ("ssl", "sasl")]

    def environment(self, address: str) -> dict[str, str]:
        return {"KAFKA_URI": f"kafka://{address}", "KAFKA_VERSION": KAFKA_VERSION}


class PahoGo(GoSuite):
    protocol, port = "mqtt", 1883

    def prepare(self) -> None:
        self.copy_module("github.com/eclipse/paho.mqtt.golang@v1.5.2")
        source = self.directory / "fvt_client_test.go"
        # The tests need an address that fails. The original one causes a DNS query.
        source.write_text(source.read_text().replace("256.256.256.256", "127.0.0.1:1"))
        self.build(self.directory, tests=self.tests_in(source.name))

    def environment(self, address: str) -> dict[str, str]:
        return {"TEST_FVT_ADDR": "127.0.0.1"}


class AmqpGo(GoSuite):
    protocol = "amqp"

    def prepare(self) -> None:
        self.copy_module("github.com/rabbitmq/amqp091-go@v1.17.0")
        self.build(self.directory, "-tags=integration", tests=self.tests_in("integration_test.go", "connection_test.go"))
        if not self.only:
            # This stress test of the client opens 80 000 channels.
            self.command.append("-test.skip=Issue136")

    def environment(self, address: str) -> dict[str, str]:
        return {"AMQP_URL": f"amqp://guest:guest@{address}/"}


class Amqp1Go(GoSuite):
    """RabbitMQ's client for AMQP 1.0. Its tests are Ginkgo's specifications, and use the management API too."""

    protocol, port, http_port = "amqp", 5672, MANAGEMENT_PORT
    # A test looks for this word in the name of the node.
    config = '[standalone.broker]\ncluster = "rabbit"\n'
    # These need the certificates, virtual hosts and OAuth plugin of the client's own CI.
    UNSUITABLE = "AMQP TLS connection|OAuth2 Tests|in different vhosts"

    def prepare(self) -> None:
        self.copy_module("github.com/rabbitmq/rabbitmq-amqp-go-client@v1.0.0")
        self.build(self.directory / "pkg/rabbitmqamqp")
        # Ginkgo refuses `-test.parallel`.
        self.command[1:] = ["-test.v", f"-ginkgo.focus={self.only}", f"-ginkgo.junit-report={self.root}/report.xml"]
        self.command.append(f"-ginkgo.skip={self.UNSUITABLE}")
        self.directory /= "pkg/rabbitmqamqp"

    def environment(self, address: str) -> dict[str, str]:
        return {}

    def outcomes(self) -> dict[str, str]:
        cases = ElementTree.parse(self.root / "report.xml").iter("testcase")
        named = {re.sub(r"\W+", "_", it.attrib["name"].removeprefix("[It] ")): it.attrib["status"] for it in cases}
        return {name: "pass" if status == "passed" else "fail" for name, status in named.items() if status != "skipped"}


class PyAmqp(PythonSuite):
    protocol = "amqp"

    def prepare(self) -> None:
        # The TLS tests need a server with the certificates of py-amqp's repository.
        self.unpack("amqp", "t/integration/test_rmq.py", "not tls")

    def environment(self, address: str) -> dict[str, str]:
        return {"RABBITMQ_HOST": "127.0.0.1", "RABBITMQ_5672_TCP": address.split(":")[1]}


class GoNsq(GoSuite):
    protocol, port = "nsq", 4150

    def prepare(self) -> None:
        self.copy_module("github.com/nsqio/go-nsq@v1.1.0")
        source = self.directory / "consumer_test.go"
        # The tests dial an address that must fail. The original one is a public address.
        source.write_text(source.read_text().replace("1.2.3.4:4150", "127.0.0.1:1"))
        self.build(self.directory, tests=self.tests_in(source.name, "producer_test.go"))
        # This test uses a mock instead of the server.
        self.command.append("-test.skip=LookupdAuthorization")
        self.config = NSQ_CONFIG.format(port=NSQ_HTTP_PORT, root=self.directory)

    def environment(self, address: str) -> dict[str, str]:
        return {}


SUITES: dict[str, type[Suite]] = {
    "franz-go": FranzGo,
    "kafka-python": KafkaPython,
    "paho-go": PahoGo,
    "amqp091-go": AmqpGo,
    "rabbitmq-amqp-go": Amqp1Go,
    "py-amqp": PyAmqp,
    "go-nsq": GoNsq,
}


def install_server(suite: Suite, binary: str) -> AbstractContextManager[Service]:
    """Entering the result starts the server."""
    if binary != REFERENCE:
        config = suite.root / "geminga.toml"
        config.write_text(suite.config)
        return geminga.standalone(Path(binary), suite.root, config, suite.protocol, suite.port, suite.http_port)
    if suite.protocol == "kafka":
        tools.kafka_jars()
        return apache_kafka.standalone(suite.root)
    if suite.protocol == "mqtt":
        tools.mosquitto()
        return mosquitto.standalone(suite.root, suite.port)
    if suite.protocol == "nsq":
        nsqd.program("nsqd")
        tls = [f"--tls-cert={suite.directory}/test/server.pem", f"--tls-key={suite.directory}/test/server.key"]
        return nsqd.standalone(suite.root, *tls, port=suite.port, http_port=NSQ_HTTP_PORT)
    tools.rabbitmq()
    return rabbitmq.standalone(suite.root, bool(suite.http_port), port=suite.port, http_port=suite.http_port)


def run(suite: Suite, binary: str) -> dict[str, str]:
    server = install_server(suite, binary)
    enter_private_network()
    with server as service, (suite.root / "suite.log").open("w") as log:
        if binary != REFERENCE and suite.protocol == "kafka":
            service.request("POST", "/admin/v2/namespaces/public/default/autoTopicCreation", AUTO_CREATION)
            service.request("PUT", "/admin/v2/namespaces/public/default/properties", {"kafka.list-internal-topics": "true"})
        environment = os.environ | suite.environment(service.address)
        subprocess.run(suite.command, cwd=suite.directory, env=environment, stdout=log, stderr=log, timeout=TIMEOUT_S)
    return suite.outcomes()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", help=f"the geminga binary, or `{REFERENCE}` for Apache Kafka, Mosquitto, RabbitMQ or nsqd")
    parser.add_argument("suite", choices=SUITES)
    parser.add_argument("--only", default="", metavar="PATTERN", help="the value of `go test -run` or `pytest -k`")
    args = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    root = Path(tempfile.mkdtemp(prefix=f"geminga-{args.suite}."))
    print(f"logs, kept after a failure: {root}", flush=True)
    outcomes = run(SUITES[args.suite](root, args.only), args.binary)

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
