"""Runs a binary in each role and lists its interface, in the format of a release's text files."""

import json
import os
import re
import subprocess

import command_line
import traffic
from processes import Processes
from support import TIMEOUT, Cluster, call, request, wait_for

TOPIC, PARTITIONED, ARCHIVED = "public/default/stats", "public/default/stats-partitioned", "public/default/archived"
STATS = {
    TOPIC: ["stats", "internalStats", "internal-info", "lastMessageId"],
    PARTITIONED: ["partitioned-stats", "partitioned-internalStats"],
    ARCHIVED: ["internalStats", "offload"],
}
UNAVAILABLE = ("501", "503")  # not implemented, or switched off


def read_list(path):
    return [line for line in path.read_text().splitlines() if line and not line.startswith("#")]


def error_codes(source):
    """Lists the error catalogue of a source tree. The binary has no command that prints it."""
    row = re.compile(r'^\s*(\d{4}) \w+: ".*", (pulsar \d+), (http \d+), (grpc \d+)', re.MULTILINE)
    return [
        f"GM-{' '.join(found)}" for path in sorted((source / "common").rglob("*.rs")) for found in row.findall(path.read_text())
    ]


def routes(http, lines, ledger=None):
    """Sends the requests in order. Unavailable routes are skipped: one that starts to work would affect later requests."""
    broker = call(http, "GET", "/admin/v2/brokers")[0]
    for line in lines:
        status, text = line.split(" ", 1)
        if status not in UNAVAILABLE:
            status, _ = request(http, *text.replace("BROKER", broker).replace("LEDGER", str(ledger)).split(" ", 2))
        yield f"{status} {text}"


def field_names(value, prefix):
    if isinstance(value, list):
        for item in value:
            yield from field_names(item, f"{prefix}[]")
    elif isinstance(value, dict):
        for key, item in value.items():
            name = f"{prefix}.{'*' if '://' in key else key}"
            yield name
            yield from field_names(item, name)


def metric_names(http):
    """Yields the name of each sample, and `NAME LABEL` for each of its labels."""
    for name, labels in re.findall(r"^(\w+)(\{.*\})?", request(http, "GET", "/metrics/")[1], re.MULTILINE):
        yield name
        yield from (f"{name} {label}" for label in re.findall(r'(\w+)="[^"]*"', labels))


def stats_and_metrics(server):
    """Lists both while a producer and a consumer are attached and an offloaded ledger has been read."""
    call(server.http, "PUT", f"{traffic.rest_path(PARTITIONED)}/partitions", 1)
    with traffic.connect(server.pulsar) as client:
        attached = []
        for topic in STATS:
            consumer = client.subscribe(f"persistent://{topic}", "sub")
            producer = client.create_producer(f"persistent://{topic}")
            attached += [consumer, producer]
            producer.send(b"first")
            consumer.receive(TIMEOUT * 1000)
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
        (server.directory / name).write_text(text)
    cases = {name: ["--config", name] for name in [*files, "missing-file"]}
    cases["directory-in-use"] = ["--data-dir", "data"]
    cases["port-in-use"] = ["--http-port", server.http.rsplit(":", 1)[1]]
    for name, (flag, value) in cases.items():
        flags = {"--config": server.config, "--data-dir": "refused", "--pulsar-port": "0", "--http-port": "0", flag: value}
        command = [server.binary, "standalone", *(word for pair in flags.items() for word in pair)]
        done = subprocess.run(command, cwd=server.directory, capture_output=True, text=True, timeout=TIMEOUT)
        codes = re.findall(r"GM-\d{4}", done.stderr.strip().rpartition("\n")[2])
        yield f"{name} exit {done.returncode} {' '.join(codes[:1])}"


def environment(settings):
    """Returns the variable of each setting that is not a list."""
    pairs = ((key, json.loads(value)) for key, value in (line.split(" = ", 1) for line in settings))
    return {
        f"GEMINGA_{key.replace('.', '_').upper()}": value if isinstance(value, str) else json.dumps(value)
        for key, value in pairs
        if not isinstance(value, list)
    }


def run_standalone(server, settings, release, seen):
    seen["ready"].append("standalone: " + server.start_server("standalone", environment=environment(settings)))
    seen["fields"], seen["metrics"] = stats_and_metrics(server)
    ledger = call(server.http, "GET", f"{traffic.rest_path(TOPIC)}/lastMessageId")["ledgerId"]
    seen["routes-standalone"] = list(routes(server.http, read_list(release / "routes-standalone.txt"), ledger))
    seen["refusals"] = list(refusals(server))


def run_cluster(cluster, release, seen):
    try:
        good, output = cluster.run(
            "up", "--etcd", cluster.etcd, "--config", cluster.config, "--pulsar-port", "0", "--http-port", "0"
        )
        assert good, output
        for role, text in [("cluster", output), ("bookie", cluster.log("bookie-1")), ("broker", cluster.log("broker"))]:
            line = re.search(r"^ready:.*", text, re.MULTILINE)
            assert line, f"{role} printed no ready line: {text}"
            seen["ready"].append(f"{role}: {line.group()}")
        http = line.group().split()[2]
        wait_for("the repair leader", lambda: call(http, "GET", "/admin/v2/bookies/repair").get("leader"))
        seen["routes-cluster"] = list(routes(http, read_list(release / "routes-cluster.txt")))
        for name in ("repair", "all"):
            seen["fields"].update(field_names(call(http, "GET", f"/admin/v2/bookies/{name}"), f"bookies/{name}"))
        seen["metrics"].update(metric_names(http))
    finally:
        cluster.down()


def observe(binary, etcd, source, release, directory):
    """Returns the lines of each list. Every role starts with all settings of the release, so an unknown key fails here."""
    seen = {"commands": list(command_line.listed(binary)), "errors": error_codes(source), "ready": []}
    settings = [line.replace("DIR", str(directory)) for line in read_list(release / "settings.txt")]
    with Processes(binary, directory) as server:
        server.config.write_text("\n".join(settings))
        run_standalone(server, settings, release, seen)
    cluster = Cluster(server.binary, str(directory / "cluster"), os.path.abspath(etcd), settings=environment(settings))
    # `cluster up` refuses directories that its bookies would share. The standalone server has checked those keys.
    cluster.config = directory / "cluster.toml"
    cluster.config.write_text("\n".join(line for line in settings if "_dirs = " not in line))
    run_cluster(cluster, release, seen)
    seen["ready"] = [re.sub(r":\d+", ":PORT", line.replace(str(directory), "DIR")) for line in seen["ready"]]
    return seen
