"""Starts and stops Apache RocketMQ: a name server, and the broker with its gRPC proxy in one JVM."""

import json
import os
import socket
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from clients.suites.support import enter_private_network
from harness import tools
from harness.ports import free_port

from .rocketmq_admin import RocketMqAdmin
from .rocketmq_client import REMOTING_VERSIONS, jvm, mqadmin_jars, remoting_jars, spring_jars
from .service import Service, await_log_line

SHORT_RUN_OPTIONS = ["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Xmx1g"]
OPENED = [f"--add-opens=java.base/{package}=ALL-UNNAMED" for package in ("java.nio", "sun.nio.ch", "jdk.internal.ref")]
Settings = dict[str, str | int]
BROKER: Settings = {
    "brokerName": "broker",
    "brokerIP1": "127.0.0.1",
    "brokerIP2": "127.0.0.1",
    "flushDiskType": "SYNC_FLUSH",
    "enablePropertyFilter": "true",
    "recallMessageEnable": "true",
    # Otherwise a request that waits for 200 ms on a busy machine fails.
    "brokerFastFailureEnable": "false",
    # Smaller store files than the defaults.
    "mappedFileSizeCommitLog": 128 << 20,
    "maxHashSlotNum": 500_000,
    "maxIndexNum": 2_000_000,
}


def isolate() -> None:
    """Installs the jars, and moves this process to a network namespace that has only loopback. No other thread may run yet."""
    tools.rocketmq_jars()
    tools.rocketmq_client_jars()
    spring_jars()
    mqadmin_jars()
    for version in REMOTING_VERSIONS:
        remoting_jars(version)
    enter_private_network()


def write_properties(path: Path, settings: Settings) -> str:
    path.write_text("".join(f"{name}={value}\n" for name, value in settings.items()))
    return str(path)


@contextmanager
def running(home: Path, options: list[str], main_class: str, *arguments: str) -> Iterator[subprocess.Popen[bytes]]:
    command = [*jvm(home), *options, *OPENED, "-cp", f"{tools.rocketmq_jars()}/*", f"org.apache.rocketmq.{main_class}"]
    log, variables = home / f"{main_class}.log", os.environ | {"ROCKETMQ_HOME": str(home)}
    with log.open("wb") as output:
        process = subprocess.Popen([*command, *arguments], cwd=home, env=variables, stdout=output, stderr=output)
    try:
        await_log_line(process, log, "startup successfully" if "proxy" in main_class else "boot success")
        yield process
    finally:
        process.kill()
        process.wait()


@contextmanager
def standalone(home: Path, options: list[str], broker: Settings, proxy: Settings) -> Iterator[tuple[Service, RocketMqAdmin]]:
    """The process of the service is the broker's."""
    if [name for _, name in socket.if_nameindex()] != ["lo"]:
        raise RuntimeError("RocketMQ listens on all addresses, so it needs a private network: call `isolate` first")
    names_port, broker_port, grpc_port = free_port(), free_port(), free_port()
    shared: Settings = {"namesrvAddr": f"127.0.0.1:{names_port}"}
    names_file = write_properties(home / "namesrv.conf", {"listenPort": names_port})
    broker_file = write_properties(home / "broker.conf", {**BROKER, **shared, **broker, "listenPort": broker_port})
    addresses: Settings = {"grpcServerPort": grpc_port, "remotingListenPort": free_port(), "localServeAddr": "127.0.0.1"}
    (home / "proxy.json").write_text(json.dumps(shared | addresses | proxy))
    with (
        running(home, SHORT_RUN_OPTIONS, "namesrv.NamesrvStartup", "-c", names_file),
        running(home, options, "proxy.ProxyStartup", "-pm", "local", "-bc", broker_file, "-pc", f"{home}/proxy.json") as java,
    ):
        # The name server refuses new topics until the broker's first periodic registration.
        await_log_line(java, home / "logs/rocketmqlogs/broker.log", "Registering current broker to name server completed")
        yield Service(f"rocketmq://127.0.0.1:{grpc_port}", "", [java.pid]), RocketMqAdmin(broker_port, f"127.0.0.1:{names_port}")
