"""Runs `pulsar-admin` calls in one JVM, through a proxy that notes the HTTP requests of each call."""

import base64
import contextlib
import http.client
import http.server
import subprocess
import threading
import time
import urllib.parse
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from harness.tools import CACHE, REPOSITORY

from .support import HERE

HOP_HEADERS = {"connection", "content-length", "transfer-encoding", "host", "accept-encoding"}


@dataclass
class Reply:
    exit_status: int
    output: str
    errors: str
    # The method, path and status of each request.
    requests: list[tuple[str, str, int]]


def class_path() -> str:
    """Fetches the tool's packages, once, and returns their class path."""
    pom, saved = REPOSITORY / "deploy/functions/admin.pom.xml", CACHE / "pulsar-admin.classpath"
    fresh = saved.exists() and saved.stat().st_mtime >= pom.stat().st_mtime
    if not fresh or not all(Path(jar).exists() for jar in saved.read_text().split(":")):
        CACHE.mkdir(parents=True, exist_ok=True)
        subprocess.run(["mvn", "-q", "-B", "-f", pom, "dependency:build-classpath", f"-Dmdep.outputFile={saved}"], check=True)
        saved.touch()
    return saved.read_text()


class Proxy(http.server.ThreadingHTTPServer):
    def __init__(self, target: str) -> None:
        super().__init__(("127.0.0.1", 0), ProxyHandler)
        self.target = urllib.parse.urlsplit(target).netloc
        self.requests: list[tuple[str, str, int]] = []


class ProxyHandler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: Proxy

    def read_body(self) -> bytes:
        if self.headers.get("Transfer-Encoding") != "chunked":
            return self.rfile.read(int(self.headers.get("Content-Length", 0)))
        body = b""
        while size := int(self.rfile.readline(), 16):
            body += self.rfile.read(size + 2)[:size]
        self.rfile.readline()
        return body

    def forward(self) -> None:
        headers = {name: value for name, value in self.headers.items() if name.lower() not in HOP_HEADERS}
        body, path = self.read_body(), self.path
        # Pulsar redirects some requests to itself. Following them here shows the final status, and keeps the tool on this server.
        for _ in range(5):
            with contextlib.closing(http.client.HTTPConnection(self.server.target, timeout=60)) as upstream:
                upstream.request(self.command, path, body, headers)
                response = upstream.getresponse()
                content = response.read()
            if response.status != 307:
                break
            path = urllib.parse.urlsplit(response.headers["Location"])._replace(scheme="", netloc="").geturl()
        self.server.requests.append((self.command, self.path, response.status))
        self.send_response_only(response.status, response.reason)
        for name, value in response.getheaders():
            if name.lower() not in HOP_HEADERS | {"location"}:
                self.send_header(name, value)
        self.send_header("Content-Length", str(len(content)))
        self.end_headers()
        self.wfile.write(content)

    do_GET = do_PUT = do_POST = do_DELETE = forward


class AdminShell:
    """A running AdminShell.java."""

    def __init__(self, process: subprocess.Popen[str], proxy: Proxy) -> None:
        self.process, self.proxy = process, proxy
        self.subcommands = {word.replace("/", " ") for word in self.read_line().split()}
        if "tenants list" not in self.subcommands:
            raise RuntimeError(f"pulsar-admin did not start: {self.process.communicate()[0]}")

    def read_line(self) -> str:
        assert self.process.stdout
        line = self.process.stdout.readline()
        if not line:
            raise RuntimeError("pulsar-admin has exited")
        return line.rstrip("\n")

    def call(self, arguments: list[str]) -> Reply:
        self.proxy.requests = []
        print("\t".join(arguments), file=self.process.stdin, flush=True)
        status, *streams = self.read_line().split("\t")
        if not streams:
            raise RuntimeError(f"pulsar-admin crashed: {status}\n{self.process.communicate()[0]}")
        output, errors = (base64.b64decode(stream).decode(errors="replace") for stream in streams)
        # Some sub-commands exit without waiting for their request, which would then count for the next call.
        deadline = time.monotonic() + 5
        while status == "0" and not self.proxy.requests and time.monotonic() < deadline:
            time.sleep(0.01)
        return Reply(int(status), output, errors, self.proxy.requests)


@contextlib.contextmanager
def admin_shell(jars: str, url: str) -> Iterator[AdminShell]:
    with Proxy(url) as proxy:
        threading.Thread(target=proxy.serve_forever, daemon=True).start()
        java = ["java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Duser.timezone=UTC", "-cp", jars]
        command = [*java, HERE / "AdminShell.java", f"http://127.0.0.1:{proxy.server_port}"]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
            try:
                yield AdminShell(process, proxy)
            finally:
                process.kill()
                proxy.shutdown()
