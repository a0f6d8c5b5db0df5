"""A cluster with TLS, tokens and two workers, and `pulsar-admin` for it."""

import base64
import shlex
import ssl
import zipfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pulsar

from clients.java_program import JavaProgram
from e2e.cluster.test_one_address import QUIET, SHORT_LEASE, certificates
from harness import tools
from harness.cluster import BROKERS, Cluster
from harness.presets import variables
from harness.processes import read_ready_line
from harness.rest import Admin
from harness.security import token
from harness.server import TLS_PORTS
from harness.waiting import TIMEOUT_S

LAUNCHER = tools.REPOSITORY / "deploy/functions"
WORKERS = ["worker-0", "worker-1"]
# A short run is faster without the optimising compiler.
JAVA_OPTS = {"JAVA_OPTS": "-XX:TieredStopAtLevel=1 -XX:+UseSerialGC -Xmx512m"}
TRUSTED_TENANT = "trusted"


class Site:
    def __init__(self, cluster: Cluster, jars: Path) -> None:
        self.cluster, self.jars, self.root = cluster, jars, cluster.directory
        self.tls = ssl.create_default_context(cafile=self.root / "ca.pem")

    def url(self, scheme: str, port: str, *nodes: str) -> str:
        return f"{scheme}://" + ",".join(f"localhost:{self.cluster.ports[node, port]}" for node in nodes)

    def rest(self, role: str = "admin", broker: str = BROKERS[0]) -> Admin:
        return Admin(self.url("https", "https", broker), token(role), self.tls)

    def client(self) -> pulsar.Client:
        trust = {"tls_trust_certs_file_path": str(self.root / "ca.pem"), "logger": QUIET}
        return pulsar.Client(self.url("pulsar+ssl", "pulsar-tls", *BROKERS), pulsar.AuthenticationToken(token("admin")), **trust)

    def start_broker(self, name: str) -> None:
        self.cluster.start_broker(name, "--no-plain-ports", "--advertised-host=localhost")

    def start_workers(self, *names: str) -> None:
        flags = [f"--url={self.url('pulsar+ssl', 'pulsar-tls', *BROKERS)}", f"--http={self.url('https', 'https', *BROKERS)}"]
        flags += "--token-file admin.token --tls-ca-file ca.pem --tls-cert-file server.pem --tls-key-file server.key".split()
        flags += ["--advertised-host=localhost", "--reschedule-after-ms=5000"]
        environment = {"JAVA_OPTS": f"{JAVA_OPTS['JAVA_OPTS']} -Djava.io.tmpdir={self.root}"}
        for name in names:
            port = f"--port={self.cluster.ports[name, 'https']}"
            self.cluster.spawn(name, str(LAUNCHER / "worker"), port, *flags, environment=environment, piped=True)
        for name in names:
            read_ready_line(self.cluster.running[name], self.cluster.log_file(name), 2 * TIMEOUT_S)

    def jar(self, label: str) -> Path:
        """A jar with the classes of tests/clients/java-functions, whose function puts `label` before its outputs."""
        classes, path = self.root / "classes", self.root / f"jar-{label}.jar"
        if not classes.exists():
            tools.compile_java(self.jars, classes, *(tools.CLIENTS / "java-functions").glob("*.java"))
        with zipfile.ZipFile(path, "w") as archive:
            archive.writestr("label", label)
            for file in classes.iterdir():
                archive.write(file, file.name)
        return path


class PulsarAdmin(JavaProgram):
    """Runs many calls of `pulsar-admin` in one JVM."""

    def __init__(self, site: Site) -> None:
        settings = ["authPlugin=org.apache.pulsar.client.impl.auth.AuthenticationToken", f"authParams=token:{token('admin')}"]
        settings += [f"tlsTrustCertsFilePath={site.root}/ca.pem"]
        source = str(tools.CLIENTS / "suites/AdminShell.java")
        super().__init__(
            tools.output(LAUNCHER / "install", "admin").strip(), source, site.url("https", "https", *BROKERS), *settings
        )
        assert "functions/create" in self.read()

    def attempt(self, command: str) -> tuple[bool, str]:
        status, *streams = self.ask("\t".join(shlex.split(command))).split("\t")
        return status == "0", "".join(base64.b64decode(stream).decode() for stream in streams)

    def __call__(self, command: str) -> str:
        succeeded, output = self.attempt(command)
        assert succeeded, f"{command}: {output}"
        return output


@contextmanager
def site_with_workers(binary: str, root: Path, jars: Path) -> Iterator[Site]:
    mutual_tls = certificates(root)
    (root / "admin.token").write_text(token("admin"))
    files = {"tls_cert": "server.pem", "tls_key": "server.key", "auth_token_secret_key": "secret.key"}
    files |= {"service_function_workers_ca": "ca.pem"}
    keys = mutual_tls | {f"{key}_file": str(root / name) for key, name in files.items()}
    keys |= {"auth_super_users": "admin", "auth_function_tenants": TRUSTED_TENANT}
    settings = SHORT_LEASE | variables("bookie", **mutual_tls) | variables("broker", **keys)
    with Cluster(binary, root, settings=settings, broker_ports=TLS_PORTS) as cluster:
        site = Site(cluster, jars)
        workers = ",".join(site.url("https", "https", name) for name in WORKERS)
        cluster.settings |= variables("broker", service_function_workers=workers)
        cluster.start(brokers=0)
        for name in BROKERS:
            site.start_broker(name)
        site.start_workers(*WORKERS)
        yield site
