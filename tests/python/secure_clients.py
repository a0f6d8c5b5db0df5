#!/usr/bin/env python3
"""Official clients over TLS, with tokens and with certificates that openssl made.

secure_clients.py BINARY [JAVA-CLASSPATH]
"""

import base64
import hmac
import json
import ssl
import subprocess
import sys
import tempfile
import time
import urllib.request
from pathlib import Path

import pulsar

SECRET = b"a secret key of at least 32 bytes"
CONFIG = """
[standalone]
plain_ports = false
pulsar_tls_port = 0
https_port = 0
tls = { cert_file = "server.pem", key_file = "server.key", ca_file = "ca.pem" }
auth = { token_secret_key_file = "secret.key", super_users = ["admin"] }
"""


def token(role, **claims):
    def encode(data):
        return base64.urlsafe_b64encode(data).rstrip(b"=")

    signed = b".".join(encode(json.dumps(part).encode()) for part in ({"alg": "HS256"}, {"sub": role, **claims}))
    return (signed + b"." + encode(hmac.digest(SECRET, signed, "sha256"))).decode()


def write_files(root):
    def certificate(name, *more):
        command = f"openssl req -x509 -newkey rsa:2048 -nodes -subj /CN={name} -keyout {name}.key -out {name}.pem"
        subprocess.run([*command.split(), *more], cwd=root, check=True, capture_output=True)

    certificate("ca", "-addext", "keyUsage=keyCertSign")
    issued = "-CA ca.pem -CAkey ca.key -addext basicConstraints=CA:false".split()
    certificate("server", *issued, "-addext", "subjectAltName=DNS:localhost")
    certificate("app", *issued)
    (root / "secret.key").write_bytes(SECRET)
    (root / "app.token").write_text(token("app"))
    (root / "geminga.toml").write_text(CONFIG)


def admin(root, https, method, path, body=None):
    headers = {"Authorization": f"Bearer {token('admin')}", "Content-Type": "application/json"}
    data = body and json.dumps(body).encode()
    request = urllib.request.Request(f"{https}/admin/v2/{path}", data, headers, method=method)
    context = ssl.create_default_context(cafile=root / "ca.pem")
    with urllib.request.urlopen(request, context=context) as response:
        return json.loads(response.read() or "null")


def connect(root, url, authentication):
    return pulsar.Client(
        url,
        authentication=authentication,
        tls_trust_certs_file_path=str(root / "ca.pem"),
        tls_validate_hostname=True,
    )


def round_trip(client):
    consumer = client.subscribe("shop/orders/python", "s")
    payload = bytes(range(256)) * 4096
    client.create_producer("shop/orders/python").send(payload)
    assert consumer.receive(20_000).data() == payload
    consumer.unsubscribe()
    client.close()


def a_token_is_renewed_on_the_same_connection(root, url, https):
    issued = []

    def supply():
        issued.append(time.time())
        return token("app", exp=int(time.time()) + (4 if len(issued) == 1 else 3600))

    def address():
        stats = admin(root, https, "GET", "persistent/shop/orders/renewed/stats")
        return stats["publishers"][0]["address"]

    client = connect(root, url, pulsar.AuthenticationToken(supply))
    producer = client.create_producer("shop/orders/renewed")
    first, calls = address(), len(issued)
    # The token lasts 4 s, and a client that does not renew it is disconnected 5 s later.
    while time.time() < issued[0] + 10:
        producer.send(b"x")
        time.sleep(0.2)
    assert len(issued) > calls and address() == first, (issued, first, address())
    client.close()


def check(root, url, https, classpath):
    admin(root, https, "PUT", "tenants/shop", {"allowedClusters": ["standalone"]})
    admin(root, https, "PUT", "namespaces/shop/orders")
    admin(root, https, "POST", "namespaces/shop/orders/permissions/app", ["produce", "consume"])
    for service in (url, https):
        round_trip(connect(root, service, pulsar.AuthenticationToken(token("app"))))
        certificate = pulsar.AuthenticationTLS(str(root / "app.pem"), str(root / "app.key"))
        round_trip(connect(root, service, certificate))
    client = connect(root, url, pulsar.AuthenticationToken(token("app")))
    try:
        client.create_producer("public/default/python")
        raise AssertionError("a producer without a grant was accepted")
    except pulsar.AuthorizationError:
        client.close()
    a_token_is_renewed_on_the_same_connection(root, url, https)
    if classpath:
        subprocess.run(["java", "-cp", classpath, "SecureClient", root, url, https], check=True)


def main(binary, classpath=None):
    with tempfile.TemporaryDirectory(prefix="geminga-test-") as name:
        root = Path(name)
        write_files(root)
        flags = "standalone --config geminga.toml --advertised-host localhost".split()
        command = [Path(binary).resolve(), *flags]
        with subprocess.Popen(command, cwd=root, stdout=subprocess.PIPE, text=True) as server:
            try:
                _, url, https, *_ = server.stdout.readline().split()
                check(root, url, https, classpath)
            finally:
                server.terminate()


if __name__ == "__main__":
    main(*sys.argv[1:])
