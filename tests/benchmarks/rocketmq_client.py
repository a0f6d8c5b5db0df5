"""Compiles and starts the programs of tests/clients/java-rocketmq, which use the official Java client."""

import socket
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from harness import tools

SOURCES = tools.REPOSITORY / "tests/clients/java-rocketmq"
LINTS = ["-Xlint:all,-path,-classfile", "-Werror", "-proc:none"]


def jvm(home: Path) -> list[str]:
    """Returns the command of a JVM that writes its logs and data below `home`, and does not use DNS."""
    (home / "hosts").write_text(f"127.0.0.1 localhost {socket.gethostname()}\n")
    return [tools.java(), f"-Duser.home={home}", f"-Djdk.net.hosts.file={home}/hosts"]


@contextmanager
def program(home: Path, options: list[str], main_class: str, *arguments: str) -> Iterator[subprocess.Popen[str]]:
    classpath = ["-cp", f"{tools.rocketmq_client_jars()}/*:{home}"]
    tools.output("javac", "-J-XX:TieredStopAtLevel=1", *LINTS, *classpath, "-d", home, *SOURCES.glob("*.java"))
    command = [*jvm(home), *options, "-Drocketmq.log.level=WARN", *classpath, main_class, *arguments]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, bufsize=1) as process:
        try:
            yield process
        finally:
            process.kill()
