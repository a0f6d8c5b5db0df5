"""Kubernetes' autoscaler follows the load. The test serves the metrics, because all nodes share this machine's cores."""

import json
import ssl
import threading
from datetime import datetime, timezone
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from .commands import run, until
from .kubernetes import TEST_HOST, WAIT, create, is_ready, values

API = "metrics.k8s.io/v1beta1"
RESOURCES = [{"name": "pods", "namespaced": True, "kind": "PodMetrics", "verbs": ["get", "list"]}]
# Brokers request 100m with a target of 70 %. So one client needs two of them, and three need four.
MILLICORES_PER_CLIENT = 90


def serve_metrics(release, load):
    def pod_metrics():
        pods = [pod for pod in release.pods("broker").values() if is_ready(pod)]
        usage = {"cpu": f"{MILLICORES_PER_CLIENT * len(load.spread) // len(pods)}m"}
        sample = {
            "timestamp": datetime.now(timezone.utc).isoformat(),
            "window": "1s",
            "containers": [{"name": "broker", "usage": usage}],
        }
        return {"apiVersion": API, "kind": "PodMetricsList", "items": [{"metadata": pod["metadata"], **sample} for pod in pods]}

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            discovery = {"apiVersion": "v1", "kind": "APIResourceList", "groupVersion": API, "resources": RESOURCES}
            self.send_response_only(200 if self.path.startswith(f"/apis/{API}") else 404)
            self.send_header("Content-Type", "application/json")
            self.end_headers()
            self.wfile.write(json.dumps(pod_metrics() if "/pods" in self.path else discovery).encode())

    server = ThreadingHTTPServer((TEST_HOST, 0), Handler)
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain("api.crt", "api.key")
    server.socket = tls.wrap_socket(server.socket, server_side=True)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    create("v1", "Service", "metrics", spec={"type": "ExternalName", "externalName": TEST_HOST})
    group, version = API.split("/")
    spec = {
        "group": group,
        "version": version,
        "groupPriorityMinimum": 100,
        "versionPriority": 100,
        "insecureSkipTLSVerify": True,
    }
    spec["service"] = {"name": "metrics", "namespace": "default", "port": server.server_port}
    create("apiregistration.k8s.io/v1", "APIService", f"{version}.{group}", spec=spec)


def check(release, load):
    def are_sharing(count):
        producers = [broker.get("activity", broker).get("producers", 0) for broker in release.admin("brokers", "list")]
        assert len(producers) == count and min(producers) >= sum(producers) / count / 2, producers
        return producers

    serve_metrics(release, load)
    quickly = {direction: {"stabilizationWindowSeconds": 0} for direction in ("scaleUp", "scaleDown")}
    run(*release.upgrade(values({"broker": {"autoscaling": {"enabled": True, "behavior": quickly}}}), *WAIT))
    release.await_ready("broker", 2)
    for change, count in ((load.add_topics, 4), (load.remove_topics, 2)):
        change()
        change()
        release.await_ready("broker", count)
        print("figure: producers on each broker:", until(lambda count=count: are_sharing(count), "each broker has its share"))
