"""Who asks, and over which connection: a bucket behind https with a CA of its own, and keys from each place that gives them.

    tests/py e2e.tiering.offload_credentials BINARY

The S3 server checks every signature. The proxy before it, which has the certificate, notes the token that each request carries.
"""

import contextlib
import datetime
import http.server
import json
import os
import pathlib
import ssl
import subprocess
import sys
import tempfile
import threading
import time
import urllib.parse

import pulsar

from .offload import ledgers, publish, read_all
from e2e.pulsar.probe_context import Context
from .s3 import BUCKET, KEYS, S3, Proxy, check, kind
from harness.waiting import wait_until
from harness.server import Server

CONFIG = """
[standalone.offload]
url = "s3://%s/history"
endpoint = "https://127.0.0.1:%d"
part_size = "5 MiB"
deletion_lag_s = 0
removal_grace_s = 0
settle_s = 1
sweep_interval_s = 1

[standalone.broker]
ledger_size = "%d MiB"
cache = "1 MiB"
"""
COUNT = 800
CERTIFICATES = """
[req]
distinguished_name = nobody
[nobody]
[ca]
basicConstraints = critical, CA:TRUE
[server]
basicConstraints = critical, CA:FALSE
subjectAltName = IP:127.0.0.1
"""


def certificates(root):
    """A CA, another one, and what serves with a certificate of the first."""
    (root / "openssl.conf").write_text(CERTIFICATES)
    for name, kind_of, by in (("ca", "ca", []), ("other", "ca", []), ("server", "server", ["-CA", "ca.pem", "-CAkey", "ca.key"])):
        subprocess.run(
            [
                "openssl",
                "req",
                "-x509",
                "-newkey",
                "ec",
                "-pkeyopt",
                "ec_paramgen_curve:prime256v1",
                "-nodes",
                "-days",
                "2",
                "-config",
                "openssl.conf",
                "-extensions",
                kind_of,
                "-subj",
                f"/CN={name}",
                "-keyout",
                f"{name}.key",
                "-out",
                f"{name}.pem",
                *by,
            ],
            cwd=root,
            check=True,
            capture_output=True,
        )
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(root / "server.pem", root / "server.key")
    return context


class Front(Proxy):
    """https before the S3 server. Like a bucket with Object Lock, it refuses uploads without a checksum."""

    def __init__(self, upstream, tls):
        self.tokens, self.encrypted, self.expired = set(), set(), False
        super().__init__(upstream, tls)

    def handle(self, request):
        query = urllib.parse.parse_qs(urllib.parse.urlsplit(request.path).query)
        self.tokens.add(request.headers.get("x-amz-security-token") or query.get("X-Amz-Security-Token", [None])[0])
        if self.expired:
            request.rfile.read(int(request.headers.get("content-length", 0)))
            return self.answer(request, 400, {}, b"<Error><Code>ExpiredToken</Code><Message>injected</Message></Error>", None)
        if request.command == "PUT" and not any(name in request.headers for name in ("content-md5", "x-amz-checksum-crc32c")):
            request.rfile.read(int(request.headers.get("content-length", 0)))
            return self.answer(
                request, 400, {}, b"<Error><Code>InvalidRequest</Code><Message>no checksum</Message></Error>", None
            )
        return super().handle(request)

    def answer(self, request, status, *rest):
        if request.headers.get("x-amz-server-side-encryption") == "AES256":
            self.encrypted.add((kind(request.command, request.path), status))
        super().answer(request, status, *rest)


class Issuer:
    """Gives the S3 server's keys to who asks as Amazon wants it: the token service, a machine's metadata, a container's agent. They are to
    be renewed after a second."""

    def __init__(self, tls=None):
        self.given, issuer = [], self
        self.is_down, self.refusals = False, 0

        class Handler(http.server.BaseHTTPRequestHandler):
            def log_message(self, *_):
                pass

            def handle_one(self):
                text = issuer.answer(self.command, urllib.parse.urlsplit(self.path), self.headers)
                self.send_response(200 if text else 403)
                self.send_header("Content-Length", str(len(text or "")))
                self.end_headers()
                self.wfile.write((text or "").encode())

            do_GET = do_PUT = do_POST = handle_one

        self.server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        if tls:
            self.server.socket = tls.wrap_socket(self.server.socket, server_side=True, do_handshake_on_connect=False)
        self.url = f"http{'s' if tls else ''}://127.0.0.1:{self.server.server_address[1]}"
        threading.Thread(target=self.server.serve_forever, daemon=True).start()

    def answer(self, method, url, headers):
        if self.is_down:
            self.refusals += 1
            return None
        query = dict(urllib.parse.parse_qsl(url.query))
        role = "/latest/meta-data/iam/security-credentials/"
        if (method, url.path) == ("PUT", "/latest/api/token"):
            return "session"
        if url.path == role and headers.get("X-aws-ec2-metadata-token") == "session":
            return "machine"
        if url.path == role + "machine" and headers.get("X-aws-ec2-metadata-token") == "session":
            return json.dumps(self.keys("machine", "Token"))
        if url.path == "/container" and headers.get("Authorization") == "pod":
            return json.dumps(self.keys("container", "Token"))
        if query.get("WebIdentityToken") == "workload" and query.get("RoleArn") == "arn:tier":
            keys = "".join(f"<{name}>{value}</{name}>" for name, value in self.keys("web", "SessionToken").items())
            result = f"<AssumeRoleWithWebIdentityResult><Credentials>{keys}</Credentials></AssumeRoleWithWebIdentityResult>"
            return f"<AssumeRoleWithWebIdentityResponse>{result}</AssumeRoleWithWebIdentityResponse>"
        return None

    def keys(self, token, name):
        self.given.append(token)
        # The client renews what holds for less than five minutes more.
        end = datetime.datetime.now(datetime.timezone.utc) + datetime.timedelta(seconds=301)
        return {
            "AccessKeyId": KEYS["AWS_ACCESS_KEY_ID"],
            "SecretAccessKey": KEYS["AWS_SECRET_ACCESS_KEY"],
            name: token,
            "Expiration": end.strftime("%Y-%m-%dT%H:%M:%SZ"),
        }


class Drill:
    def __init__(self, binary, root):
        self.binary, self.root, self.topics, self.starts = binary, pathlib.Path(root), [], 0
        self.tls = certificates(self.root)
        # The S3 server is restarted later and must find its cache without HOME.
        os.environ.setdefault("XDG_CACHE_HOME", str(pathlib.Path.home() / ".cache"))
        self.s3 = S3(f"{root}/s3").start({"GEMINGA_TEST_S3_TOKENS": "1"})
        self.front, self.machine = Front(self.s3.port, self.tls), Issuer()

    @contextlib.contextmanager
    def server(self, ledger_mb=2, **environment):
        """A server with nothing of Amazon's in its environment but this."""
        for name in [name for name in os.environ if name.startswith("AWS_")]:
            del os.environ[name]
        (self.root / "home").mkdir(exist_ok=True)
        # No profile of the user is read, and the real metadata service is never asked.
        os.environ.update({"HOME": str(self.root / "home"), "AWS_METADATA_ENDPOINT": self.machine.url})
        os.environ.update({"SSL_CERT_FILE": str(self.root / "ca.pem"), **environment})
        self.starts += 1
        config = self.root / f"{self.starts}.toml"
        config.write_text(CONFIG % (BUCKET, self.front.port, ledger_mb))
        server = Server(self.binary, str(self.root / "data"), str(config), log=str(self.root / f"{self.starts}.log")).start()
        context = Context(server.url, server.http)
        try:
            with context.client() as client:
                yield context, client
        finally:
            server.stop()

    def publish(self, context, client):
        check(
            context.status("PUT", "/admin/v2/namespaces/public/default/offloadThreshold", 0) == 204, "all that is closed is to go"
        )
        topic = context.topic()
        client.subscribe(topic, "keeps").close()
        publish(client, topic, 0, COUNT)
        self.topics.append(topic)
        return topic

    def offloaded(self, context, topic):
        wait_until(lambda: all(l["offloaded"] for l in ledgers(context, topic)[:-1]), "closed ledgers are in the bucket", 90)

    def there_and_back(self, what, issuer, token, **environment):
        self.front.tokens = set()
        with self.server(**environment) as (context, client):
            topic = self.publish(context, client)
            self.offloaded(context, topic)
            self.front.set()
            issuer.is_down, issuer.refusals = True, 0
            time.sleep(1)  # Until the keys are due for renewal.
            read_all(client, topic, COUNT)
            issuer.is_down = False
            check("range" in self.front.seen and issuer.refusals, "the bucket was read although the renewal failed")
        check(self.front.tokens == {token}, f"{what}: every request has its token: {self.front.tokens}")
        check(issuer.given.count(token) > 1, f"{what}: renewed before they end, {issuer.given.count(token)} times given")


def without_the_ca(drill):
    with drill.server(SSL_CERT_FILE=str(drill.root / "other.pem"), **KEYS):
        log = drill.root / f"{drill.starts}.log"
        check("GM-4009" in wait_until(log.read_text, "a warning"), "a certificate of a CA that is not trusted is refused")
    check(not drill.front.seen, "nothing was sent there")


def encrypted(drill):
    """The S3 server cannot encrypt and says so with 501, or takes it for nothing; a header that is not signed would be a 403."""
    for what, ledger_mb in (("put", 2), ("begin", 6)):
        with drill.server(ledger_mb, AWS_SERVER_SIDE_ENCRYPTION="AES256", **KEYS) as (context, client):
            drill.publish(context, client)
            asked = wait_until(lambda: [status for kind_of, status in drill.front.encrypted if kind_of == what], "an object")
            check(set(asked) <= {200, 501}, f"{what} asks for encryption, signed: {asked}")


def waits(context, topic, *words):
    def reason():
        said = context.rest("GET", context.path(topic) + "/stats")[1].get("offloadWaitReason") or ""
        return said if all(word in said for word in words) else None

    check(True, f"offloading waits: {wait_until(reason, f'stats say {words}')}")


def profile(drill):
    """Another tool changes the keys in its file, and a token expires; the server goes on."""
    keys = drill.root / "keys"

    def write(secret):
        (drill.root / "new").write_text(
            f"[tier]\naws_access_key_id = {KEYS['AWS_ACCESS_KEY_ID']}\naws_secret_access_key = {secret}\n"
        )
        (drill.root / "new").rename(keys)

    write(KEYS["AWS_SECRET_ACCESS_KEY"])
    with drill.server(AWS_PROFILE="tier", AWS_SHARED_CREDENTIALS_FILE=str(keys)) as (context, client):
        drill.offloaded(context, drill.publish(context, client))
        drill.s3.stop()
        drill.s3.start({"GEMINGA_TEST_S3_TOKENS": "1", "AWS_SECRET_ACCESS_KEY": "another"})
        topic = drill.publish(context, client)
        waits(context, topic, "GM-4010")
        write("another")
        drill.offloaded(context, topic)
        check(True, "new keys in the profile's file are used without a restart")
        drill.front.expired = True
        topic = drill.publish(context, client)
        waits(context, topic, "GM-4010", "ExpiredToken", "renew it")
        reader = client.create_reader(drill.topics[0], pulsar.MessageId.earliest)
        with contextlib.suppress(pulsar.Timeout):
            reader.read_next(2_000)
            sys.exit("FAILED: a message came although the token has expired")
        drill.front.expired = False
        reader.read_next(60_000)
        drill.offloaded(context, topic)
        check(True, "reader and uploads go on when the token was renewed")
        reader.close()


def main():
    with tempfile.TemporaryDirectory(prefix="geminga-credentials-") as root:
        drill = Drill(sys.argv[1], root)
        try:
            without_the_ca(drill)
            for token in ("workload", "pod"):
                (drill.root / token).write_text(token)
            sts, machine = Issuer(drill.tls), drill.machine
            drill.there_and_back(
                "a web identity",
                sts,
                "web",
                ledger_mb=6,
                AWS_ENDPOINT_URL_STS=sts.url,
                AWS_ROLE_ARN="arn:tier",
                AWS_WEB_IDENTITY_TOKEN_FILE=str(drill.root / "workload"),
            )
            drill.there_and_back("a machine's role", machine, "machine", AWS_METADATA_ENDPOINT=machine.url)
            drill.there_and_back(
                "a container's role",
                machine,
                "container",
                AWS_CONTAINER_CREDENTIALS_FULL_URI=machine.url + "/container",
                AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE=str(drill.root / "pod"),
            )
            encrypted(drill)
            profile(drill)
        finally:
            drill.s3.stop()


if __name__ == "__main__":
    main()
