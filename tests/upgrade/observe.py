"""Runs a binary in each role and lists its interface, in the format of a release's text files."""

import json
import re
import subprocess

from e2e.amqp.clients import Amqp
from e2e.backup.commands import Backups
from harness import presets
from harness.cluster import Cluster
from harness.rest import call, request
from harness.server import TLS_PORTS, Server
from harness.waiting import TIMEOUT_S, wait_until

from . import traffic
from .deployment import SETTINGS, Endpoints
from .state import amqp, kafka, mqtt, transactions

TOPIC, PARTITIONED, ARCHIVED = "public/default/stats", "public/default/stats-partitioned", "public/default/archived"
STATS = {
    TOPIC: ["stats", "internalStats", "internal-info", "lastMessageId"],
    PARTITIONED: ["partitioned-stats", "partitioned-internalStats"],
    ARCHIVED: ["internalStats", "offload"],
}
PROTOCOL_METRICS = ("geminga_group", "pulsar_txn")
UNAVAILABLE = ("501", "503")  # not implemented, or switched off
SECURE_PORTS = [*TLS_PORTS, "kafka-tls", "mqtt-tls", "amqp-tls", "nsq", "nsq-https", "rocketmq"]
# The documents, below /admin/, that show the state of `protocols`.
VIEWS = [
    *(f"v2/namespaces/public/default/{name}" for name in ("amqpExchanges", "amqpQueues", "mqttSessions", "groups/kafka")),
    *(f"v2/{traffic.TOPICS}/transactions-in/{name}" for name in ("ledgers", "messages", "messageCount")),
    "v3/transactions/coordinatorStats?coordinatorId=0",
    "v3/transactions/transactionBufferStats/public/default/transactions-out",
    "v3/transactions/pendingAckStats/public/default/transactions-in/app",
]


# The documents that show what the requests of `routes-protocols.txt` leave, and an AMQP consumer.
LATER_VIEWS = [
    *(
        f"admin/v2/{name}"
        for name in ("tenants/public/users", "tenants/public/usage", "revokedTokens", "connections?protocol=amqp")
    ),
    *(f"admin/v2/namespaces/public/default/{name}" for name in ("acls", "amqpQueues/messages?name=amqp-expiring")),
    *(
        f"registry/public/default/{name}"
        for name in ("subjects/s/versions/1", "schemas/ids/1", "schemas/ids/1/versions", "config")
    ),
    *(f"api/{name}" for name in ("overview", "nodes", "whoami", "vhosts/v", "users/bob", "permissions/v/bob", "policies/v/p")),
    *(f"api/{name}" for name in ("exchanges/v/x", "queues/v/q", "bindings/v", "connections", "channels", "consumers")),
    "api/definitions/v",
]


def error_codes(source):
    """Lists the error catalogue of a source tree. The binary has no command that prints it."""
    row = re.compile(r'^\s*(\d{4}) \w+: ".*", (pulsar \d+), (http \d+), (grpc \d+)', re.MULTILINE)
    return [
        f"GM-{' '.join(found)}" for path in sorted((source / "common").rglob("*.rs")) for found in row.findall(path.read_text())
    ]


def routes(http, lines, broker="", ledger=None):
    """Sends the requests in order. Unavailable routes are skipped: one that starts to work would affect later requests."""
    for line in lines:
        status, text = line.split(" ", 1)
        if status not in UNAVAILABLE:
            status, _ = request(http, *text.replace("BROKER", broker).replace("LEDGER", str(ledger)).split(" ", 2))
        yield f"{status} {text}"


def operations(http):
    """Yields each operation of the OpenAPI document with its permission, and with each of its query parameters."""
    for path, methods in call(http, "GET", "/openapi.json")["paths"].items():
        for method, operation in methods.items():
            name = f"{method.upper()} {re.sub(r'{[^}]*}', '*', path)}"
            yield f"{name} {json.dumps(operation['x-permission'], sort_keys=True)}"
            yield from (f"{name} ?{item['name']}" for item in operation.get("parameters", []) if item["in"] == "query")


def field_names(value, prefix):
    if isinstance(value, list):
        for item in value:
            yield from field_names(item, f"{prefix}[]")
    elif isinstance(value, dict):
        for key, item in value.items():
            name = f"{prefix}.{'*' if '://' in key else key}"
            yield name
            # The client chooses the fields of its properties.
            if key != "client_properties":
                yield from field_names(item, name)


def metric_names(http):
    """Yields the name of each sample, and `NAME LABEL` for each of its labels."""
    for name, labels in re.findall(r"^(\w+)(\{.*\})?", request(http, "GET", "/metrics/")[1], re.MULTILINE):
        yield name
        yield from (f"{name} {label}" for label in re.findall(r'(\w+)="[^"]*"', labels))


def stats_and_metrics(server):
    """Lists both while a producer and a consumer are attached and an offloaded ledger has been read."""
    call(server.http, "PUT", f"{traffic.rest_path(PARTITIONED)}/partitions", 1)
    with traffic.connect(server.url) as client:
        attached = []
        for topic in STATS:
            consumer = client.subscribe(f"persistent://{topic}", "sub")
            producer = client.create_producer(f"persistent://{topic}")
            attached += [consumer, producer]
            producer.send(b"first")
            consumer.receive(TIMEOUT_S * 1000)
            if topic == ARCHIVED:
                consumer.close()
                producer.close()
                call(server.http, "PUT", f"{traffic.rest_path(topic)}/unload")
                traffic.publish(client, topic, ["second"])
                traffic.offload(server.http, topic)
                traffic.read(client, topic, "second")
        fields = set()
        for topic, names in STATS.items():
            for name in names:
                fields.update(field_names(call(server.http, "GET", f"{traffic.rest_path(topic)}/{name}"), name))
        return fields, set(metric_names(server.http))


def refusals(server):
    """Yields the error codes of starts that must fail, beside a standalone server that is running."""
    files = {"unknown-key": "[standalone]\nno_such_key = 1", "invalid-value": '[standalone]\nthreads = "many"', "not-toml": "["}
    for name, text in files.items():
        (server.root / name).write_text(text)
    cases = {name: ["--config", name] for name in [*files, "missing-file"]}
    cases["directory-in-use"] = ["--data-dir", "data"]
    cases["port-in-use"] = ["--http-port", server.http.rsplit(":", 1)[1]]
    for name, (flag, value) in cases.items():
        flags = {"--config": server.config, "--data-dir": "refused", "--pulsar-port": "0", "--http-port": "0", flag: value}
        command = [server.binary, "standalone", *(word for pair in flags.items() for word in pair)]
        done = subprocess.run(command, cwd=server.root, capture_output=True, text=True, timeout=TIMEOUT_S)
        codes = re.findall(r"GM-\d{4}", done.stderr.strip().rpartition("\n")[2])
        yield f"{name} exit {done.returncode} {' '.join(codes[:1])}"


def environment(settings):
    """Returns the variable of each setting. A list of tables can be set only in the file."""

    def text(value):
        return ",".join(value) if isinstance(value, list) else value if isinstance(value, str) else json.dumps(value)

    pairs = (line.split(" = ", 1) for line in settings if "[{" not in line)
    return {f"GEMINGA_{key.replace('.', '_').upper()}": text(json.loads(value)) for key, value in pairs}


def settings_of(release, directory):
    return [line.replace("DIR", str(directory)) for line in release.lines("settings")]


def ready(role, output, directory, port_of=None):
    """Returns the ready line with placeholders. A port in `port_of` is replaced with its name."""
    line = re.search(r"^ready:.*", output.replace(str(directory), "DIR"), re.MULTILINE)
    assert line, f"{role} printed no ready line: {output}"
    names = {f":{port}": f":{name.upper()}" for name, port in (port_of or {}).items()}
    return f"{role}: " + re.sub(r":\d+", lambda port: names.get(port.group(), ":PORT"), line.group())


def ready_lines(nodes, directory):
    outputs = {"cluster": nodes.ready_line, "bookie": nodes.log("bookie-1"), "broker": nodes.log("broker")}
    return [ready(role, output, directory) for role, output in outputs.items()]


def standalone(binary, release, directory):
    """Starts with all settings of the release, so an unknown key fails here. The settings open the ports."""
    settings = settings_of(release, directory)
    config = presets.write_config(directory, "\n".join(settings))
    with Server(binary, directory / "data", config, ports=(), environment=environment(settings)) as server:
        fields, metrics = stats_and_metrics(server)
        (broker,), ledger = server.rest("GET", "brokers"), server.rest("GET", f"persistent/{TOPIC}/lastMessageId")["ledgerId"]
        return {
            "ready-standalone": [ready("standalone", server.ready_line, directory)],
            "fields-standalone": fields,
            "metrics-standalone": metrics,
            "routes-standalone": list(routes(server.http, release.lines("routes-standalone"), broker, ledger)),
            "refusals": list(refusals(server)),
        }


def protocols(binary, release, directory):
    """Lists the routes, fields and metrics that need a transaction or the clients of other protocols."""
    with Server(binary, directory / "data", presets.write_config(directory, SETTINGS), ports=release.ports) as started:
        server = Endpoints(started.ready_line)
        for name, module in {"amqp": amqp, "kafka": kafka, "mqtt": mqtt, "transactions": transactions}.items():
            module.write(server, name)
        documents = {path: call(server.http, "GET", f"/admin/{path}") for path in VIEWS}
        documents |= backup_reports(Backups(binary, directory / "backups", server.http))
        # A scrape may show an earlier measurement of the groups, such as one from before their first commit.
        wait_until(lambda: "geminga_group_lag_messages" in metric_names(server.http), "the groups' lag is measured")
        seen = {
            "operations": set(operations(server.http)),
            "metrics-protocols": {name for name in metric_names(server.http) if name.startswith(PROTOCOL_METRICS)},
            "routes-protocols": list(routes(server.http, release.lines("routes-protocols"), server.addresses["http"])),
            "routes-nsq": list(routes(server.addresses["nsq+http"], release.lines("routes-nsq"))),
        }
        with Amqp(server.addresses["amqp"]) as clients:
            channel = clients.channel(virtual_host="v")
            channel.consume("q")
            channel.receive(1)
            documents |= {path: call(server.http, "GET", f"/{path}") for path in LATER_VIEWS}
        return seen | {"fields-protocols": {name for path, value in documents.items() for name in field_names(value, path)}}


def backup_reports(backups: Backups) -> dict[str, object]:
    """Returns the JSON output of the commands."""
    flags = {
        "create": ["--namespace=public/default"],
        "list": [],
        "verify": [],
        "restore": ["--as=public/copy"],
        "prune": ["--keep=0"],
    }
    return {f"backup-{verb}": backups.run(verb, *flags[verb]) for verb in flags}


def standalone_with_tls(binary, release, directory):
    lines, config = [], presets.write_config(directory, SETTINGS)
    for plain, ports in {"false": SECURE_PORTS, "true": [*SECURE_PORTS, *release.ports]}.items():
        variables = presets.variables("standalone", plain_ports=plain)
        with Server(binary, directory / "data", config, flags=["--secure"], ports=ports, environment=variables) as server:
            lines.append(ready(f"plain_ports={plain}", server.ready_line, directory, server.port_of))
    return {"ready-standalone-tls": lines}


def cluster(binary, release, directory):
    # `cluster up` refuses directories that its bookies would share. The standalone server checks those keys.
    settings = [line for line in settings_of(release, directory) if "_dirs = " not in line]
    config, variables = presets.write_config(directory, "\n".join(settings)), environment(settings)
    with Cluster(binary, directory / "cluster", settings=variables, config=config, broker_ports=release.ports) as nodes:
        nodes.up()
        wait_until(lambda: nodes.get("/admin/v2/bookies/repair").get("leader"), "there is a repair leader")
        (broker,) = nodes.get("/admin/v2/brokers")
        return {
            "ready-cluster": ready_lines(nodes, directory),
            "routes-cluster": list(routes(nodes.http, release.lines("routes-cluster"), broker)),
            "fields-cluster": {
                name for path in ("bookies/repair", "bookies/all") for name in field_names(nodes.get(f"/admin/v2/{path}"), path)
            },
            "metrics-cluster": set(metric_names(nodes.http)),
        }


def bookie(binary, release, directory):
    with Cluster(binary, directory, config=presets.write_config(directory, SETTINGS)) as nodes:
        nodes.start_etcd()
        nodes.start_node("bookie", "bookie", "--port=0", f"--http-port={nodes.ports['bookie', 'http']}")
        http = nodes.http_url("bookie")
        wait_until(lambda: request(http, "GET", "/ready")[0] == 200, "the bookie is ready")
        return {"routes-bookie": list(routes(http, release.lines("routes-bookie"))), "metrics-bookie": set(metric_names(http))}


def cluster_with_tls(binary, release, directory):
    config = presets.write_config(directory, SETTINGS)
    with Cluster(binary, directory / "cluster", bookies=2, config=config, broker_ports=release.ports) as nodes:
        nodes.up("--secure")
        return {"ready-cluster-tls": ready_lines(nodes, directory)}
