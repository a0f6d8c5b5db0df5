"""Unmodified `pulsar-admin` on two brokers and two workers, with TLS and tokens."""

import functools
import http.server
import json
import random
import re
import threading
import urllib.error
import urllib.request

import pulsar
import pytest

from harness import tools
from harness.cluster import BROKERS, CLUSTER
from harness.names import unique
from harness.processes import run
from harness.security import token
from harness.waiting import TIMEOUT_S, wait_until

from .workers import LAUNCHER, TRUSTED_TENANT, WORKERS, PulsarAdmin, site_with_workers

pytestmark = [pytest.mark.full, pytest.mark.slow(2)]
STRINGS = pulsar.schema.StringSchema()


@pytest.fixture(scope="module")
def site(binary, worker_jars, tmp_path_factory):
    with site_with_workers(binary, tmp_path_factory.mktemp("functions"), worker_jars) as started:
        for tenant in ("shop", "other", TRUSTED_TENANT):
            started.rest()("PUT", f"tenants/{tenant}", {"adminRoles": [f"{tenant}-admin"], "allowedClusters": [CLUSTER]})
        yield started


@pytest.fixture(scope="module")
def admin(site):
    with PulsarAdmin(site) as started:
        yield started


@pytest.fixture
def client(site):
    opened = site.client()
    yield opened
    opened.close()


def new_namespace(site, tenant="shop"):
    name = f"{tenant}/{unique('ns')}"
    site.rest()("PUT", f"namespaces/{name}")
    return name


def flags(namespace, name):
    return "--tenant {} --namespace {} --name {}".format(*namespace.split("/"), name)


def create_count(admin, namespace, jar, more=""):
    inputs = f"--classname Count --inputs {namespace}/in --subs-position Earliest"
    admin(f"functions create {flags(namespace, 'count')} --jar {jar} {inputs} {more or f'--output {namespace}/out'}")


def listed(site, namespace):
    return {it["name"]: it for it in site.rest()("GET", f"namespaces/{namespace}/functions")}


def eventually(condition, what):
    return wait_until(condition, what, 2 * TIMEOUT_S, ignoring=(urllib.error.URLError, KeyError))


def fetch(site, role, path):
    headers = {"Authorization": f"Bearer {token(role)}"}
    request = urllib.request.Request(site.url("https", "https", BROKERS[0]) + path, headers=headers)
    with urllib.request.urlopen(request, context=site.tls) as response:
        return response.read().decode()


def status(site, role, method, path, body=None, kind="application/json"):
    headers = {"Authorization": f"Bearer {token(role)}", "Content-Type": kind}
    url = path if "://" in path else site.url("https", "https", BROKERS[1]) + path
    try:
        with urllib.request.urlopen(urllib.request.Request(url, body, headers, method=method), context=site.tls) as response:
            return response.status
    except urllib.error.HTTPError as error:
        print(method, path, error.code, error.read())
        return error.code


def form(**fields):
    """The body and its type. Text is sent as JSON, apart from `url`, and bytes as a file."""
    body = b""
    for name, value in fields.items():
        file = '; filename="f.jar"' if isinstance(value, bytes) else ""
        body += f'--b0undary\r\nContent-Disposition: form-data; name="{name}"{file}\r\n\r\n'.encode()
        body += (value if file else value.encode()) + b"\r\n"
    return body + b"--b0undary--\r\n", "multipart/form-data; boundary=b0undary"


def test_the_launcher_has_no_warnings(worker_jars, tmp_path):
    sources = [*LAUNCHER.glob("src/**/*.java"), tools.GUIDES / "functions/WordCount.java"]
    tools.compile_java(worker_jars, tmp_path, *sources)


def test_an_update_runs_the_new_file_and_a_deletion_leaves_nothing(site, admin, client):
    namespace = new_namespace(site)
    count, package = flags(namespace, "count"), f"function://{namespace}/count"
    consumer = client.subscribe(f"{namespace}/out", "s", schema=STRINGS)
    producer = client.create_producer(f"{namespace}/in", schema=STRINGS)

    def answers_with(label):
        producer.send("x")
        return consumer.receive(TIMEOUT_S * 1000).value() == f"{label}x"

    create_count(admin, namespace, site.jar("a"))
    assert answers_with("a")
    assert json.loads(admin(f"functions querystate {count} --key inputs"))["numberValue"] == 1
    assert admin(f"functions trigger {count} --trigger-value y").strip() == "ay"
    for label in "bc":
        admin(f"functions update {count} --jar {site.jar(label)}")
        wait_until(lambda label=label: answers_with(label), "the new file runs")
    assert len(admin(f"packages list-versions {package}").split()) == 2
    assert not admin.attempt(f"functions update {count} --jar {site.jar('d')} --classname Missing")[0]
    admin(f"functions download {count} --destination-file {site.root}/downloaded")
    assert (site.root / "downloaded").read_bytes() == (site.root / "jar-c.jar").read_bytes()

    admin(f"functions stop {count}")
    eventually(lambda: listed(site, namespace)["count"]["running"] == 0, "it has stopped")
    producer.send("waiting")
    eventually(lambda: listed(site, namespace)["count"]["backlog"] == 1, "the list has the backlog")
    page = fetch(site, "shop-admin", f"/console/functions?namespace={namespace}")
    assert re.search(r'>count<.*>0 of 1<.*<td class="n">1</td>', page, re.DOTALL)
    admin(f"functions delete {count}")
    assert not admin(f"packages list-versions {package}").split()
    assert site.rest()("GET", "tenants/shop/users") == [] and site.rest()("GET", f"namespaces/{namespace}/permissions") == {}
    topics = site.rest()("GET", f"namespaces/{namespace}/topics?includeSystemTopic=true")
    assert sorted(topics) == [f"persistent://{namespace}/{name}" for name in ("in", "out")]
    create_count(admin, namespace, site.jar("e"), "--subs-name new")
    eventually(lambda: listed(site, namespace)["count"]["backlog"] == 0, "it runs again")
    admin(f"functions delete {count}")


def test_a_refused_upload_is_kept_only_if_the_function_exists(site, admin):
    """A worker that repeats a creation is refused, although the first attempt has deployed that upload."""
    namespace = new_namespace(site)
    create = f"functions create {flags(namespace, 'count')} --jar {site.jar('a')} --inputs {namespace}/in --classname"
    for class_name, is_accepted, uploads in [("Missing", False, 0), ("Count", True, 1), ("Count", False, 2)]:
        assert admin.attempt(f"{create} {class_name}")[0] == is_accepted
        assert len(admin(f"packages list-versions function://{namespace}/count").split()) == uploads
    admin(f"functions delete {flags(namespace, 'count')}")


def test_a_failed_start_is_repeated_unless_the_function_was_stopped(site, admin):
    namespace, jar = new_namespace(site), site.jar("served")

    def instances(name):
        return [it["status"] for it in json.loads(admin(f"functions status {flags(namespace, name)}"))["instances"]]

    handler = functools.partial(http.server.SimpleHTTPRequestHandler, directory=site.root)
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), handler) as files:
        threading.Thread(target=files.serve_forever, daemon=True).start()
        settings = f"--jar http://127.0.0.1:{files.server_port}/{jar.name} --classname Count --inputs {namespace}/in"
        for name in ("stopped", "started"):
            admin(f"functions create {flags(namespace, name)} {settings} --parallelism 2")
            eventually(lambda name=name: listed(site, namespace)[name]["running"] == 2, "it runs")
        jar.unlink()
        for name in ("stopped", "started"):
            admin.attempt(f"functions restart {flags(namespace, name)} --instance-id 0")
            eventually(lambda name=name: not all(it["running"] for it in instances(name)), "the download fails")
        admin(f"functions stop {flags(namespace, 'stopped')}")
        eventually(lambda: listed(site, namespace)["stopped"]["running"] == 0, "it has stopped")
        site.jar("served")
        eventually(lambda: listed(site, namespace)["started"]["running"] == 2, "the start is repeated")
        assert listed(site, namespace)["stopped"]["running"] == 0
        files.shutdown()
    for name in ("stopped", "started"):
        admin(f"functions delete {flags(namespace, name)}")


def test_a_deletion_removes_late_state_and_outlasts_the_namespace(site, admin):
    namespace = new_namespace(site)
    numbers = flags(namespace, "numbers")

    def has_state():
        return fetch(site, "admin", f"/admin/v3/functionState/{namespace}/numbers/value?key=next") != "null"

    create = f"sources create {numbers} --archive {site.jar('a')} --classname Numbers --destination-topic-name {namespace}/in"
    admin(create)
    eventually(has_state, "the source writes its state")
    admin(f"sources delete {numbers}")
    eventually(lambda: not json.loads(admin(f"topics stats {namespace}/in"))["publishers"], "the source has stopped")
    eventually(lambda: not has_state(), "its last state is removed")

    admin(create)
    eventually(has_state, "the source runs again")
    admin(f"sources stop {numbers}")
    for topic in admin(f"topics list --include-system-topic {namespace}").split():
        admin(f"topics delete --force {topic}")
    site.rest()("DELETE", f"namespaces/{namespace}")
    admin(f"sources delete {numbers}")
    eventually(lambda: site.rest()("GET", "tenants/shop/users") == [], "its user is removed")


def test_a_function_reaches_another_namespace_only_with_a_grant(site, admin, client):
    namespace, outside = new_namespace(site), new_namespace(site, "other")
    consumer = client.subscribe(f"{outside}/out", "s", schema=STRINGS)
    create_count(admin, namespace, site.jar("a"), f"--output {outside}/out")
    client.create_producer(f"{namespace}/in", schema=STRINGS).send("x")
    eventually(lambda: "GM-7002" in admin(f"functions status {flags(namespace, 'count')}"), "it is refused")
    admin(f"namespaces grant-permission {outside} --role user:shop/function-count@{namespace.split('/')[1]} --actions produce")
    admin(f"functions restart {flags(namespace, 'count')}")
    assert consumer.receive(TIMEOUT_S * 1000).value() == "ax"
    admin(f"functions delete {flags(namespace, 'count')}")


def test_only_trusted_tenants_deploy_and_only_brokers_reach_a_worker(site):
    shop, trusted = new_namespace(site), new_namespace(site, TRUSTED_TENANT)
    jar, role = site.jar("a"), f"{TRUSTED_TENANT}-admin"
    site.rest()("POST", f"namespaces/{trusted}/permissions/old", ["functions", "packages", "sources", "sinks"])
    config = json.dumps({"className": "Count", "inputs": [f"{trusted}/in"], "runtime": "JAVA"})
    upload, path = form(functionConfig=config, data=jar.read_bytes()), f"/admin/v3/functions/{trusted}/count"
    assert status(site, "shop-admin", "POST", f"/admin/v3/functions/{shop}/count", *upload) == 403
    assert status(site, role, "POST", f"/admin/v3/functions/{shop}/count", *upload) == 403
    assert status(site, "old", "POST", path, *upload) == 403
    for url in (jar.as_uri(), f"function://{shop}/count@1"):
        assert status(site, role, "POST", path, *form(functionConfig=config, url=url)) == 403
        sink = form(sinkConfig=json.dumps({"transformFunction": url}))
        assert status(site, role, "POST", f"/admin/v3/sinks/{trusted}/s", *sink) == 403
    assert status(site, role, "POST", path, *upload) == 204
    eventually(lambda: listed(site, trusted)["count"]["running"] == 1, "it runs")
    for seen in (path, f"{path}/status", f"/admin/v3/functions/{trusted}", f"/admin/v2/namespaces/{trusted}/functions"):
        assert [status(site, it, "GET", seen) for it in (role, "shop-admin", "old")] == [200, 403, 403]
    assert status(site, "shop-admin", "GET", f"/admin/v3/functions/{shop}/..%2F..%2F{trusted}/status") in (400, 403, 501)
    assert status(site, "admin", "GET", site.url("https", "https", WORKERS[0]) + path) == 401
    assert status(site, "admin", "PUT", path, *form(functionConfig="{}", url=jar.as_uri())) == 204
    assert status(site, role, "DELETE", path) == 204


def test_a_backup_has_the_packages_and_the_state(site, admin, binary, seed):
    namespace, copy = new_namespace(site), f"shop/{unique('copy')}"
    (site.root / "file").write_bytes(random.Random(seed).randbytes(5_000_000))
    admin(f"packages upload sink://{namespace}/big@1 --path {site.root}/file --description first")
    assert (
        "already exists" in admin.attempt(f"packages upload sink://{namespace}/big@1 --path {site.jar('a')} --description x")[1]
    )
    assert status(site, "admin", "PUT", f"/admin/v3/functionState/{namespace}/f/value?key=k", b"v") == 204
    login = ["--http", site.url("https", "https", BROKERS[0]), "--tls-ca-file", site.root / "ca.pem"]
    login += ["--token-file", site.root / "admin.token"]
    run(binary, "backup", "create", site.root / "backup", "--namespace", namespace, *login)
    run(binary, "restore", site.root / "backup", "--namespace", namespace, "--as", copy, *login)
    admin(f"packages download sink://{copy}/big@1 --path {site.root}/restored")
    assert (site.root / "restored").read_bytes() == (site.root / "file").read_bytes()
    assert json.loads(admin(f"packages get-metadata sink://{copy}/big@1"))["description"] == "first"
    assert status(site, "admin", "POST", f"/admin/v3/functionState/{copy}/f/value?key=k", b"1") == 409, "k is no counter"


def test_effectively_once_loses_outputs_of_a_batch_and_is_flagged(site, admin, client):
    """If this fails with a newer runtime, remove the warnings."""
    namespace = new_namespace(site)
    site.rest()("POST", f"namespaces/{namespace}/deduplication", True)
    consumer = client.subscribe(f"{namespace}/out", "s", schema=STRINGS)
    producer = client.create_producer(
        f"{namespace}/in", schema=STRINGS, batching_enabled=True, batching_max_publish_delay_ms=60_000
    )
    for batch in ("123", "4"):
        for text in batch:
            producer.send_async(text, lambda *_: None)
        producer.flush()
    create_count(admin, namespace, site.jar("a"), f"--output {namespace}/out --processing-guarantees EFFECTIVELY_ONCE")
    assert [consumer.receive(TIMEOUT_S * 1000).value() for _ in range(2)] == ["a1", "a4"]
    assert "Effectively-once" in listed(site, namespace)["count"]["problems"][-1]
    admin(f"functions delete {flags(namespace, 'count')}")


def test_every_input_has_its_output_after_kills_of_a_broker_and_a_worker(site, admin):
    namespace, jar, file = new_namespace(site), site.jar("n"), site.root / "lines"
    file.touch()
    config = json.dumps({"file": str(file)})
    inputs = f"--inputs {namespace}/out --subs-position Earliest"
    admin(f"sinks create {flags(namespace, 'lines')} --archive {jar} --classname Lines {inputs} --sink-config '{config}'")
    create_count(admin, namespace, jar, f"--output {namespace}/out --parallelism 2")
    eventually(lambda: [it["backlog"] for it in listed(site, namespace).values()] == [0, 0], "both have subscribed")
    output = f"--destination-topic-name {namespace}/in"
    admin(f"sources create {flags(namespace, 'numbers')} --archive {jar} --classname Numbers {output}")

    def written():
        return {int(line[1:]) for line in file.read_text().split()}

    def progresses(what):
        wanted = max(written(), default=0) + 10
        eventually(lambda: written() >= set(range(wanted)), what)

    progresses("the pipeline runs")
    instances = json.loads(admin(f"functions status {flags(namespace, 'count')}"))["instances"]
    assert len({it["status"]["workerId"] for it in instances}) == 2
    for broker in BROKERS:
        site.cluster.kill(broker)
        progresses(f"it runs without {broker}")
        eventually(lambda: admin.attempt(f"functions restart {flags(namespace, 'count')}")[0], "a restart is accepted")
        progresses(f"it starts without {broker}")
        site.start_broker(broker)
    leader = site.rest()("GET", "worker/cluster/leader")["port"]
    site.cluster.kill(*(name for name in WORKERS if site.cluster.ports[name, "https"] == leader))
    eventually(lambda: sum(it["running"] for it in listed(site, namespace).values()) == 4, "the other worker runs all")
    progresses("it runs on one worker")

    admin(f"sources stop {flags(namespace, 'numbers')}")
    eventually(lambda: listed(site, namespace)["numbers"]["running"] == 0, "the source has stopped")
    stored = json.loads(admin(f"functions querystate {flags(namespace, 'numbers')} --key next"))["numberValue"]
    eventually(lambda: written() >= set(range(stored)), "every input has its output")
    assert json.loads(admin(f"functions querystate {flags(namespace, 'count')} --key inputs"))["numberValue"] >= stored
