"""Compiles and starts the programs of tests/clients/java-rocketmq and java-remoting, which use the official Java clients."""

import socket
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from harness import tools

SOURCES = tools.REPOSITORY / "tests/clients/java-rocketmq"
REMOTING_SOURCES = tools.CLIENTS / "java-remoting"
SPRING_SOURCES = tools.CLIENTS / "java-spring-rocketmq"
MQADMIN_SOURCES = tools.CLIENTS / "java-mqadmin"
REMOTING_VERSIONS = ["5.5.0", "4.9.8"]


def jvm(home: Path) -> list[str]:
    """Returns the command of a JVM that writes its logs and data below `home`, and does not use DNS."""
    (home / "hosts").write_text(f"127.0.0.1 localhost {socket.gethostname()}\n")
    return [tools.java(), f"-Duser.home={home}", f"-Djdk.net.hosts.file={home}/hosts"]


def remoting_jars(version: str) -> Path:
    return tools.install_jars("remoting-client", version, REMOTING_SOURCES / "pom.xml")


def spring_jars() -> Path:
    return tools.install_jars("rocketmq-spring", "2.3.4", SPRING_SOURCES / "pom.xml")


def mqadmin_jars() -> Path:
    return tools.install_jars("mqadmin", REMOTING_VERSIONS[0], MQADMIN_SOURCES / "pom.xml")


@contextmanager
def program(
    home: Path, options: list[str], main_class: str, *arguments: str, client: str = "gRPC"
) -> Iterator[subprocess.Popen[str]]:
    """`client` may also be "Spring", "mqadmin" or a release of the Remoting client."""
    if client == "gRPC":
        jars, sources = tools.rocketmq_client_jars(), SOURCES
    elif client == "mqadmin":
        jars, sources = mqadmin_jars(), MQADMIN_SOURCES
    else:
        jars, sources = (spring_jars(), SPRING_SOURCES) if client == "Spring" else (remoting_jars(client), REMOTING_SOURCES)
    classpath = ["-cp", f"{jars}/*:{home / client}"]
    tools.compile_java(jars, home / client, *sources.glob("*.java"))
    command = [*jvm(home), *options, "-Drocketmq.log.level=WARN", "-Dfile.encoding=UTF-8", *classpath, main_class, *arguments]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, bufsize=1) as process:
        try:
            yield process
        finally:
            process.kill()
