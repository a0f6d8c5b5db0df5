"""Runs a function in the worker's image, with Compose and with Helm."""

import os
from pathlib import Path

import pulsar

from . import compose, secure_releases
from .clients import Client
from .commands import LIMIT_S, ROOT, eventually, run
from .kubernetes import CHART, KEYS, SECURE, SMALL, WAIT, Release, create, values

STRINGS = pulsar.schema.StringSchema()
# The worker's requests are those of a production node, which the other pods would not leave.
WORKERS = {"enabled": True, "tlsSecretName": "geminga-functions-tls", "tokenSecretName": "admin"}
WORKERS |= {"resources": {"requests": {"cpu": "100m", "memory": "512Mi"}}}


class WordCount:
    """The function of docs/guides/functions.md, whose jar is in the working directory."""

    def __init__(self, client: Client) -> None:
        self.connection = client.connect()
        self.consumer = self.connection.subscribe("counts", "reader", schema=STRINGS)
        self.producer = self.connection.create_producer("words", schema=STRINGS)
        self.count = 0
        settings = f"webServiceUrl={client.http}\n"
        if client.token:
            settings += f"authPlugin=org.apache.pulsar.client.impl.auth.AuthenticationToken\nauthParams=token:{client.token}\n"
            settings += f"tlsTrustCertsFilePath={client.ca_file}\n"
        Path("client.conf").write_text(settings)
        os.environ["PULSAR_CLIENT_CONF"] = "client.conf"
        flags = "--name count --jar count.jar --classname WordCount --inputs words --output counts --subs-position Earliest"
        eventually(lambda: run(ROOT / "deploy/functions/pulsar-admin", "functions", "create", *flags.split()))

    def check(self) -> None:
        self.producer.send("red")
        self.count += 1
        assert self.consumer.receive(1000 * LIMIT_S).value() == f"red {self.count}"


def on_docker() -> None:
    compose.prepare()
    command = [*compose.COMPOSE, f"--file={ROOT}/deploy/compose/functions.yaml"]
    run(*command, *compose.UP)
    function = WordCount(compose.SECOND)
    function.check()
    run(*command, *compose.UP, "--force-recreate", "--no-deps", "functions")
    function.check()
    function.connection.close()
    run(*command, "down", "--volumes", "--timeout=0")


def on_kubernetes() -> None:
    with Release("functions") as release:
        release.make_secrets()
        create("v1", "Secret", "admin", release.namespace, stringData={"token": (KEYS / "admin.token").read_text()})
        run(*release.helm("install", CHART, SECURE, SMALL, values({"functions": WORKERS}), *WAIT))
        function = WordCount(secure_releases.client_of(release.host))
        function.check()
        for pod in release.pods("functions"):
            release.evict(pod)
        release.await_ready("functions", 2)
        function.check()
        function.connection.close()
