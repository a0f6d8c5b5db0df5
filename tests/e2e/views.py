"""Checks of the CLI and the console for MQTT sessions and for AMQP queues and exchanges."""

import re
from typing import Any
from urllib.parse import urlencode

from harness.cluster import BROKERS, Cluster
from harness.names import NAMESPACE
from harness.rest import get_text

MARKUP_NAME = '<img src=x> "billing"/1&2'


def listed(cluster: Cluster, resource: str, name: str) -> dict[str, Any]:
    """Returns the REST API's item of this name, or an empty one."""
    query = urlencode({"from": name, "limit": 1})
    items = cluster.rest(BROKERS[0], "GET", f"/admin/v2/namespaces/{NAMESPACE}/{resource}?{query}")
    assert len(items) <= 1, items
    return next((item for item in items if item["name"] == name), {})


def assert_shown(cluster: Cluster, kind: str, word: str) -> None:
    """Each broker must show the item MARKUP_NAME, as text and with `word`."""
    for url in map(cluster.http_url, BROKERS):
        assert "billing" in cluster.geminga("admin", kind, "list", "--http", url)
        assert re.search(rf"\b{word}\b", cluster.geminga("admin", kind, "show", NAMESPACE, MARKUP_NAME, "--http", url))
        html = get_text(f"{url}/console/{kind}?{urlencode({'namespace': NAMESPACE})}")
        assert "&lt;img src=x&gt;" in html and "<img src=x" not in html and word in html, html


def delete(cluster: Cluster, kind: str) -> None:
    cluster.geminga("admin", kind, "delete", NAMESPACE, MARKUP_NAME, "--yes", "--http", cluster.http_url(BROKERS[1]))
