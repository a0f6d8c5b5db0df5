"""Real input under kill -9: the machine's own Debian package index goes through a partitioned topic and four subscriptions,
while the server is killed at random moments. Nothing acknowledged may be lost, changed, or come again after its ack was
receipted; the order per key must hold on first deliveries.

    tests/py e2e.durability.scenario --server target/release/geminga --consumer SCENARIO-GO [--config FILE] [--records N] [--kills N] [--seed N]
                [--secure-cluster ETCD] [--deduplicate]

The official Python client publishes: keyed by Section, key-based batches, zstd, each record numbered within its key. The
official Go client consumes with ack receipts and batch-index acks (the Python one has no switch for receipts).

Words. Acked: the send callback said Ok. Receipted: the Ack call, which waits for the broker's response, returned no error.
Redelivered although receipted: a message came in an epoch (time between two kills) after the one of its receipt, and either
through a consumer made since, or at least 3 s after the receipt, which no queue inside the client outlives. What comes
again within the epoch of its receipt by the same consumers is not judged: it may have been under way. Messages are told
apart by their ids, since a producer's retry may store a record twice. A last check opens all
subscriptions afresh after one more kill: nothing that was receipted may come.

With --deduplicate the namespace has deduplication on, the producer has a name and sets sequence ids, and no record may be
stored twice. A kill rarely falls between a write and its receipt, so after each kill the producer also sends recent records
again, like an application that resumes from a checkpoint.
"""

import argparse
import atexit
import collections
import glob
import hashlib
import os
import random
import select
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time
import urllib.request

import pulsar

from .credentials import Credentials
from harness.cluster import Cluster
from harness.presets import SMALL
from harness.server import Server

ORDERED = ("exclusive", "failover", "key_shared")
SUBSCRIPTIONS = ("exclusive", "failover", "shared", "key_shared")
QUEUE_AGE_MS = 3000
# Longer than anything takes that the consumer is told.
ANSWER_S = 180
# The ledger id in the receipt of a send that the broker has recognised as a repeat.
DROPPED = -1
REPEATS = 200
TRIES = "GEMINGA_SCENARIO_TRIES"


def package_records(limit):
    """(key, number within key, bytes) of each record of the package index, in its order."""
    if not glob.glob("/var/lib/apt/lists/*Packages*"):
        sys.exit("scenario: no package index; run `apt-get update`")
    dump = subprocess.run(["apt-cache", "dumpavail"], check=True, capture_output=True).stdout
    counts, records = collections.Counter(), []
    for block in dump.split(b"\n\n"):
        if not block.strip():
            continue
        section = next((line[9:].decode() for line in block.split(b"\n") if line.startswith(b"Section: ")), "none")
        records.append((section, counts[section], block))
        counts[section] += 1
        if limit and len(records) >= limit:
            break
    return records, counts


class Publisher(threading.Thread):
    """Sends every record; a send stays open across crashes until its receipt comes."""

    def __init__(self, url, topic, records, portions, credentials=None, deduplicate=False):
        super().__init__(daemon=True)
        self.records, self.portion = records, -(-len(records) // portions)
        self.deduplicate, self.dropped, self.batch_starts = deduplicate, 0, set()
        self.released = threading.Semaphore(0)
        self.acked, self.failed = {}, []
        quiet = pulsar.FileLogger(pulsar.LoggerLevel.Error, "/dev/null")
        self.client = pulsar.Client(
            url,
            logger=quiet,
            operation_timeout_seconds=30,
            connection_timeout_ms=2000,
            **(credentials.python_options() if credentials else {}),
        )
        self.producer = self.client.create_producer(
            topic,
            batching_enabled=True,
            batching_type=pulsar.BatchingType.KeyBased,
            batching_max_messages=100,
            batching_max_publish_delay_ms=5,
            compression_type=pulsar.CompressionType.ZSTD,
            send_timeout_millis=0,
            block_if_queue_full=True,
            max_pending_messages=2000,
            producer_name="packages" if deduplicate else None,
        )

    def run(self):
        for index in range(len(self.records)):
            if index % self.portion == 0:
                self.released.acquire()
                if self.deduplicate:
                    self.repeat()
            self.send(index)
        self.producer.flush()

    def send(self, index):
        def done(result, ident):
            if result != pulsar.Result.Ok:
                self.failed.append((index, str(result)))
                return
            self.acked.setdefault(index, (ident.ledger_id(), ident.entry_id()))
            self.dropped += ident.ledger_id() == DROPPED
            if ident.batch_index() <= 0:
                self.batch_starts.add(index)

        key, number, block = self.records[index]
        self.producer.send_async(
            block, done, partition_key=key, properties={"n": str(number)}, sequence_id=index + 1 if self.deduplicate else None
        )

    def repeat(self):
        """Sends the first records of the last batches again: this client tells the broker only a batch's first sequence id.
        The flushes keep new records out of their batches."""
        self.producer.flush()
        for index in sorted(self.batch_starts)[-REPEATS:]:
            self.send(index)
        self.producer.flush()

    def wait_for_receipts(self, count):
        deadline = time.monotonic() + 30
        while len(self.acked) < count and time.monotonic() < deadline:
            time.sleep(0.001)

    def settled(self):
        return len(self.acked) + len(self.failed) == len(self.records)


class ClientStuck(RuntimeError):
    """The official client hangs by its own doing."""


class Consumer:
    """The Go process."""

    def __init__(self, binary, url, topic, log, credentials=None):
        self.command = [binary, "-url", url, "-topic", topic, "-log", log, *(credentials.go_flags() if credentials else [])]
        self.log = log
        self.errors = log + ".errors"
        with open(self.errors, "w") as errors:
            self.process = subprocess.Popen(self.command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=errors, text=True)
        self.expect("ready")

    def stuck(self):
        """What the consumer hangs in. The Go client 0.19 locks itself up now and then when it closes while it redelivers: its loop waits
        for the tracker of negative acks, which waits for the loop. No server can help that."""
        self.process.send_signal(signal.SIGQUIT)
        self.process.wait(20)
        with open(self.errors) as errors:
            stacks = errors.read().split("\n\n")
        waits = [stack for stack in stacks if "[chan send" in stack]
        both = ("(*negativeAcksTracker).Close", "(*partitionConsumer).Redeliver")
        if all(any(word in stack for stack in waits) for word in both):
            return ClientStuck("the Go client has locked itself up while closing")
        return RuntimeError(f"scenario consumer: no answer in {ANSWER_S} s; where it hangs: {self.errors}")

    def expect(self, word):
        # One line for each question: nothing of the next lies in the reader's buffer.
        logged = os.path.getsize(self.log) if os.path.exists(self.log) else 0
        while not select.select([self.process.stdout], [], [], ANSWER_S)[0]:
            # A consumer closes only after its waiting acknowledgements, which can take minutes on a busy machine.
            if os.path.getsize(self.log) == logged:
                raise self.stuck()
            logged = os.path.getsize(self.log)
        line = self.process.stdout.readline().strip()
        if not line.startswith(word):
            with open(self.errors) as errors:
                raise RuntimeError(f"scenario consumer: expected {word}, got {line!r} {errors.read()[:500]}")
        return line

    def tell(self, text, answer):
        self.process.stdin.write(text + "\n")
        self.process.stdin.flush()
        return self.expect(answer)

    def status(self):
        """Per subscription `receipted/seen`, in different records."""
        words = self.tell("status", "status").split()[1:]
        return dict(word.split("=") for word in words)

    def stop(self):
        self.tell("stop", "stopped")
        self.process.wait(20)


def make_partitions(http, topic, count, credentials=None):
    call_admin(http, "PUT", f"persistent/public/default/{topic}/partitions", str(count), credentials)


def call_admin(http, method, path, body, credentials):
    request = urllib.request.Request(
        f"{http}/admin/v2/{path}", data=body.encode(), method=method, headers={"Content-Type": "application/json"}
    )
    if credentials:
        credentials.send(request)
    else:
        urllib.request.urlopen(request, timeout=10).close()


def ledgers_seen(acked):
    return len({ledger for ledger, _ in acked.values()} - {DROPPED})


def stored_duplicates(events):
    """Counts the extra copies of records in the topic: deliveries of one record under different message ids."""
    with open(events) as lines:
        copies = {tuple(cells[5:7] + cells[8:]) for line in lines if (cells := line.split("\t"))[0] == "R"}
    return len(copies) - len({copy[:2] for copy in copies})


def kill_at_random(server, kill, start, consumer, publisher, kills, dice, epochs, say):
    """Releases one portion of the records at full speed, kills the server somewhere in the middle of it, restarts it, lets it
    run for a moment, and so on; every second time the consumers are made anew."""
    for n in range(kills):
        publisher.released.release()
        if publisher.deduplicate and n % 2:
            # Makes sure that sends are in flight.
            publisher.wait_for_receipts((n + dice.uniform(0.05, 0.6)) * publisher.portion)
        else:
            time.sleep(dice.uniform(0.02, 0.8))
        kill()
        consumer.tell(f"epoch {n + 1}", "epoch")
        epochs.append(False)
        time.sleep(dice.uniform(0, 0.3))
        start()
        if n % 2:
            consumer.tell("recreate", "recreated")
            epochs[-1] = True
        time.sleep(dice.uniform(0, 2))
        say(f"kill {n + 1}: back after {server.starts[-1]:.2f} s, {len(publisher.acked)} acked, {consumer.status()}")


def wait_until_done(publisher, consumer, total, limit, say):
    """Waits until all is published, every subscription has seen every record, and nothing moves any more. A record may stay
    without receipt: when the kill came between the durable ack and its response, it rightly does not come again."""
    last, since = None, time.monotonic()
    while True:
        status = consumer.status()
        now = (len(publisher.acked), *status.values())
        if now != last:
            last, since = now, time.monotonic()
        quiet = time.monotonic() - since
        seen = all(int(counts.split("/")[1]) >= total for counts in status.values())
        if publisher.settled() and seen and quiet > 3:
            return True
        if quiet > limit:
            say(f"no progress for {limit} s: {len(publisher.acked)} of {total} acked, receipted/seen {status}")
            return False
        time.sleep(0.2)


class Verdict:
    """Reads the event log and counts violations per subscription."""

    def __init__(self, records, acked, recreated, pauses=()):
        self.sums = {(key, number): hashlib.sha256(block).digest()[:8].hex() for key, number, block in records}
        self.must = {(records[index][0], records[index][1]) for index in acked}
        self.recreated, self.pauses = recreated, pauses
        self.rows = {name: collections.Counter() for name in SUBSCRIPTIONS}
        self.examples = []

    def note(self, sub, what, text):
        self.rows[sub][what] += 1
        if len(self.examples) < 20:
            self.examples.append(f"{sub}: {what}: {text}")

    def read(self, path):
        seen = {name: set() for name in SUBSCRIPTIONS}
        highest = {name: {} for name in SUBSCRIPTIONS}
        receipts = {name: {} for name in SUBSCRIPTIONS}
        for line in open(path):
            cells = line.rstrip("\n").split("\t")
            sub = cells[1]
            if cells[0] == "A":
                receipts[sub].setdefault(cells[6], (int(cells[2]), int(cells[3])))
                self.rows[sub]["receipts"] += 1
            elif cells[0] == "E":
                self.rows[sub]["acks without receipt"] += 1
            else:
                self.received(sub, cells, seen[sub], highest[sub], receipts[sub])
        for sub in SUBSCRIPTIONS:
            for missing in sorted(self.must - seen[sub])[:5]:
                self.note(sub, "example of lost", str(missing))
            self.rows[sub]["acked records lost"] = len(self.must - seen[sub])
            self.rows[sub]["records"] = len(seen[sub])

    def received(self, sub, cells, seen, highest, receipts):
        _, _, consumer, epoch, now, key, number, digest, ident = cells
        record, epoch, now = (key, int(number)), int(epoch), int(now)
        self.rows[sub]["deliveries"] += 1
        if self.sums.get(record) != digest:
            self.note(sub, "bytes differing", str(record))
        if ident in receipts:
            receipt_epoch, receipt_time = receipts[ident]
            anew = any(self.recreated[receipt_epoch:epoch])
            if epoch > receipt_epoch and (anew or self.age(receipt_time, now) >= QUEUE_AGE_MS):
                self.note(
                    sub,
                    "redelivered although receipted",
                    f"{record} {ident} to {consumer} in epoch {epoch}, receipted in {receipt_epoch}",
                )
        if record not in seen:
            seen.add(record)
            if sub in ORDERED and highest.get(key, -1) > record[1]:
                self.note(sub, "order per key broken", f"{record} after {highest[key]}")
            highest[key] = max(highest.get(key, -1), record[1])

    def age(self, since, now):
        """Time between two moments without the pauses: what a paused process holds in its sockets grows old there."""
        return now - since - sum(max(0, min(now, end) - max(since, begin)) for begin, end in self.pauses)

    BAD = ("acked records lost", "bytes differing", "redelivered although receipted", "order per key broken")

    def table(self):
        heads = ("records", "deliveries", "receipts", "acks without receipt") + self.BAD
        print("| subscription | " + " | ".join(heads) + " |")
        print("|---" * (len(heads) + 1) + "|")
        for sub in SUBSCRIPTIONS:
            cells = ["-" if head == self.BAD[3] and sub not in ORDERED else str(self.rows[sub][head]) for head in heads]
            print(f"| {sub} | " + " | ".join(cells) + " |")
        for example in self.examples:
            print("  " + example)

    def bad(self):
        return sum(self.rows[sub][what] for sub in SUBSCRIPTIONS for what in self.BAD)


def main():
    parser = argparse.ArgumentParser(description=__doc__.split("\n")[0])
    parser.add_argument("--server", help="the geminga binary")
    parser.add_argument("--consumer", required=True, help="the built tests/clients/go/scenario")
    parser.add_argument("--config", help="settings of the server")
    parser.add_argument("--secure-cluster", metavar="ETCD", help="use `cluster up --secure` with this etcd binary")
    parser.add_argument("--deduplicate", action="store_true", help="turn deduplication on, and allow no stored duplicates")
    parser.add_argument("--url", help="use a running server instead of --server; no kills then")
    parser.add_argument("--http")
    parser.add_argument("--records", type=int, default=0, help="0 for all")
    parser.add_argument("--kills", type=int, default=10)
    parser.add_argument("--seed", type=int, default=int(time.time()))
    parser.add_argument("--keep", action="store_true", help="keep data directory and event log")
    args = parser.parse_args()
    begun = time.monotonic()

    def say(text):
        print(f"{time.monotonic() - begun:6.1f} s {text}", file=sys.stderr, flush=True)

    records, counts = package_records(args.records)
    say(f"seed {args.seed}: {len(records)} records, {len(counts)} keys, {sum(len(b) for _, _, b in records) / 1e6:.1f} MB")
    work = tempfile.mkdtemp(prefix="geminga-scenario-")
    events, topic = os.path.join(work, "events.tsv"), f"packages-{args.seed}-{os.getpid()}"
    server = credentials = None
    if args.url:
        url, http, args.kills = args.url, args.http, 0
    elif args.secure_cluster:
        server = Cluster(args.server, os.path.join(work, "cluster"), args.secure_cluster, settings=SMALL, config=args.config)
        kill = lambda: server.kill("broker", f"bookie-{len(server.starts) % server.bookies}")
        start, stop = lambda: server.up("--secure"), server.down
        # Its processes are not our children, and would outlive a failed run.
        atexit.register(stop)
        start()
        credentials = Credentials(server.directory / "security/ca.crt", server.directory / "security/admin.token")
        url, http = server.url, server.http
        assert url.startswith("pulsar+ssl://") and http.startswith("https://"), server.ready_line
    else:
        server = Server(args.server, os.path.join(work, "data"), args.config).start()
        kill, start, stop = server.kill, server.start, server.stop
        url, http = server.url, server.http
    if args.deduplicate:
        call_admin(http, "POST", "namespaces/public/default/deduplication", "true", credentials)
    make_partitions(http, topic, 4, credentials)
    consumer = Consumer(args.consumer, url, f"persistent://public/default/{topic}", events, credentials)
    publisher = Publisher(url, topic, records, args.kills + 1, credentials, args.deduplicate)
    publisher.start()
    recreated = [False]
    if args.kills:
        try:
            kill_at_random(server, kill, start, consumer, publisher, args.kills, random.Random(args.seed), recreated, say)
        except ClientStuck as error:
            begin_anew(stop, work, error, say)
    publisher.released.release()
    done = wait_until_done(publisher, consumer, len(records), 60, say)
    say(f"{len(publisher.acked)} acked in {ledgers_seen(publisher.acked)} ledgers, {len(publisher.failed)} failed")
    if server:
        last_look_at(kill, start, consumer, recreated, say)
    consumer.stop()
    publisher.client.close()
    if server:
        say(f"stopped in {stop():.2f} s; slowest start {max(server.starts):.2f} s of {len(server.starts)}")
    verdict = Verdict(records, publisher.acked, recreated)
    verdict.read(events)
    verdict.table()
    bad = verdict.bad() + len(publisher.failed) + (not done)
    duplicates = stored_duplicates(events)
    bad += duplicates if args.deduplicate else 0
    print(
        f"figure: scenario: seed {args.seed}, {len(records)} records, {len(publisher.acked)} acked, {args.kills} kills, "
        f"{duplicates} stored duplicates, {publisher.dropped} repeats dropped: {bad} violations"
    )
    if args.keep or bad:
        print(f"kept: {work}", file=sys.stderr)
    else:
        shutil.rmtree(work)
    sys.exit(1 if bad else 0)


def begin_anew(stop, work, error, say):
    """The same run once more, twice at most."""
    stop()
    tries = int(os.environ.get(TRIES, "1"))
    if tries == 3:
        raise error
    say(f"{error}: begun anew")
    shutil.rmtree(work)
    os.environ[TRIES] = str(tries + 1)
    os.execv(sys.executable, [sys.executable, *sys.orig_argv[1:]])


def last_look_at(kill, start, consumer, recreated, say):
    """One more kill after everything was receipted, new consumers: nothing may come."""
    before = consumer.status()
    kill()
    recreated.append(True)
    consumer.tell(f"epoch {len(recreated) - 1}", "epoch")
    start()
    consumer.tell("recreate", "recreated")
    time.sleep(3)
    say(f"last look, receipted {before}")


if __name__ == "__main__":
    main()
