"""A Helm release on the running Kubernetes platform."""

import base64
import json
import time
from contextlib import contextmanager
from pathlib import Path

from .commands import LIMIT_S, ROOT, attempt, run, until
from .load import Load

CHART = ROOT / "deploy/helm/geminga"
TRIAL, SECURE, SMALL = (f"--values={CHART}/examples/{name}.yaml" for name in ("trial", "secure", "small"))
WAIT = ["--wait", f"--timeout={LIMIT_S}s"]
PROTOCOLS = "--set=kafka.enabled=true,amqp.enabled=true,mqtt.enabled=true"
# With TRIAL: one broker, bookie and etcd member in each of three zones, and clients that connect to each broker.
THREE_ZONES = "--set=etcd.replicas=3,broker.replicas=3,broker.relay=false,bookie.minReadySeconds=10"
# The address under which pods reach the test.
TEST_HOST = "10.200.0.1"
KEYS = Path("keys")


def create(version, kind, name, namespace="default", **fields):
    manifest = {"apiVersion": version, "kind": kind, "metadata": {"name": name}, **fields}
    run("kubectl", "create", f"--namespace={namespace}", "--filename=-", input=json.dumps(manifest))


def values(tree):
    return f"--set-json={json.dumps(tree)}"


def is_ready(pod):
    conditions = {it["type"]: it["status"] for it in pod["status"].get("conditions", [])}
    return conditions.get("Ready") == "True" and "deletionTimestamp" not in pod["metadata"]


class Release:
    """Its namespace admits only pods of the strictest Pod Security Standard. After a failure, the `with` block lists them."""

    def __init__(self, namespace, name="geminga"):
        self.namespace = namespace
        self.name = name
        self.prefix = name if "geminga" in name else f"{name}-geminga"
        self.host = f"{self.prefix}-broker.{namespace}.svc.cluster.local"
        self.http = f"http://{self.host}:8080"
        self.kubectl = ["kubectl", f"--namespace={namespace}"]
        self.inside_broker = [*self.kubectl, "exec", f"deployment/{self.prefix}-broker", "--"]
        run("kubectl", "create", "namespace", namespace)
        run("kubectl", "label", "namespace", namespace, "pod-security.kubernetes.io/enforce=restricted")

    def __enter__(self):
        return self

    def __exit__(self, failure, *_):
        if failure:
            print(run(*self.kubectl, "get", "events", "--field-selector=type=Warning", "--sort-by=lastTimestamp")[-3000:])
            print(run(*self.kubectl, "get", "pods", "--output=wide"))

    def helm(self, verb, *arguments):
        """Returns the command."""
        return ["helm", verb, self.name, *arguments, f"--namespace={self.namespace}"]

    def upgrade(self, *arguments):
        return self.helm("upgrade", CHART, "--reuse-values", *arguments)

    def make_secrets(self, *names):
        manifests = run(ROOT / "deploy/helm/make-secrets", KEYS, self.name, self.namespace, *names)
        run(*self.kubectl, "apply", "--filename=-", input=manifests)

    def get(self, *arguments):
        # Callers poll this.
        time.sleep(0.5)
        return json.loads(run(*self.kubectl, "get", *arguments, "--output=json"))

    def secret(self, reference):
        return base64.b64decode(self.get("secret", reference["name"])["data"][reference["key"]]).decode()

    def pods(self, component):
        found = self.get("pods", f"--selector=app.kubernetes.io/component={component}")["items"]
        return {pod["metadata"]["name"]: pod for pod in found}

    def await_ready(self, component, count):
        until(lambda: list(map(is_ready, self.pods(component).values())) == [True] * count, f"{count} of {component} are ready")

    def evict(self, pod):
        """Evicts a pod as soon as its disruption budget allows."""
        path = f"/api/v1/namespaces/{self.namespace}/pods/{pod}/eviction"
        body = json.dumps({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}})
        until(lambda: run("kubectl", "create", f"--raw={path}", "--filename=-", input=body), f"{pod} is evicted")

    def crash(self, bookie):
        """Kills a bookie's process, and waits until the same pod is ready again."""
        before = self.get("pod", bookie)
        # The test sees only the platform's processes.
        run("sh", "-c", 'kill -KILL "$1"', "-", run("pgrep", "--full", f"geminga bookie .*--id={bookie} ").strip())

        def has_restarted():
            pod = self.get("pod", bookie)
            counts = [it["status"]["containerStatuses"][0]["restartCount"] for it in (before, pod)]
            return pod["metadata"]["uid"] == before["metadata"]["uid"] and counts[1] > counts[0] and is_ready(pod)

        until(has_restarted, f"{bookie} restarts")

    def admin(self, *arguments):
        return json.loads(run("geminga", "admin", *arguments, f"--http={self.http}", "--output=json"))

    def findings(self):
        return attempt("geminga", "admin", "doctor", f"--http={self.http}", "--output=json").stdout

    @contextmanager
    def load(self):
        until(lambda: self.admin("brokers", "health"), "the cluster serves")
        with Load(self.host) as load:
            load.start()
            load.add_topics()
            yield load
