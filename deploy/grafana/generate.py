"""Writes the Grafana dashboards in dashboards/. With --check, only verifies that they are up to date.

In a query, `{}` stands for the dashboard's variables and `[]` for Grafana's rate interval.
"""

import json
import pathlib
import re
import sys
from dataclasses import dataclass
from typing import Any

Json = dict[str, Any]
SOURCE = {"type": "prometheus", "uid": "${datasource}"}


@dataclass
class Panel:
    title: str
    unit: str
    queries: dict[str, str]  # by legend
    kind: str = "timeseries"
    is_problem: bool = False  # a stat that turns red above zero


def stat(title: str, unit: str, query: str, is_problem: bool = False) -> Panel:
    return Panel(title, unit, {title: query}, "stat", is_problem)


def by(title: str, unit: str, label: str, query: str) -> Panel:
    """One line for each value of a label."""
    return Panel(title, unit, {"{{" + label + "}}": f"sum by ({label}) ({query})"})


def top(title: str, unit: str, labels: str, query: str) -> Panel:
    """The ten highest series."""
    legend = " ".join("{{" + label + "}}" for label in labels.split(", "))
    return Panel(f"{title}, top 10", unit, {legend: f"topk(10, max by ({labels}) ({query}))"})


def sums(title: str, unit: str, **queries: str) -> Panel:
    return Panel(title, unit, {legend.replace("_", " "): f"sum({query})" for legend, query in queries.items()})


def quantile(fraction: float, histogram: str, labels: str = "le") -> str:
    return f"histogram_quantile({fraction}, sum by ({labels}) (rate({histogram}_bucket{{}}[])))"


def quantiles(title: str, histogram: str) -> Panel:
    return Panel(title, "s", {f"p{100 * q:g}": quantile(q, histogram) for q in (0.5, 0.99, 0.999)})


def p99_by(title: str, label: str, histogram: str, unit: str = "s") -> Panel:
    return Panel(f"{title}, p99", unit, {"{{" + label + "}}": quantile(0.99, histogram, f"{label}, le")})


def rate(counter: str) -> str:
    return f"rate({counter}{{}}[])"


OVERVIEW = {
    "Cluster": [
        stat("Brokers", "short", "count(pulsar_version_info{})"),
        stat("Writable bookies", "short", "sum(bookie_SERVER_STATUS{})"),
        stat("Loaded topics", "short", "sum(pulsar_broker_topics_count{})"),
        stat("Stored", "bytes", "sum(max by (tenant) (geminga_tenant_storage_bytes{}))"),
        stat("Topics refusing producers", "short", "sum(geminga_topics_refusing_producers{})", True),
        stat("Under-replicated ledgers", "short", "max(geminga_repair_ledgers_due{} + geminga_repair_open_ledgers_due{})", True),
    ],
    "Traffic": [
        sums(
            "Messages",
            "mps",
            published=rate("geminga_tenant_in_messages_total"),
            delivered=rate("geminga_tenant_out_messages_total"),
        ),
        sums(
            "Throughput", "Bps", published=rate("geminga_tenant_in_bytes_total"), delivered=rate("geminga_tenant_out_bytes_total")
        ),
        quantiles("Publish latency", "geminga_publish_latency_seconds"),
        top("Backlog by namespace", "short", "namespace", "sum by (namespace) (pulsar_msg_backlog{})"),
        sums("Clients", "short", producers="pulsar_broker_producers_count{}", consumers="pulsar_broker_consumers_count{}"),
        sums(
            "Failed requests",
            "ops",
            lookups=rate("pulsar_broker_lookup_failures_total"),
            topic_loads=rate("pulsar_topic_load_failed_count"),
        ),
    ],
    "Balancing": [
        by("Load score", "short", "instance", "geminga_load_score{}"),
        by("Bundles", "short", "instance", "geminga_bundles_owned{}"),
        sums(
            "Bundle moves and splits",
            "short",
            moves="increase(geminga_bundle_handovers_total{}[])",
            splits="increase(geminga_bundle_splits_total{}[])",
        ),
    ],
    "Processes": [
        by("CPU, in percent of one core", "percentunit", "instance", rate("process_cpu_seconds_total")),
        by("Resident memory", "bytes", "instance", "process_resident_memory_bytes{}"),
        top("Use of the connection limit", "percentunit", "instance, port", "geminga_connections{} / geminga_connections_max{}"),
    ],
}

TOPICS = {
    "Tenants": [
        top("Published", "Bps", "tenant", f"sum by (tenant) ({rate('geminga_tenant_in_bytes_total')})"),
        top("Delivered", "Bps", "tenant", f"sum by (tenant) ({rate('geminga_tenant_out_bytes_total')})"),
        top("Stored", "bytes", "tenant", "geminga_tenant_storage_bytes{}"),
    ],
    "Topics": [
        top("Published", "mps", "topic", "pulsar_rate_in{}"),
        top("Delivered", "mps", "topic", "pulsar_rate_out{}"),
        top("Stored", "bytes", "topic", "pulsar_storage_size{}"),
        top(
            "Mean write latency", "µs", "topic", "pulsar_storage_write_latency_sum{} / (pulsar_storage_write_latency_count{} > 0)"
        ),
        top("Entries read from storage", "rps", "topic", "pulsar_storage_read_rate{}"),
        top("Pauses for a publish rate limit", "ops", "topic", rate("pulsar_publish_rate_limit_times")),
    ],
    "Subscriptions": [
        top("Backlog", "short", "topic, subscription", "pulsar_subscription_back_log_no_delayed{}"),
        top("Age of the oldest backlog", "s", "topic", "clamp_min(pulsar_storage_backlog_age_seconds{}, 0)"),
        top("Unacknowledged messages", "short", "topic, subscription", "pulsar_subscription_unacked_messages{}"),
        top("Acknowledged", "mps", "topic, subscription", "pulsar_subscription_msg_ack_rate{}"),
        top("Redelivered", "mps", "topic, subscription", "pulsar_subscription_msg_rate_redeliver{}"),
        top("Delayed messages", "short", "topic, subscription", "pulsar_subscription_delayed{}"),
    ],
}

BOOKIES = {
    "Health": [
        stat("Bookies", "short", "count(bookie_SERVER_STATUS{})"),
        stat("Read-only", "short", "sum(1 - bookie_SERVER_STATUS{})", True),
        stat("Short of disk space", "short", "sum(geminga_bookie_disk_pressure{} > bool 0)", True),
        stat("With lost data", "short", "sum(geminga_bookie_data_loss{})", True),
        stat("Corrupt blocks", "short", "sum(geminga_bookie_corrupt_blocks{})", True),
        stat("Unrepairable ledgers", "short", "max(geminga_repair_ledgers_stuck{})", True),
    ],
    "Writes": [
        by("Added", "Bps", "bookie", rate("bookie_WRITE_BYTES")),
        p99_by("Journal write latency", "bookie", "geminga_bookie_journal_write_latency_seconds"),
        p99_by("Journal batch size", "bookie", "geminga_bookie_journal_batch_bytes", "bytes"),
        by("Journal writes", "wps", "bookie", rate("geminga_bookie_journal_writes_total")),
        by("Journal queue", "short", "bookie", "bookie_journal_JOURNAL_QUEUE_SIZE{}"),
        by("Write cache", "bytes", "bookie", "geminga_bookie_write_cache_bytes{}"),
    ],
    "Reads": [
        by("Read", "Bps", "bookie", rate("bookie_READ_BYTES")),
        p99_by("Read latency", "bookie", "geminga_bookie_read_latency_seconds"),
        sums("Block cache", "ops", hits=rate("bookie_read_cache_hits"), misses=rate("bookie_read_cache_misses")),
    ],
    "Storage and repair": [
        by("Live data", "bytes", "bookie", "geminga_bookie_segment_live_bytes{}"),
        sums(
            "Under-replicated ledgers", "short", closed="geminga_repair_ledgers_due{}", open="geminga_repair_open_ledgers_due{}"
        ),
        sums(
            "Background work",
            "Bps",
            repaired=rate("geminga_repair_bytes_copied_total"),
            scrubbed=rate("geminga_bookie_scrubbed_bytes_total"),
        ),
    ],
}

TIERING = {
    "Tiered storage": [
        sums("Throughput", "Bps", offloaded="brk_ledgeroffloader_offload_rate{}", read="brk_ledgeroffloader_read_offload_rate{}"),
        top("Offloaded", "bytes", "tenant", "geminga_tenant_offloaded_bytes{}"),
        sums("Waiting", "short", topics="geminga_topics_offload_waiting{}", reads="geminga_offload_reads_waiting{}"),
    ],
    "Object store": [
        by("Calls", "ops", "operation", rate("geminga_object_store_latency_seconds_count")),
        p99_by("Latency", "operation", "geminga_object_store_latency_seconds"),
        by("Errors", "ops", "operation", rate("geminga_object_store_errors_total")),
    ],
    "Metadata store": [
        by("Calls", "ops", "operation", rate("geminga_metadata_latency_seconds_count")),
        p99_by("Latency", "operation", "geminga_metadata_latency_seconds"),
        by("Errors", "ops", "operation", rate("geminga_metadata_errors_total")),
    ],
}

# The query that lists the values of each variable.
VARIABLES = {
    "cluster": "label_values(geminga_connections, cluster)",
    "namespace": 'label_values(pulsar_topics_count{cluster="$cluster"}, namespace)',
    "topic": 'label_values(pulsar_rate_in{cluster="$cluster", namespace=~"$namespace"}, topic)',
    "bookie": 'label_values(bookie_SERVER_STATUS{cluster="$cluster"}, bookie)',
}
# The prefixes of the metrics that have the label of each optional variable.
LABELLED = {"namespace": ("pulsar_",), "topic": ("pulsar_",), "bookie": ("bookie_", "geminga_bookie_")}

DASHBOARDS = [
    ("overview", "Overview", OVERVIEW, []),
    ("topics", "Tenants and topics", TOPICS, ["namespace", "topic"]),
    ("bookies", "Bookies", BOOKIES, ["bookie"]),
    ("tiering", "Tiering and metadata", TIERING, []),
]


def expand(query: str, variables: list[str]) -> str:
    def select(metric: re.Match[str]) -> str:
        matchers = [f'{name}=~"${name}"' for name in variables if metric[1].startswith(LABELLED[name])]
        return metric[1] + "{" + ", ".join(['cluster="$cluster"', *matchers]) + "}"

    return re.sub(r"(\w+)\{\}", select, query).replace("[]", "[$__rate_interval]")


def panel_json(panel: Panel, variables: list[str]) -> Json:
    is_stat = panel.kind == "stat"
    defaults: Json = {"unit": panel.unit, "min": 0}
    if is_stat:
        steps = (
            [{"color": "green", "value": None}, {"color": "red", "value": 1}]
            if panel.is_problem
            else [{"color": "text", "value": None}]
        )
        defaults["thresholds"] = {"mode": "absolute", "steps": steps}
        options: Json = {"graphMode": "none", "reduceOptions": {"calcs": ["lastNotNull"]}}
    else:
        defaults["custom"] = {"fillOpacity": 10, "showPoints": "never"}
        options = {"tooltip": {"mode": "multi", "sort": "desc"}}
    targets = [
        {
            "refId": chr(ord("A") + index),
            "expr": expand(query, variables),
            "legendFormat": legend,
            "instant": is_stat,
            "range": not is_stat,
        }
        for index, (legend, query) in enumerate(panel.queries.items())
    ]
    config = {"defaults": defaults, "overrides": []}
    return {
        "type": panel.kind,
        "title": panel.title,
        "datasource": SOURCE,
        "targets": targets,
        "fieldConfig": config,
        "options": options,
    }


def layout(rows: dict[str, list[Panel]], variables: list[str]) -> list[Json]:
    """Places the panels on Grafana's grid of 24 columns. The panels of a row are all stats or all charts."""
    placed: list[Json] = []
    y = 0
    for title, panels in rows.items():
        placed.append(
            {"type": "row", "title": title, "collapsed": False, "panels": [], "gridPos": {"x": 0, "y": y, "w": 24, "h": 1}}
        )
        width, height = (4, 4) if panels[0].kind == "stat" else (8, 8)
        for index, panel in enumerate(panels):
            line, x = divmod(index * width, 24)
            placed.append(
                panel_json(panel, variables) | {"gridPos": {"x": x, "y": y + 1 + line * height, "w": width, "h": height}}
            )
        y = placed[-1]["gridPos"]["y"] + height
    return [{"id": index + 1} | panel for index, panel in enumerate(placed)]


def variable_json(name: str) -> Json:
    variable = {
        "type": "query",
        "name": name,
        "label": name.title(),
        "datasource": SOURCE,
        "query": VARIABLES[name],
        "refresh": 2,
        "sort": 1,
    }
    any_value = {"multi": True, "includeAll": True, "allValue": ".*", "current": {"text": "All", "value": "$__all"}}
    return variable if name == "cluster" else variable | any_value


def dashboard_json(name: str, title: str, rows: dict[str, list[Panel]], variables: list[str]) -> Json:
    source = {"type": "datasource", "name": "datasource", "label": "Data source", "query": "prometheus"}
    return {
        "uid": f"geminga-{name}",
        "title": f"Geminga: {title}",
        "tags": ["geminga"],
        "schemaVersion": 39,
        "graphTooltip": 1,
        "refresh": "30s",
        "time": {"from": "now-1h", "to": "now"},
        "links": [{"type": "dashboards", "title": "Geminga", "tags": ["geminga"], "includeVars": True, "keepTime": True}],
        "templating": {"list": [source, *map(variable_json, ["cluster", *variables])]},
        "panels": layout(rows, variables),
    }


def main() -> None:
    for name, title, rows, variables in DASHBOARDS:
        path = pathlib.Path(__file__).parent / "dashboards" / f"{name}.json"
        text = json.dumps(dashboard_json(name, title, rows, variables), indent=1) + "\n"
        if "--check" not in sys.argv:
            path.write_text(text)
        elif path.read_text() != text:
            sys.exit(f"{path} is out of date; run {sys.argv[0]}")


if __name__ == "__main__":
    main()
