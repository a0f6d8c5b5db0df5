"""A standalone server's OpenTelemetry export: its settings, its log, shutdown, and a collector that does not answer."""

import os
import pathlib
import re
import socket
import ssl
import subprocess
import urllib.error
import urllib.request

import pytest

from harness.security import LOOPBACK, write_certificates
from harness.server import Server
from harness.waiting import wait_until

from .collector import Collector

TRACE, PARENT = "0af7651916cd43dd8448eb211c80319c", "b7ad6b7169203331"
TOPICS = "/admin/v2/persistent/public/default"


def start(binary: str, directory: pathlib.Path, **environment: str) -> Server:
    return Server(binary, directory, environment=environment).start()


def call(server: Server, method: str, path: str, traceparent: str = f"00-{TRACE}-{PARENT}-01") -> int:
    request = urllib.request.Request(server.http + path, method=method, headers={"traceparent": traceparent})
    try:
        with urllib.request.urlopen(request, timeout=30) as response:
            return int(response.status)
    except urllib.error.HTTPError as error:
        return error.code


def exercise(binary: str, directory: pathlib.Path, **environment: str) -> set[str]:
    """Sends some requests, stops the server, and returns the shapes of its log lines."""
    server = start(binary, directory, GEMINGA_STANDALONE_LOG="info,geminga_broker_admin=debug", **environment)
    try:
        assert call(server, "PUT", f"{TOPICS}/traced?token=secret") == 204
        assert call(server, "PUT", f"{TOPICS}/invalid-header", "00-xyz") == 204
        assert call(server, "PUT", f"{TOPICS}/not-sampled", f"00-{TRACE}-{PARENT}-00") == 204
        assert call(server, "GET", f"{TOPICS}/missing/stats") == 404
        assert call(server, "GET", "/metrics/") == 200
    finally:
        server.stop(60)
    log = server.log.read_text().replace(str(directory), "")
    return set(re.findall(r"^\S+ +(\w+ \S+ [a-z ]*)", log, re.MULTILINE))


def test_spans_are_flushed_at_shutdown_and_stay_out_of_the_log(binary: str, tmp_path: pathlib.Path) -> None:
    collector = Collector()
    settings = {"OTEL_BSP_SCHEDULE_DELAY": "3600000", "OTEL_RESOURCE_ATTRIBUTES": "zone=a"}
    traced = exercise(binary, tmp_path / "on", GEMINGA_STANDALONE_OTLP_ENDPOINT=collector.url, **settings)
    assert traced ^ exercise(binary, tmp_path / "off") == {"INFO geminga::telemetry: exporting traces endpoint"}, traced
    requests = {span.attributes["url.path"]: span for span in collector.spans if "url.path" in span.attributes}
    assert requests.keys() == {f"{TOPICS}/{path}" for path in ("traced", "invalid-header", "missing/stats")}, requests
    request = requests[f"{TOPICS}/traced"]
    assert (request.trace_id, request.parent_id, request.failed) == (TRACE, PARENT, False), request
    expected = {"service.name": "geminga-standalone", "zone": "a", "http.response.status_code": 204}
    assert expected.items() <= request.attributes.items(), request
    assert requests[f"{TOPICS}/invalid-header"].parent_id == ""
    [load] = [span for span in collector.named("topic.load") if span.parent_id == request.span_id]
    assert any(span.parent_id == load.span_id for span in collector.named("metadata.txn"))
    assert any(span.failed for span in collector.named("topic.load"))
    assert "secret" not in repr(collector.spans)


@pytest.mark.parametrize("signal", ["", "TRACES_"])
def test_the_exporter_follows_the_standard_variables(binary: str, tmp_path: pathlib.Path, signal: str) -> None:
    write_certificates(tmp_path, "ca", collector=[LOOPBACK], client=[])
    tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=tmp_path / "ca.pem")
    tls.load_cert_chain(tmp_path / "collector.pem", tmp_path / "collector.key")
    tls.verify_mode = ssl.CERT_REQUIRED
    collector = Collector(tls)
    files = {"CERTIFICATE": "ca.pem", "CLIENT_CERTIFICATE": "client.pem", "CLIENT_KEY": "client.key"}
    values = {name: str(tmp_path / file) for name, file in files.items()}
    values |= {"COMPRESSION": "gzip", "HEADERS": "key=a%20b", "TIMEOUT": "0", "PROTOCOL": "HTTP/protobuf"}
    # A variable for traces wins, unless it is empty.
    environment = {}
    for name, value in values.items():
        environment[f"OTEL_EXPORTER_OTLP_{name}"] = "wrong" if signal else value
        environment[f"OTEL_EXPORTER_OTLP_TRACES_{name}"] = value if signal else ""
    environment |= {"OTEL_EXPORTER_OTLP_ENDPOINT": collector.url, "OTEL_BSP_SCHEDULE_DELAY": "50", "NO_PROXY": "127.0.0.1"}
    with Server(binary, tmp_path / "data", environment=environment) as server:
        assert call(server, "PUT", f"{TOPICS}/traced") == 204
        span = wait_until(lambda: collector.spans, "a span")[0]
    assert (collector.headers["content-encoding"], collector.headers["key"]) == ("gzip", "a b")
    assert span.attributes["service.instance.id"] == f"{socket.gethostname()}:{server.port_of['pulsar']}"


def test_an_unreadable_ca_file_is_named(binary: str, tmp_path: pathlib.Path) -> None:
    environment = {"GEMINGA_STANDALONE_OTLP_ENDPOINT": Collector().url.replace("http", "https")}
    environment["OTEL_EXPORTER_OTLP_CERTIFICATE"] = str(tmp_path / "missing.pem")
    with Server(binary, tmp_path / "data", environment=environment) as server:
        wait_until(lambda: re.search("WARN.*missing.pem.*GM-6004", server.log.read_text()), "a warning")


def test_a_silent_collector_blocks_neither_requests_nor_shutdown(binary: str, tmp_path: pathlib.Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent:
        endpoint = f"http://127.0.0.1:{silent.getsockname()[1]}"
        queue = {"OTEL_BSP_MAX_QUEUE_SIZE": "1", "OTEL_EXPORTER_OTLP_TIMEOUT": "3600000"}
        log = exercise(binary, tmp_path / "silent", OTEL_EXPORTER_OTLP_ENDPOINT=endpoint, **queue)
    assert any("cannot export the last spans" in line for line in log), log


def test_failed_exports_are_logged(binary: str, tmp_path: pathlib.Path) -> None:
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        endpoint = f"http://127.0.0.1:{closed.getsockname()[1]}"
        server = start(binary, tmp_path / "closed", OTEL_EXPORTER_OTLP_ENDPOINT=endpoint, OTEL_BSP_SCHEDULE_DELAY="50")
        try:
            assert call(server, "PUT", f"{TOPICS}/traced") == 204
            wait_until(lambda: "cannot export spans" in server.log.read_text(), "a warning")
        finally:
            server.stop(60)


def test_only_an_invalid_key_prevents_a_start(binary: str, tmp_path: pathlib.Path) -> None:
    assert any(
        line.startswith("WARN geminga::telemetry")
        for line in exercise(binary, tmp_path / "variable", OTEL_EXPORTER_OTLP_ENDPOINT="x")
    )
    command = [binary, "standalone", "--data-dir", str(tmp_path / "key"), "--pulsar-port", "0", "--http-port", "0"]
    environment = os.environ | {"GEMINGA_STANDALONE_OTLP_ENDPOINT": "x"}
    done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=60)
    assert done.returncode == 1 and "GM-6004: [standalone] otlp_endpoint must be" in done.stderr, done
    assert not (tmp_path / "key").exists()
