"""A real Prometheus scrapes a cluster under load. Checks dashboards, alert rules, docs/reference/metrics.md and spans."""

import contextlib
import fnmatch
import json
import math
import pathlib
import re
import subprocess
import sys
import urllib.parse
import urllib.request
from collections.abc import Iterator
from typing import Any

import pytest

from harness import tools
from harness.cluster import Cluster
from harness.ports import free_port
from harness.presets import SMALL
from harness.rest import get_text
from harness.waiting import wait_until

from .collector import Collector

GRAFANA = tools.REPOSITORY / "deploy/grafana"
NAMESPACE = "/admin/v2/namespaces/public/default"
ENTRIES = 1000
# Offloads and repairs run at low priority, and a busy machine starves them.
SLOW_S = 300


@contextlib.contextmanager
def running(*command: str) -> Iterator[None]:
    with subprocess.Popen(command) as process:
        try:
            yield
        finally:
            process.terminate()


class Prometheus:
    def __init__(self, work: pathlib.Path, targets: list[str]) -> None:
        self.address = f"127.0.0.1:{free_port()}"
        job = {"job_name": "geminga", "metrics_path": "/metrics/", "static_configs": [{"targets": targets}]}
        intervals = {"scrape_interval": "2s", "evaluation_interval": "2s"}
        config = work / "prometheus.yml"
        config.write_text(json.dumps({"global": intervals, "rule_files": [f"{GRAFANA}/alerts.yml"], "scrape_configs": [job]}))
        flags = [f"--config.file={config}", f"--storage.tsdb.path={work}/tsdb", f"--web.listen-address={self.address}"]
        self.command = ["prometheus", "--log.level=warn", *flags]

    def api(self, path: str, **parameters: str) -> Any:
        return json.loads(get_text(f"http://{self.address}/api/v1/{path}?{urllib.parse.urlencode(parameters)}"))["data"]

    def is_ready(self) -> bool:
        with contextlib.suppress(OSError):
            return bool(get_text(f"http://{self.address}/-/ready"))
        return False

    def values(self, query: str) -> list[float]:
        """The values of an instant query, without NaN, which Grafana shows as no data."""
        values = (float(series["value"][1]) for series in self.api("query", query=query)["result"])
        return [value for value in values if math.isfinite(value)]

    def require_data(self, queries: list[str]) -> None:
        def all_have_data() -> bool:
            queries[:] = [query for query in queries if not self.values(query)]
            return not queries

        try:
            wait_until(all_have_data, "data", SLOW_S)
        except AssertionError:
            pytest.fail(f"no data for {queries}")


def check_counts(prometheus: Prometheus, cluster: Cluster) -> None:
    """Publishes a known number of entries, reads them from storage, and compares the counters."""
    perf = ["--url", cluster.url, "--topic", "counted", "--messages", str(ENTRIES)]
    cluster.send("PUT", "/admin/v2/persistent/public/default/counted/subscription/perf")
    subprocess.run([cluster.binary, "perf", "produce", *perf, "--no-batch", "--size", "600"], check=True, capture_output=True)
    topic = '{topic="persistent://public/default/counted"}'
    prometheus.require_data(
        [
            f"sum(pulsar_broker_publish_latency_count) == {ENTRIES}",
            f'sum(bookkeeper_server_ADD_ENTRY_count{{success="true"}}) >= {3 * ENTRIES}',
            f"sum(bookie_WRITE_BYTES) >= {3 * ENTRIES * 600}",
            "sum(bookkeeper_server_ADD_ENTRY_IN_PROGRESS) == 0",
            f"pulsar_entry_size_le_1_kb{topic} == pulsar_entry_size_count{topic} > 0",
            f"pulsar_storage_read_rate{topic} == 0",
        ]
    )
    cluster.send("PUT", "/admin/v2/persistent/public/default/counted/unload")
    subprocess.run([cluster.binary, "perf", "consume", *perf], check=True, capture_output=True)
    prometheus.require_data([f"pulsar_storage_read_rate{topic} > 0", f"sum(bookie_READ_BYTES) >= {ENTRIES * 600}"])


def check_dashboards(prometheus: Prometheus) -> None:
    subprocess.run([sys.executable, GRAFANA / "generate.py", "--check"], check=True)
    panels, queries = 0, []
    for path in sorted(GRAFANA.glob("dashboards/*.json")):
        dashboard, variables = json.loads(path.read_text()), {"__rate_interval": "5m"}

        def expand(query: str, variables: dict[str, str] = variables) -> str:
            return re.sub(r"\$(\w+)", lambda name: variables[name[1]], query)

        for variable in dashboard["templating"]["list"][1:]:
            selector, label = expand(variable["query"]).removeprefix("label_values(").removesuffix(")").rsplit(", ", 1)
            options = prometheus.api(f"label/{label}/values", **{"match[]": selector})
            assert options, f"{path.name}: no values for {variable['name']}"
            variables[variable["name"]] = "|".join(options)
        panels += sum("targets" in panel for panel in dashboard["panels"])
        queries += [expand(target["expr"]) for panel in dashboard["panels"] for target in panel.get("targets", [])]
    lines = pathlib.Path(__file__).with_name("pulsar_dashboards.txt").read_text().splitlines()
    public = [series for line in lines if not line.startswith("#") for series in line.split()]
    prometheus.require_data(queries + public)
    print(f"figure: {panels} panels with {len(queries)} queries, and {len(public)} series of Pulsar's dashboards, have data")


def check_alerts(prometheus: Prometheus) -> None:
    subprocess.run(["promtool", "check", "rules", "--lint-fatal", "alerts.yml"], cwd=GRAFANA, check=True)
    subprocess.run(["promtool", "test", "rules", "alerts.test.yml"], cwd=GRAFANA, check=True)
    rules = [rule for group in prometheus.api("rules")["groups"] for rule in group["rules"]]
    for rule in rules:
        assert rule["health"] == "ok" and rule["state"] != "firing", rule
        assert f"alertname: {rule['name']}\n" in (GRAFANA / "alerts.test.yml").read_text(), f"{rule['name']} has no test"
        metrics = re.findall(r"\b(?:up\b|(?:geminga|pulsar|bookie)_\w+)", rule["query"])
        assert metrics, rule
        prometheus.require_data(metrics)
        for heading, page in re.findall(r'(?:"([^"]+)" in )?(docs/\S+\.md)', rule["annotations"]["description"]):
            assert f"# {heading}" in (tools.REPOSITORY / page).read_text(), f"{rule['name']}: no heading {heading} in {page}"
    print(f"figure: {len(rules)} alert rules pass their tests, and their metrics exist")


def check_pages(targets: list[str]) -> None:
    documented = re.findall(r"`([\w*]+)`", (tools.REPOSITORY / "docs/reference/metrics.md").read_text().split("## Left out")[0])
    patterns = [name for name in documented if name != "*"]
    names, series = set(), 0
    for target in targets:
        page = get_text(f"http://{target}/metrics/")
        # Status 3 means that the page parses but breaks naming conventions, as Pulsar's names do.
        lint = subprocess.run(["promtool", "check", "metrics"], input=page, text=True, capture_output=True)
        assert lint.returncode in (0, 3), lint.stderr
        samples = [line.rsplit(" ", 1)[0] for line in page.splitlines() if not line.startswith("#")]
        assert len(samples) == len(set(samples)), f"{target} has duplicate series"
        names |= set(re.findall(r"^# TYPE (\w+)", page, re.MULTILINE))
        series += len(samples)
    for name in names:
        forms = name, re.sub("_(count|sum)$", "", name)
        assert any(fnmatch.filter(forms, pattern) for pattern in patterns), f"{name} is not in docs/reference/metrics.md"
    print(f"figure: {len(targets)} processes export {series} series of {len(names)} metrics")


def check_spans(collector: Collector, cluster: Cluster) -> None:
    def require(service: str, *names: str) -> None:
        for name in names:
            span = wait_until(lambda name=name: collector.named(name), f"a span {name}", SLOW_S)[0]
            assert span.attributes["service.name"] == service, span

    def produce(messages: int) -> None:
        flags = ["--url", cluster.url, "--topic", "kept", "--messages", str(messages), "--no-batch", "--rate", "0"]
        subprocess.run([cluster.binary, "perf", "produce", *flags], check=True, capture_output=True)

    require("geminga-broker", "lookup", "topic.load", "ledger.create", "publish", "offload", "object_store.put", "metadata.txn")
    require("geminga-bookie", "journal.write")
    boundaries = cluster.get(f"{NAMESPACE}/bundles")["boundaries"]
    cluster.send("PUT", f"{NAMESPACE}/{boundaries[0]}_{boundaries[1]}/split")
    cluster.send("PUT", f"{NAMESPACE}/unload")
    # Keep so many ledgers on the bookies that each bookie has one to repair.
    cluster.send("PUT", f"{NAMESPACE}/offloadThreshold", b"-1")
    cluster.send("PUT", "/admin/v2/persistent/public/default/kept/subscription/s")
    produce(2500)
    cluster.kill("bookie-0")
    require("geminga-broker", "bundle.split", "bundle.move", "ledger.repair")
    require("geminga-bookie", "bookie.replicate")
    produce(1)
    for broker in "broker", "broker-1":
        cluster.kill(broker)
    started, output = cluster.run("up", "broker", "broker-1")
    assert started, output
    produce(1)
    require("geminga-broker", "ledger.resume", "ledger.recover")
    require("geminga-bookie", "bookie.fence")
    print(f"figure: the collector received spans of {len({span.name for span in collector.spans})} names")


@pytest.mark.slow(3)
def test_a_cluster_under_load(binary: str, etcd: str, tmp_path: pathlib.Path) -> None:
    tools.install_prometheus()
    collector = Collector()
    (tmp_path / "bucket").mkdir()
    settings = SMALL | {
        "GEMINGA_BROKER_OFFLOAD_URL": f"file://{tmp_path}/bucket",
        "GEMINGA_BROKER_REPAIR_AFTER_MS": "1000",
        "OTEL_EXPORTER_OTLP_ENDPOINT": collector.url,
        "OTEL_BSP_SCHEDULE_DELAY": "200",
    }
    cluster = Cluster(binary, str(tmp_path / "cluster"), etcd, bookies=4, settings=settings)
    with contextlib.ExitStack() as stack:
        stack.callback(cluster.down)
        cluster.up()
        scaled, output = cluster.run("scale", "--brokers", "2")
        assert scaled, output
        targets = re.findall(r"^(?:broker|bookie).* http://(\S+)$", cluster.run("status")[1], re.MULTILINE)
        prometheus = Prometheus(tmp_path, targets)
        stack.enter_context(running(*prometheus.command))
        wait_until(prometheus.is_ready, "Prometheus", SLOW_S)
        prometheus.require_data(["sum(up) == 6"])
        check_counts(prometheus, cluster)
        cluster.send("PUT", f"{NAMESPACE}/offloadThreshold", b"0")
        # Without a backlog, each ledger can be trimmed before its upload ends.
        backlog = "/admin/v2/persistent/public/default/perf-0/subscription/backlog"
        cluster.send("PUT", backlog)
        perf = ["--url", cluster.url, "--topics", "4"]
        with running(binary, "perf", "consume", *perf), running(binary, "perf", "produce", *perf, "--no-batch", "--rate", "400"):
            prometheus.require_data(["sum(geminga_offload_ledgers_written_total) > 0", "count(pulsar_rate_out > 0) >= 4"])
            cluster.send("DELETE", backlog)
            check_dashboards(prometheus)
        check_alerts(prometheus)
        check_pages(targets)
        check_spans(collector, cluster)
