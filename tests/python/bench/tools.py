"""Builds or installs the programs that the benchmark runs."""

import os
import shutil
import subprocess
from functools import cache
from pathlib import Path

REPOSITORY = Path(__file__).resolve().parents[3]
CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "geminga-tests"
TARGET = REPOSITORY / os.environ.get("CARGO_TARGET_DIR", "target")
PULSAR_VERSION = "4.2.4"
KAFKA_VERSION = "4.4.0"
MOSQUITTO_VERSION = "2.0.20"
RABBITMQ_VERSION = "4.2.5"
ROCKETMQ_VERSION = "5.5.0"
ROCKETMQ_CLIENT_VERSION = "5.2.2"


def output(*command: str | Path) -> str:
    if not shutil.which(command[0]):
        raise RuntimeError(f"cannot run {command[0]}: not found or not executable")
    done = subprocess.run(command, cwd=REPOSITORY, stdout=subprocess.PIPE, text=True)
    if done.returncode:
        raise RuntimeError(f"{' '.join(map(str, command))} exited with {done.returncode}\n{done.stdout[-2000:]}")
    return done.stdout.strip()


def release_binary() -> Path:
    output("cargo", "build", "--release", "--locked", "-p", "geminga")
    return TARGET / "release/geminga"


@cache
def load_program() -> Path:
    program = CACHE / "go/load"
    output("env", "CGO_ENABLED=0", "go", "build", "-C", "tests/go", "-o", program, "./load")
    return program


@cache
def etcd() -> str:
    return os.environ.get("GEMINGA_ETCD", "").split(":")[0] or output(REPOSITORY / "tests/etcd", "3.6")


def install_s3_server() -> None:
    output(REPOSITORY / "tests/s3", "setup")


def java() -> str:
    home = os.environ.get("JAVA_HOME")
    return f"{home}/bin/java" if home else "java"


def pulsar_jars() -> Path:
    return install_jars("pulsar", PULSAR_VERSION, Path(__file__).with_name("pom.xml"))


def kafka_jars() -> Path:
    return install_jars("kafka", KAFKA_VERSION, REPOSITORY / "tests/java-kafka/pom.xml")


def rocketmq_jars() -> Path:
    return install_jars("rocketmq", ROCKETMQ_VERSION, REPOSITORY / "tests/java-rocketmq/server.pom.xml")


def rocketmq_client_jars() -> Path:
    return install_jars("rocketmq-client", ROCKETMQ_CLIENT_VERSION, REPOSITORY / "tests/java-rocketmq/pom.xml")


def mosquitto() -> Path:
    return install_from_conda_forge("mosquitto", MOSQUITTO_VERSION)


def rabbitmq() -> Path:
    return install_from_conda_forge("rabbitmq-server", RABBITMQ_VERSION)


def install_from_conda_forge(name: str, version: str) -> Path:
    """Unlike Debian's packages, these start no service."""
    prefix = CACHE / f"{name}-{version}"
    if not (prefix / "complete").exists():
        shutil.rmtree(prefix, ignore_errors=True)
        output("micromamba", "create", "-q", "-y", "-p", prefix, "--override-channels", "-c", "conda-forge", f"{name}={version}")
        (prefix / "complete").touch()
    return prefix


def install_jars(name: str, version: str, pom: Path) -> Path:
    jars = CACHE / f"{name}-{version}"
    if not (jars / "complete").exists():
        goal = "org.apache.maven.plugins:maven-dependency-plugin:3.8.1:copy-dependencies"
        properties = [f"-D{name}.version={version}", "-DincludeScope=runtime", f"-DoutputDirectory={jars}"]
        output("mvn", "-q", "-B", "-f", pom, goal, *properties)
        (jars / "complete").touch()
    return jars
