"""Credentials in the forms that Pulsar accepts, and how little a server reads before it has seen any."""

import socket
import ssl
import struct
import subprocess
import urllib.error
from contextlib import closing, suppress
from http.client import HTTPConnection

import pulsar
import pytest

from harness import tools
from harness.presets import standalone
from harness.rest import Admin
from harness.security import token
from harness.waiting import TIMEOUT_S, wait_until

pytestmark = pytest.mark.only_geminga
KEYS = {"rsa": "rsa:2048", "ec": "ec -pkeyopt ec_paramgen_curve:P-256"}


@pytest.fixture(scope="module")
def server(binary, tmp_path_factory):
    with standalone(binary, tmp_path_factory.mktemp("login"), "kafka", secure=True) as server:
        yield server


def issue_version_1(root, name, key="ec", issuer="ca", digest="sha256"):
    """Returns the paths of a certificate for the role `admin` and of its key."""
    tools.require("openssl")

    def openssl(arguments):
        return subprocess.check_output(["openssl", *arguments.split()], cwd=root, stderr=subprocess.STDOUT, text=True)

    openssl(f"req -new -newkey {KEYS[key]} -nodes -subj /O={name}/CN=admin -keyout {name}.key -out {name}.csr")
    # From OpenSSL 3.2 on, version 1 has to be asked for.
    sign = "req -x509v1 -config /dev/null" if "-x509v1" in openssl("req -help") else "x509 -req"
    openssl(f"{sign} -in {name}.csr -CA {issuer}.pem -CAkey {issuer}.key -set_serial 1 -{digest} -out {name}.pem")
    assert "Version: 1 " in openssl(f"x509 -in {name}.pem -text")
    return str(root / f"{name}.pem"), str(root / f"{name}.key")


@pytest.mark.parametrize("key", KEYS)
def test_a_version_1_certificate_is_accepted(server, key):
    files, ca = issue_version_1(server.root, key, key), str(server.root / "ca.pem")
    https, url = f"https://localhost:{server.port_of['https']}", f"pulsar+ssl://localhost:{server.port_of['pulsar-tls']}"
    for version in (ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3):
        context = server.tls_context()
        context.maximum_version = version
        context.load_cert_chain(*files)
        assert "public" in Admin(https, tls=context)("GET", "tenants")
    with closing(pulsar.Client(url, pulsar.AuthenticationTLS(*files), tls_trust_certs_file_path=ca)) as client:
        client.create_producer("version-1").send(b"x")
    flags = ["--http", https, "--tls-ca-file", ca, "--tls-cert-file", files[0], "--tls-key-file", files[1]]
    assert "public" in tools.output(server.binary, "admin", "tenants", "list", *flags)


@pytest.mark.parametrize(
    ("port", "issuer", "digest", "remedy"),
    [("https", "user", "sha256", "Add the direct issuer"), ("pulsar-tls", "ca", "sha1", "again with SHA-256")],
)
def test_a_refused_certificate_gets_an_alert_and_a_warning(server, port, issuer, digest, remedy):
    issue_version_1(server.root, "user")
    cert, key = issue_version_1(server.root, "refused", issuer=issuer, digest=digest)
    with open(cert, "a") as chain:
        chain.write((server.root / f"{issuer}.pem").read_text())
    context = server.tls_context()
    context.set_ciphers("DEFAULT:@SECLEVEL=0")
    context.load_cert_chain(cert, key)
    with connect(server, port) as plain, pytest.raises(ssl.SSLError, match="ALERT"):
        context.wrap_socket(plain, server_hostname="localhost").recv(1)
    (line,) = wait_until(lambda: [line for line in server.log.read_text().splitlines() if remedy in line], "a warning")
    assert "WARN" in line and "GM-7010" in line


def test_the_first_element_of_a_role_claim_is_the_role(server):
    assert "public" in Admin(server.http, token("", sub=["admin", "app"]))("GET", "tenants")
    with pytest.raises(urllib.error.HTTPError, match="403"):
        Admin(server.http, token("", sub=["app", "admin"]))("PUT", "tenants/new", {})


def connect(server, port):
    return socket.create_connection(("127.0.0.1", server.port_of[port]), TIMEOUT_S)


def status(server, line, headers, body=b""):
    with closing(HTTPConnection(server.address_of("http"), timeout=TIMEOUT_S)) as connection:
        connection.request(*line.split(), body, {"Origin": f"http://{server.address_of('http')}", **headers})
        return connection.getresponse().status


@pytest.mark.parametrize("line", ["GET /status.html", "POST /openapi.json", "POST /console/login"])
def test_a_body_is_small_before_login(server, line):
    for size in (16385, 1 << 40):
        assert status(server, line, {"Content-Length": size}) == 413
    assert status(server, line, {"Transfer-Encoding": "chunked"}, b"4001\r\n" + bytes(16385)) == 413
    assert status(server, line, {}, b"x" * 16384) != 413


def test_a_body_is_refused_by_its_declared_size_and_its_sender_learns_why(server):
    line, admin = "PUT /admin/v2/tenants/large", {"Authorization": f"Bearer {server.token}"}
    for headers, expected in (({}, 401), (admin, 413)):
        assert status(server, line, headers | {"Content-Length": 1 << 40}) == expected
        for connection in ("close", "keep-alive"):
            assert status(server, line, headers | {"Connection": connection}, bytes(5 << 20)) == expected


def test_a_request_head_is_small(server):
    with connect(server, "http") as client:
        client.sendall(b"GET /status.html HTTP/1.1\r\nPadding: ".ljust(64 << 10, b"x"))
        assert client.recv(12) == b"HTTP/1.1 431"


@pytest.mark.parametrize(("port", "api_key"), [("pulsar", 0), ("kafka", 0), ("kafka", 18), ("kafka", 36)])
def test_a_large_frame_is_not_read_before_login(server, port, api_key):
    with connect(server, port) as client, suppress(ConnectionResetError):
        # Shorter than the server would wait for the rest of a frame.
        client.settimeout(8)
        client.sendall(struct.pack(">IHH", 100_000, api_key, 1))
        while client.recv(4096):
            pass
