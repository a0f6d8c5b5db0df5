"""Runs the services of deploy/compose as `docker compose config` resolves them."""

import json
import re
from dataclasses import replace
from pathlib import Path
from typing import Any

from . import image
from .clients import Client, offload
from .sandbox import ROOT, Container, Sandbox, eventually, forward, run

Service = dict[str, Any]
NAME_SERVER_PORT = 9876  # The ready line does not list it.
BOOKIE_PORTS = {3181, 8000}


def container(sandbox: Sandbox, project: dict[str, Any], name: str) -> Container:
    service = project["services"][name]
    base = image.find(sandbox, service["image"])
    configs = {entry["target"]: Path(project["configs"][entry["source"]]["file"]) for entry in service.get("configs", [])}
    volumes = {entry["target"]: sandbox.directory(f"volumes/{entry['source']}") for entry in service.get("volumes", [])}
    if not service.get("read_only"):
        volumes["/tmp"] = sandbox.directory(f"tmp/{name}")
    command = [word.replace("$$", "$") for word in (service.get("entrypoint") or base.entrypoint) + service["command"]]
    address = sandbox.address()
    sandbox.publish(name, address)
    return Container(name, address, command, base.files | configs, volumes, service.get("environment", {}), base.directory)


def wait_until_healthy(sandbox: Sandbox, node: Container, service: Service) -> None:
    form, *command = service["healthcheck"]["test"]
    assert form == "CMD"
    eventually(lambda: sandbox.execute(node, *(word.replace("127.0.0.1", node.address) for word in command)))


def load(*overrides: str) -> dict[str, Any]:
    files = [f"--file={ROOT}/deploy/compose/{name}" for name in ("compose.yaml", *overrides)]
    return json.loads(run("docker-compose", *files, "config", "--format", "json"))


def start_s3(sandbox: Sandbox, project: dict[str, Any]) -> Container:
    """Starts the S3 server, and returns the container that creates its bucket."""
    sandbox.start(container(sandbox, project, "s3"))
    return container(sandbox, project, "s3-bucket")


def ready_ports(sandbox: Sandbox, node: Container) -> set[int]:
    lines = re.findall(r"^ready: .*\n", (sandbox.logs / node.name).read_text(), re.MULTILINE)
    assert lines, f"{node.name} is not ready"
    return {int(port) for port in re.findall(r"://\S+:(\d+)", lines[-1])}


def check_standalone(sandbox: Sandbox) -> None:
    """The `docker run` command of docs/guides/install.md."""
    page = (ROOT / "docs/guides/install.md").read_text().replace("\\\n", "")
    ((volume, options, name, arguments),) = re.findall(r"^docker run -v \w+:(\S+) (.*) (geminga:\S+) (.*)", page, re.MULTILINE)
    ranges = re.findall(r"-p 127\.0\.0\.1:((\d+)-?(\d*)):\1\b", options)
    published = {port for _, first, last in ranges for port in range(int(first), int(last or first) + 1)}
    base, volumes = image.find(sandbox, name), {volume: sandbox.directory("volumes/standalone")}
    server = Container("standalone", "127.0.0.1", base.entrypoint + arguments.split(), base.files, volumes, {}, base.directory)
    process = sandbox.start_unchanged(server)
    client = Client("pulsar://localhost:6650", "http://localhost:8080")
    eventually(lambda: client.admin("brokers/health"))
    client.round_trip("standalone")
    client.use_all_protocols()
    process.stop()
    assert published == ready_ports(sandbox, server) | {NAME_SERVER_PORT}

    # With both kinds of port, the server opens every port that it has.
    secure = replace(server, name="secure", command=[*server.command, "--secure"])
    secure.environment = {"GEMINGA_STANDALONE_PLAIN_PORTS": "true"}
    process = sandbox.start_unchanged(secure)
    eventually(lambda: ready_ports(sandbox, secure))
    process.stop()
    exposed = {int(port) for line in image.instructions("EXPOSE") for port in line.split()}
    assert exposed == ready_ports(sandbox, secure) | BOOKIE_PORTS | {NAME_SERVER_PORT}


def check(sandbox: Sandbox) -> None:
    image.check_dockerfile()
    check_standalone(sandbox)
    project = load()
    services = project["services"]
    build = services["bookie-1"]["build"]
    assert Path(build["context"]) == ROOT and (ROOT / build["dockerfile"]).is_file()
    nodes = {name: container(sandbox, project, name) for name in services if not name.startswith("s3")}
    running = {"etcd": sandbox.start(nodes["etcd"])}
    bucket = start_s3(sandbox, project)
    # The second run stands for a restart of the project.
    for _ in range(2):
        sandbox.execute(bucket, *bucket.command)

    for role in ("bookie", "broker"):
        names = [name for name in services if name.startswith(role)]
        first = sandbox.start_unchanged(nodes[names[0]])
        wait_until_healthy(sandbox, nodes[names[0]], services[names[0]])
        first.stop()
        running |= {name: sandbox.start(nodes[name]) for name in names}
        for name in names:
            wait_until_healthy(sandbox, nodes[name], services[name])

    for name, service in services.items():
        for port in service.get("ports", []):
            assert port["host_ip"] == "127.0.0.1", f"{name} publishes an unprotected port to the network"
            forward((port["host_ip"], int(port["published"])), [(nodes[name].address, port["target"])])

    # The host cannot resolve the services' names.
    clients = [
        Client("pulsar://localhost:6650", "http://localhost:8080"),
        Client("pulsar://localhost:6660", "http://localhost:8090"),
    ]
    for number, client in enumerate(clients):
        client.round_trip(f"host{number}")
        assert len(json.loads(client.admin("brokers/compose"))) == 2
        assert json.loads(client.admin("persistent/public/default/host0-0/stats"))["msgInCounter"] == 1
        client.use_all_protocols(port_offset=10 * number)
    clients[0].admin("persistent/public/default/host0-0/unload", "PUT")
    offload(sandbox, nodes["broker-1"], "host0-0", "--http=http://broker-1:8080")

    for name in ("broker-1", "broker-2", "bookie-1", "bookie-2", "bookie-3"):
        running[name].stop()
    check_without_bookies(sandbox)


def check_without_bookies(sandbox: Sandbox) -> None:
    """Uses the running etcd and S3 server, under another cluster name."""
    project = load("without-bookies.yaml")
    services = project["services"]
    assert sorted(services) == ["broker-1", "broker-2", "etcd", "s3", "s3-bucket"] and "build" in services["broker-1"]
    assert all(sorted(services[name]["depends_on"]) == ["etcd", "s3-bucket"] for name in ("broker-1", "broker-2"))
    broker = container(sandbox, project, "broker-1")
    broker.environment["GEMINGA_BROKER_CLUSTER"] = "second"
    running = sandbox.start(broker)
    wait_until_healthy(sandbox, broker, services["broker-1"])
    Client(f"pulsar://{broker.address}:6650", f"http://{broker.address}:8080").round_trip("object")
    running.stop()
