"""A cluster of processes on loopback, which a test starts, kills and pauses by name."""

import json
import os
import re
import subprocess
import time
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from signal import SIGCONT, SIGKILL, SIGSTOP
from typing import Any, NamedTuple

from . import tools
from .names import NAMESPACE, unique
from .object_class import object_class
from .ports import free_port
from .processes import assert_no_panic, read_ready_line
from .rest import call, metric, request
from .waiting import TIMEOUT_S, WaitTimeout, wait_until

CLUSTER = "local"  # The name that `geminga cluster` and the audit program use.
BROKERS = ["broker-0", "broker-1"]
# Tests look for a bookie's files, whose place would otherwise depend on the machine.
ONE_SHARD = {"GEMINGA_BOOKIE_STORE_SHARDS": "1"}


class Broker(NamedTuple):
    name: str
    url: str
    http: str


class Cluster:
    """The nodes of one directory. Leaving the `with` block ends them, and checks their logs for panics.

    `up` starts nodes as a user does, with `geminga cluster up`. The `start_*` methods start them as child processes, so that
    each can have its own binary and flags, and the test sees its exit status. A node keeps its ports when it restarts.

    `settings` are environment variables and `config` is a file, both for all brokers and bookies. `broker_ports` has the
    NAME of each flag `--NAME-port`.
    """

    def __init__(
        self,
        binary: str | Path,
        directory: str | Path,
        etcd: str | None = None,
        bookies: int = 3,
        settings: Mapping[str, str] | None = None,
        config: str | Path | None = None,
        broker_ports: Sequence[str] = ("pulsar", "http"),
        name: str = CLUSTER,
    ) -> None:
        self.binary, self.directory = os.path.abspath(binary), Path(directory).absolute()
        self.etcd = os.path.abspath(etcd or tools.etcd())
        self.name, self.bookies, self.broker_ports = name, bookies, list(dict.fromkeys(broker_ports))
        self.settings = ONE_SHARD | object_class("broker", directory) | dict(settings or {})
        self.config_flags = ["--config", os.path.abspath(config)] if config else []
        self.running: dict[str, subprocess.Popen[str]] = {}  # The child processes.
        self.ports: dict[tuple[str, str], int] = defaultdict(self.unused_port)
        self.etcd_url = self.ready_line = self.url = self.http = ""
        self.starts: list[float] = []  # The duration of each `up`, in seconds.
        self.directory.mkdir(parents=True, exist_ok=True)

    def __enter__(self) -> "Cluster":
        return self

    def __exit__(self, *_: object) -> None:
        self.down()
        assert_no_panic(*self.directory.glob("logs/*.log"))

    # Starting with `geminga cluster`.

    def run(self, verb: str, *arguments: str) -> tuple[bool, str]:
        """Runs `geminga cluster VERB`. Returns whether it succeeded, and its output."""
        command = [self.binary, "cluster", verb, "--dir", str(self.directory), *arguments]
        done = subprocess.run(command, capture_output=True, text=True, env=os.environ | self.settings)
        return done.returncode == 0, done.stdout + done.stderr

    def up(self, *flags: str) -> float:
        """Starts the nodes that do not run, and returns how many seconds that took."""
        begun, ports = time.monotonic(), [f"--{name}-port=0" for name in self.broker_ports]
        succeeded, output = self.run("up", f"--bookies={self.bookies}", "--etcd", self.etcd, *ports, *self.config_flags, *flags)
        ready = re.search(r"^ready: (pulsar\S+) (http\S+) .*dir .+$", output, re.MULTILINE)
        if not succeeded or not ready:
            raise RuntimeError(f"cluster up: {output}\n{self.run('logs', '--lines', '15')[1]}")
        self.ready_line, self.url, self.http = ready.group(0, 1, 2)
        self.starts.append(time.monotonic() - begun)
        return self.starts[-1]

    def process(self, name: str) -> tuple[int | None, int]:
        """Returns the process id and the port of a node that `up` started. There is no id while it is down."""
        for words in map(str.split, self.run("status")[1].splitlines()):
            if words and words[0] == name:
                return (int(words[3]) if words[3].isdigit() else None), int(words[4].rsplit(":", 1)[1])
        raise RuntimeError(f"no process {name}")

    # Starting child processes.

    def start(self, brokers: int, etcd_members: int = 1) -> None:
        self.start_etcd(etcd_members)
        for number in range(self.bookies):
            self.start_bookie(f"bookie-{number}")
        for number in range(brokers):
            self.start_broker(f"broker-{number}")

    def spawn(self, name: str, *command: str, environment: Mapping[str, str] | None = None, piped: bool = False) -> None:
        self.log_file(name).parent.mkdir(exist_ok=True)
        with self.log_file(name).open("a") as log:
            variables, output = {**os.environ, **(environment or {})}, subprocess.PIPE if piped else log.fileno()
            self.running[name] = subprocess.Popen(
                command, cwd=self.directory, env=variables, stdout=output, stderr=log, text=True
            )

    def start_etcd(self, members: int = 1) -> None:
        peers = {name: f"http://{self.address(name, 'peer')}" for name in (f"etcd-{number}" for number in range(members))}
        initial = ",".join(f"{name}={url}" for name, url in peers.items())
        for name, peer in peers.items():
            url = self.http_url(name)
            flags = f"--name {name} --data-dir {name} --listen-client-urls {url} --advertise-client-urls {url}"
            flags += f" --listen-peer-urls {peer} --initial-advertise-peer-urls {peer} --initial-cluster {initial}"
            self.spawn(name, self.etcd, *flags.split())
        self.etcd_url = ",".join(map(self.http_url, peers))

        def answers(name: str) -> bool:
            self.assert_running(name)
            return request(self.http_url(name), "POST", "/v3/kv/range", '{"key": "AA=="}')[0] == 200

        wait_until(lambda: all(map(answers, peers)), "etcd answers", ignoring=(ConnectionError,))

    def start_node(self, name: str, role: str, *flags: str) -> str:
        """Starts `binary` with the current `settings`, and returns its ready line."""
        shared = ["--cluster", self.name, "--metadata", f"etcd:{self.etcd_url}", *self.config_flags]
        self.spawn(name, self.binary, role, *flags, *shared, environment=self.settings, piped=True)
        return read_ready_line(self.running[name], self.log_file(name), TIMEOUT_S)

    def start_bookie(self, name: str) -> None:
        self.start_node(name, "bookie", "--id", name, "--data-dir", name, f"--port={self.ports[name, 'bookie']}")

    def start_broker(self, name: str, *flags: str) -> Broker:
        """`ready_line`, `url` and `http` become those of this broker."""
        ports = [f"--{kind}-port={self.ports[name, kind]}" for kind in self.broker_ports]
        self.ready_line = self.start_node(name, "broker", *ports, *flags)
        self.url, self.http = self.ready_line.split()[1:3]
        return Broker(name, self.url, self.http)

    def unused_port(self) -> int:
        while (port := free_port()) in self.ports.values():
            pass
        return port

    def host(self, name: str) -> str:
        return "127.0.0.1"

    def address(self, name: str, protocol: str) -> str:
        return f"{self.host(name)}:{self.ports[name, protocol]}"

    def http_url(self, name: str) -> str:
        return f"http://{self.address(name, 'http')}"

    def service_url(self, name: str) -> str:
        return f"pulsar://{self.address(name, 'pulsar')}"

    def names(self, role: str) -> list[str]:
        """Returns the child processes of a role: `etcd`, `bookie` or `broker`."""
        return sorted(name for name in list(self.running) if name.startswith(role))

    @property
    def addresses(self) -> list[str]:
        """The address of the first of `broker_ports` on both `BROKERS`."""
        return [self.address(name, self.broker_ports[0]) for name in BROKERS]

    @property
    def bootstrap(self) -> str:
        return ",".join(self.address(name, "kafka") for name in BROKERS)

    def assert_running(self, name: str) -> None:
        status = self.running[name].poll()
        assert status is None, f"{name} exited with {status}: {self.log(name)[-2000:]}"

    def terminate(self, name: str) -> None:
        """Sends SIGTERM to a child process, which must exit with status 0."""
        self.running[name].terminate()
        status = self.running[name].wait(TIMEOUT_S)
        del self.running[name]
        assert status == 0, f"{name} exited with {status} after SIGTERM"

    # Stopping and inspecting any node.

    def pid(self, name: str) -> int:
        pid = self.running[name].pid if name in self.running else self.process(name)[0]
        if pid is None:
            raise RuntimeError(f"{name} does not run")
        return pid

    def signal(self, name: str, number: int) -> None:
        if name in self.running:
            self.running[name].send_signal(number)
        else:
            os.kill(self.pid(name), number)

    def await_end(self, name: str, limit: float = 20) -> bool:
        """Returns whether the process has ended within the limit."""
        with suppress(WaitTimeout, subprocess.TimeoutExpired):
            if name not in self.running:
                return wait_until(lambda: self.process(name)[0] is None, f"{name} ends", limit)
            self.running[name].wait(limit)
            del self.running[name]
            return True
        return False

    def kill(self, *names: str) -> None:
        for name in names:
            self.signal(name, SIGKILL)
        for name in names:
            assert self.await_end(name, TIMEOUT_S), f"{name} still runs after SIGKILL"

    @contextmanager
    def suspended(self, *names: str) -> Iterator[None]:
        with ExitStack() as stack:
            for pid in [self.pid(name) for name in names]:
                os.kill(pid, SIGSTOP)
                stack.callback(os.kill, pid, SIGCONT)
            yield

    def down(self) -> float:
        """Ends all nodes, and returns how many seconds that took."""
        begun = time.monotonic()
        self.kill(*self.running)
        if (self.directory / "cluster.json").exists():
            succeeded, output = self.run("down")
            if not succeeded:
                raise RuntimeError(f"cluster down: {output}")
        return time.monotonic() - begun

    def log_file(self, name: str) -> Path:
        return self.directory / "logs" / f"{name}.log"

    def log(self, name: str) -> str:
        return self.log_file(name).read_text(errors="replace")

    def data(self, bookie: str) -> Path:
        return self.directory / bookie / "bookie"

    def inspect(self, bookie: str) -> str:
        """Returns the output of `geminga bookie inspect` for a bookie that is down. Its last line counts the findings."""
        done = subprocess.run([self.binary, "bookie", "inspect", self.data(bookie)], capture_output=True, text=True)
        return done.stdout + done.stderr

    # Administration.

    def geminga(self, *arguments: str) -> str:
        """Runs a command, which must succeed, and returns its output."""
        done = subprocess.run([self.binary, *arguments], capture_output=True, text=True, timeout=3 * TIMEOUT_S)
        assert done.returncode == 0, f"geminga {' '.join(arguments)}: {done.stdout}{done.stderr}"
        return done.stdout

    def rest(self, broker: str, method: str, path: str, body: object = None, timeout: float = TIMEOUT_S) -> Any:
        return call(self.http_url(broker), method, path, body, timeout)

    def get(self, path: str) -> Any:
        return call(self.http, "GET", path)

    def send(self, method: str, path: str, body: bytes = b"null") -> None:
        call(self.http, method, path, json.loads(body))

    def owner(self, topic: str, asked: str, timeout: float = TIMEOUT_S) -> str:
        """Returns the name of the broker that a lookup of a topic of the default namespace leads to."""
        url = self.rest(asked, "GET", f"/lookup/v2/topic/persistent/{NAMESPACE}/{topic}", timeout=timeout)["brokerUrl"]
        return next(name for (name, _), port in self.ports.items() if url.endswith(f":{port}"))

    def bundle(self, topic: str, asked: str) -> str:
        """Returns the range of the bundle of a topic of the default namespace."""
        status, text = request(self.http_url(asked), "GET", f"/lookup/v2/topic/persistent/{NAMESPACE}/{topic}/bundle")
        assert status == 200, f"bundle of {topic}: {status} {text}"
        return text.strip('"')

    def owned_bundles(self, broker: str) -> list[str]:
        """Returns the ranges of the default namespace that a broker reports as its own. Unlike a lookup, it assigns none."""
        owned = self.rest(broker, "GET", f"/admin/v2/brokers/{self.name}/{self.address(broker, 'http')}/ownedNamespaces")
        return sorted(name.rsplit("/", 1)[1] for name in owned if name.startswith(f"{NAMESPACE}/"))

    def move(self, bundle: str, source: str, destination: str) -> None:
        query = f"destinationBroker={self.address(destination, 'http')}"
        self.rest(source, "PUT", f"/admin/v2/namespaces/{NAMESPACE}/{bundle}/unload?{query}")

    def split(self, bundle: str, asked: str) -> None:
        """Splits a bundle, and waits until the namespace has a new boundary inside it."""
        path = f"/admin/v2/namespaces/{NAMESPACE}"
        low, high = (int(boundary, 16) for boundary in bundle.split("_"))
        self.rest(asked, "PUT", f"{path}/{bundle}/split")
        wait_until(
            lambda: any(low < int(item, 16) < high for item in self.rest(asked, "GET", f"{path}/bundles")["boundaries"]),
            f"there is a boundary inside {bundle}",
        )

    def place(self, partition: str, broker: str) -> None:
        """Moves the bundle of a partition to a broker."""
        if (owner := self.owner(partition, broker)) != broker:
            self.move(self.bundle(partition, broker), owner, broker)

    def spread_bundles(self) -> None:
        """Gives each broker half of the default namespace's bundles."""
        count = self.rest(BROKERS[0], "GET", f"/admin/v2/namespaces/{NAMESPACE}/bundles")["numBundles"]
        topics: dict[str, str] = {}
        while len(topics) < count:
            topic = unique("probe")
            topics[self.bundle(topic, BROKERS[0])] = topic
        for number, topic in enumerate(topics.values()):
            self.place(topic, BROKERS[number % 2])

    def swap_bundles(self) -> None:
        owned = {broker: self.owned_bundles(broker) for broker in BROKERS}
        for source, destination in (BROKERS, BROKERS[::-1]):
            for bundle in owned[source]:
                self.move(bundle, source, destination)

    def split_bundles(self) -> None:
        for bundle in {bundle for broker in BROKERS for bundle in self.owned_bundles(broker)}:
            self.split(bundle, BROKERS[0])

    def freeze(self, broker: str, other: str) -> None:
        """Suspends a broker until its lease has expired and the other has taken one of its bundles."""
        bundles = set(self.owned_bundles(broker))
        with self.suspended(broker):
            wait_until(lambda: bundles.intersection(self.owned_bundles(other)), "the other broker takes over")

    def metric(self, name: str) -> list[float]:
        return [value for broker in BROKERS for value in metric(self.http_url(broker), name)]
