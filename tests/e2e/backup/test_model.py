"""Random actions of an operator. After each, a model says which messages must be readable, and which may be."""

import copy
import itertools
import random
import subprocess
from contextlib import closing, suppress
from dataclasses import dataclass, field
from urllib.error import HTTPError

import pytest

from e2e.tables.table import Table
from harness.waiting import wait_until

from .case import FOREVER, Case
from .deployments import ClusterDeployment, deployment

# The first has infinite retention and a table. The second keeps only the backlog of its subscription.
TOPICS = ["kept", "consumed"]
# The partitions of a topic that only refused actions touch. It is listed between the other two.
PARTITIONS = [f"divided-partition-{index}" for index in range(3)]
WEIGHTS = {
    "publish": 8,
    "acknowledge": 4,
    "offload": 3,
    "restart": 2,
    "back_up": 3,
    "snapshot": 2,
    "roll_back": 2,
    "restore": 2,
    "truncate": 1,
    "recreate": 1,
    "prune": 1,
    "damage": 1,
    "restart_bookie": 1,
    "query": 2,
    "drop_table": 1,
    "refuse": 4,
}
ENDING = ["roll_back", "publish", "query", "back_up", "refuse", "restore"]
# Release 0.3 gets a wrong result in the first three.
KNOWN = {
    "mixed_histories": "publish snapshot publish back_up roll_back publish publish back_up restore",
    "offloaded_since": "publish offload publish snapshot publish offload roll_back",
    "deleted_cursor_log": "publish acknowledge restart_bookie restart acknowledge roll_back",
    "table_ahead_of_its_topic": "publish snapshot publish query roll_back publish query",
    "every_refusal": "publish query back_up truncate_kept refuse_all",
    "table_dropped_since": "publish query snapshot drop_table publish roll_back publish query",
}


@dataclass
class Topic:
    """The log may have only `messages`, in this order. It must have `required`, and the subscription must get `unread`."""

    messages: list[int] = field(default_factory=list)
    required: set[int] = field(default_factory=set)
    unread: set[int] = field(default_factory=set)

    def check(self, found, what):
        assert found == [number for number in self.messages if number in set(found)], f"{what} has {found}: {self}"
        assert self.required <= set(found), f"{what} lacks {sorted(self.required - set(found))}"


class Operator:
    """Each method without an underscore is an action. It returns False if it is not possible now."""

    def __init__(self, case, rng):
        self.case, self.server, self.rng = case, case.server, rng
        self.numbers = itertools.count()
        self.topics = {}
        self.backups = {}  # The topics in each backup that is known to be whole.
        self.saved = None  # The latest snapshot, and the topics then. Later messages are added as optional.
        self.table = Table.of(self.server, f"{case.name}/kept")
        self.in_table = set()  # What a query has found in the current table.
        self.is_table_saved = False  # Whether the latest snapshot knows the current table.
        for name in TOPICS:
            self._create(name)
        case.rest("PUT", f"persistent/{case.name}/divided/partitions", len(PARTITIONS))
        case.rest("POST", f"persistent/{case.name}/divided/retention", FOREVER)

    def _create(self, name):
        self.case.client.subscribe(f"{self.case.name}/{name}", "s").close()
        if name == "kept":
            self.case.rest("POST", f"persistent/{self.case.name}/{name}/retention", FOREVER)
            self._create_table()
        self.topics[name] = Topic()

    def _create_table(self):
        self.table.enable()
        self.in_table, self.is_table_saved = set(), False

    def _query(self, table, required):
        """Returns the numbers in a table, once it has those that are required. None may be there twice."""
        found = []

        def has_all():
            found[:] = [int(row["value"]) for row in table.rows()] if table.status()["rows"] else []
            return required <= set(found) and not table.status()["lagMessages"]

        try:
            wait_until(has_all, "the table has caught up")
        except AssertionError:
            pytest.fail(f"the table lacks {sorted(required - set(found))}: {table.status()}")
        assert len(found) == len(set(found)), f"the table has duplicates: {sorted(found)}"
        return set(found)

    def _release(self, name, numbers, may_be_deleted):
        """A rollback undoes no deletion, and may keep an acknowledgement."""
        for topics in (self.topics, *(self.saved or ())[1:]):
            topics[name].unread -= set(numbers)
            if may_be_deleted:
                topics[name].required -= set(numbers)

    def _remove_all(self, name):
        self._release(name, [*self.topics[name].messages, *(self.saved[1][name].messages if self.saved else ())], True)
        self.topics[name] = Topic()

    def publish(self):
        for name in TOPICS:
            numbers = list(itertools.islice(self.numbers, self.rng.randint(11, 24)))
            self.case.publish(numbers, topic=name)
            topic = self.topics[name]
            topic.messages += numbers
            topic.required |= set(numbers)
            topic.unread |= set(numbers)
            if self.saved:
                self.saved[1][name].messages += numbers

    def acknowledge(self):
        for name in TOPICS:
            self._release(name, self.case.acknowledge(self.rng.randint(1, 30), name), name != "kept")

    def offload(self):
        for name in TOPICS:
            self.case.offload(name)

    def restart(self):
        self.server.restart()

    def truncate_kept(self):
        self.truncate("kept")

    def truncate(self, name=None):
        name = name or self.rng.choice(TOPICS)
        self.case.rest("DELETE", f"persistent/{self.case.name}/{name}/truncate")
        self._remove_all(name)

    def recreate(self):
        name = self.rng.choice(TOPICS)
        self.case.rest("DELETE", f"persistent/{self.case.name}/{name}?force=true")
        self._remove_all(name)
        self._create(name)

    def back_up(self):
        self.backups[self.case.back_up()["id"]] = copy.deepcopy(self.topics)

    def prune(self):
        self.backups = {self.case.back_up("--keep=1")["id"]: copy.deepcopy(self.topics)}

    def damage(self):
        if not (chunks := self.case.backups.chunks()):
            return False
        chunk = self.rng.choice(chunks)
        content = bytearray(chunk.read_bytes())
        content[self.rng.randrange(len(content))] ^= 1
        chunk.write_bytes(content)
        for backup in (listed["id"] for listed in self.case.backups.run("list")):
            if subprocess.run(self.case.backups.command("verify", f"--backup={backup}"), capture_output=True).returncode:
                self.backups.pop(backup, None)

    def restore(self):
        if not self.backups:
            return False
        backup = self.rng.choice([max(self.backups)] * 2 + list(self.backups))
        self.case.restore_copy("--overwrite", "--drop-tables", f"--backup={backup}")
        for name, topic in self.backups[backup].items():
            topic.check(self.case.numbers(self.case.copy, topic=name), f"the restored topic {name}")
        restored = set(self.case.numbers(self.case.copy, topic="kept"))
        assert self._query(Table.of(self.server, f"{self.case.copy}/kept"), restored) == restored

    def query(self):
        """A table keeps its rows when its topic is truncated or rolled back."""
        self.in_table = self._query(self.table, self.in_table | set(self.case.numbers(self.case.name, topic="kept")))

    def drop_table(self):
        self.table.call("POST", "table", {"enabled": False})
        self.table.call("DELETE", "icebergTable")
        self._create_table()

    def snapshot(self):
        self.saved = (self.server.snapshot(), copy.deepcopy(self.topics))
        self.is_table_saved = True

    def restart_bookie(self):
        """Takes a snapshot while the open ledgers have a second fragment."""
        if not isinstance(self.server, ClusterDeployment) or not self.server.bookies:
            return self.snapshot()
        self.server.kill("bookie-2")
        wait_until(lambda: not self.server.rest("GET", "bookies/status")[2]["running"], "the bookie is down")
        self.publish()
        self.acknowledge()
        self.snapshot()
        self.server.start_bookie("bookie-2")

    def roll_back(self):
        if not self.saved:
            return False
        if self.rng.random() < 0.7:
            self.server.settle()
        snapshot, self.topics = self.saved
        self.saved = None
        self.server.roll_back(snapshot)
        self.in_table = self.in_table if self.is_table_saved else set()
        for name, topic in self.topics.items():
            topic.check(found := self.case.numbers(self.case.name, topic=name), name)
            topic.messages = found
            self.case.client.subscribe(f"{self.case.name}/{name}", "s").close()
            with suppress(HTTPError):
                self.case.rest("DELETE", f"persistent/{self.case.name}/{name}/subscription/lost-cursors")
            backlog = self.case.backlog(name)
            assert topic.unread <= set(backlog), f"the subscription of {name} skips {sorted(topic.unread - set(backlog))}"

    def _refusals(self):
        """Commands that a consumer of the subscription `s` on one of `PARTITIONS` refuses, or that lack a consent."""
        name = self.case.name
        commands = [
            f"topics delete {name}/divided --yes",
            f"subscriptions delete {name}/divided s --yes",
            f"namespaces delete {name} --recursive --yes",
            f"tenants delete {self.case.tenant} --recursive --yes",
            f"subscriptions seek {name}/consumed s --to {2**62}:0 --yes",
            f"topics policies set {name}/divided backlog-quota 1B evict",
            f"topics policies set {name}/kept retention 1M --yes",
        ]
        return [[self.server.binary, "admin", *command.split(), f"--http={self.server.http}"] for command in commands]

    def _state(self):
        """Everything that a refused action could have changed."""
        name, rest = self.case.name, self.case.rest
        # The second topic may be trimmed at any time, so only its backlog counts.
        logs = {topic: self.case.numbers(name, topic=topic) for topic in ["kept", *PARTITIONS]}
        backlogs = [rest("GET", f"persistent/{name}/{topic}/subscription/s/messageCount") for topic in [*TOPICS, *PARTITIONS]]
        paths = [f"namespaces/{name}", f"namespaces/{name}/topics", f"persistent/{name}/kept/retention"]
        paths += [f"persistent/{name}/divided/{suffix}" for suffix in ("partitions", "backlogQuotaMap")]
        return logs, backlogs, [rest("GET", path) for path in paths], self.table.status()["location"]

    def refuse(self, commands=None):
        """A refused action changes nothing."""
        for partition in PARTITIONS:
            self.case.client.subscribe(f"{self.case.name}/{partition}", "s").close()
            self.case.publish(itertools.islice(self.numbers, 2), topic=partition)
        with closing(self.case.client.subscribe(f"{self.case.name}/{self.rng.choice(PARTITIONS)}", "s")):
            before = self._state()
            for command in commands or self.rng.sample(self._refusals(), 2):
                done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True)
                assert done.returncode == 1, f"{command}: {done.stdout}{done.stderr}"
                assert self._state() == before, command

    def refuse_all(self):
        """The table must have rows that its topic no longer keeps."""
        self.refuse([*self._refusals(), self.case.backups.command("restore", "--overwrite")])
        self.query()

    def check(self):
        for name, topic in self.topics.items():
            topic.check(self.case.numbers(self.case.name, topic=name), name)


def operate(server, place, rng, actions):
    with Case(server, place) as case:
        operator = Operator(case, rng)
        for action in actions:
            if getattr(operator, action)() is not False:
                print(action, flush=True)
                operator.check()


@pytest.fixture(scope="module", params=["standalone", "bookkeeper", "object"])
def server(request, binary, etcd, tables_program, tmp_path_factory):
    with deployment(request.param, binary, tmp_path_factory.mktemp(request.param)) as started:
        yield started


@pytest.mark.parametrize("server", ["bookkeeper"], indirect=True)
@pytest.mark.parametrize("name", KNOWN)
def test_known_sequences(server, tmp_path, name):
    operate(server, tmp_path / "backups", random.Random(1), KNOWN[name].split())


@pytest.mark.slow(1)
def test_random_sequences(server, tmp_path, seed, long):
    for run in range(4 if long else 1):
        rng = random.Random(seed + run)
        actions = rng.choices(list(WEIGHTS), list(WEIGHTS.values()), k=40 if long else 10)
        operate(server, tmp_path / f"backups-{run}", rng, ["publish", "snapshot", *actions, *ENDING])
