"""Starts and stops Apache Pulsar: the broker, the bookies and the metadata store in one JVM, on loopback."""

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from harness import tools
from harness.ports import free_port
from harness.waiting import wait_until

from .service import Service

# docs/internals/benchmarks.md lists the options and settings that affect speed.
JVM_OPTIONS = [
    *("-Xms2g", "-Xmx2g", "-XX:MaxDirectMemorySize=4g", "-XX:+UseZGC", "-XX:+AlwaysPreTouch", "-XX:+PerfDisableSharedMem"),
    *("-XX:+IgnoreUnrecognizedVMOptions", "-XX:+ZGenerational"),  # JDK 21 and newer.
    "-Dio.netty.tryReflectionSetAccessible=true",
]
OPENED_PACKAGES = {
    "java.base": "java.io java.lang java.nio java.util.zip jdk.internal.misc jdk.internal.platform sun.net sun.nio.ch",
    "java.management": "sun.management",
    "jdk.management": "com.sun.management.internal",
}
SETTINGS = """
clusterName=standalone
bindAddress=127.0.0.1
advertisedAddress=127.0.0.1
listeningInterface=lo
allowLoopback=true
brokerServicePort={port}
webServicePort={http_port}
loadBalancerEnabled=false
acknowledgmentAtBatchIndexLevelEnabled=true

managedLedgerDefaultEnsembleSize={bookies}
managedLedgerDefaultWriteQuorum={bookies}
managedLedgerDefaultAckQuorum={ack_quorum}
ledgerStorageClass=org.apache.bookkeeper.bookie.storage.ldb.DbLedgerStorage
journalWriteData=true
journalSyncData=true
journalMaxGroupWaitMSec=1

# These free the space of deleted topics soon enough for the benchmark's disk budget.
gcWaitTime=10000
journalMaxBackups=0
journalMaxSizeMB=512
logSizeLimit=536870912
diskUsageWarnThreshold=0.98
diskUsageThreshold=0.99
"""
# The period of the bookies' flush and garbage collection.
BACKGROUND_PERIOD_SECONDS = 10


@dataclass(frozen=True)
class Release:
    java: str
    jars: Path
    settings: str = ""


def release_5() -> Release:
    """Its broker needs a newer JDK than its clients."""
    java = tools.install_from_conda_forge("openjdk", "25") / "lib/jvm/bin/java"
    jars = tools.install_jars("pulsar", tools.PULSAR_5_VERSION, tools.CLIENTS / "java-v5/server.pom.xml")
    # Pulsar's own configuration file has that frame size. With the bookie's default, one message of 5 MiB stops all writes.
    return Release(str(java), jars, "transactionCoordinatorEnabled=true\nnettyMaxFrameSizeBytes=5253120\n")


def command(config: Path, bookies: int, release: Release) -> list[str]:
    opens = [f"--add-opens={module}/{name}=ALL-UNNAMED" for module, names in OPENED_PACKAGES.items() for name in names.split()]
    logging = f"-Dlog4j2.configurationFile={Path(__file__).with_name('log4j2.properties')}"
    main = ["-cp", f"{release.jars}/*", "org.apache.pulsar.PulsarStandaloneStarter"]
    options = ["--config", str(config), "--num-bookies", str(bookies), "--no-stream-storage", "--no-functions-worker"]
    return [release.java, *JVM_OPTIONS, *opens, logging, *main, *options]


def is_ready(service: Service, process: subprocess.Popen[bytes]) -> bool:
    if process.poll() is not None:
        raise RuntimeError(f"Pulsar exited with {process.returncode} during startup")
    try:
        return "public/default" in service.get("/admin/v2/namespaces/public")
    except OSError:
        return False


@contextmanager
def standalone(directory: Path, bookies: int, release: Release | None = None) -> Iterator[Service]:
    release = release or Release(tools.java(), tools.pulsar_jars())
    port, http_port = free_port(), free_port()
    config = directory / "standalone.conf"
    settings = SETTINGS.format(port=port, http_port=http_port, bookies=bookies, ack_quorum=min(bookies, 2))
    config.write_text(settings + release.settings)
    with (
        open(directory / "pulsar.log", "wb") as log,
        subprocess.Popen(command(config, bookies, release), cwd=directory, stdout=log, stderr=log) as process,
    ):
        try:
            service = Service(f"pulsar://127.0.0.1:{port}", f"http://127.0.0.1:{http_port}", [process.pid], bookies, True)
            wait_until(lambda: is_ready(service, process), "Pulsar starts", 120)
            yield service
        finally:
            process.kill()
            process.wait()
