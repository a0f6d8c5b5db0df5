"""Compiles and drives the JMS program."""

import re
from dataclasses import dataclass
from pathlib import Path

from clients.java_program import JavaProgram
from harness import tools
from harness.cluster import BROKERS, Cluster

CLIENT_VERSION = "7.0.15"
SOURCES = tools.REPOSITORY / "tests/clients/java-jms"


def cases(*classes: str) -> list[str]:
    sources = {name: (SOURCES / f"{name}.java").read_text() for name in classes}
    return [f"{name}.{method}" for name, source in sources.items() for method in re.findall(r"public static void (\w+)", source)]


def compile_into(classes: Path) -> str:
    """Returns the class path."""
    jars = tools.install_jars("pulsar-jms", CLIENT_VERSION, SOURCES / "pom.xml")
    tools.compile_java(jars, classes, *SOURCES.glob("*.java"))
    return f"{classes}:{jars}/*"


@dataclass
class Jms:
    program: JavaProgram
    service_url: str
    http_url: str
    settings: tuple[str, ...] = ()

    @classmethod
    def on_cluster(cls, program: JavaProgram, cluster: Cluster) -> "Jms":
        service, http = (f"{kind}://" + ",".join(cluster.address(name, kind) for name in BROKERS) for kind in ("pulsar", "http"))
        return cls(program, service, http)

    def attempt(self, case: str) -> str:
        return self.program.ask(
            " ".join([case, f"brokerServiceUrl={self.service_url}", f"webServiceUrl={self.http_url}", *self.settings])
        )

    def run(self, case: str) -> str:
        answer = self.attempt(case)
        assert answer.startswith("ok"), answer
        return answer.removeprefix("ok ")
