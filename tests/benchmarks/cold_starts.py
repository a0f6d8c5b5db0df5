"""The workloads of `cliffs` that begin with a restart, so that nothing is cached."""

import subprocess
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from statistics import median

import pika

from e2e.tiering.s3 import KEYS, S3, tiering
from harness import cargo, tools
from harness.ports import host_and_port

from . import geminga, load, tiered
from .comparison import row
from .figures import number
from .offload_readback import Shaper
from .plan import SMOKE, Plan

PRIORITIES, PRIORITY_RATIO_MAX = 10, 2
# The sizes of the backlog, each with its number of rounds.
BACKLOGS = {500_000: 3, 5_000_000: 1}
QUEUES, OVERVIEW_SECONDS_MAX = 5000, 0.5
GETS, GET_BYTES, OFFLOAD_RATIO_MIN = 8, 16 << 20, 0.7
# A quarter of the speed of S3, so that the store is the limit even on two cores.
DISTANT = {"first_byte_ms": 120, "mb_s": 20}


def drain_microseconds(binary: Path, plan: Plan, root: Path, messages: int, priorities: int) -> float:
    """The server's CPU time per message of 1 KiB."""
    flags: dict[str, str | float] = {"topic": "backlog", "messages": messages, "priorities": priorities}
    with tempfile.TemporaryDirectory(dir=root) as directory:
        with geminga.standalone(binary, Path(directory), protocol="amqp") as service:
            load.run(service, plan, mode="fill", seconds=load.TIMEOUT_SECONDS, **flags)
        with geminga.standalone(binary, Path(directory), protocol="amqp") as service:
            return 1e6 / load.run(service, plan, mode="drain", seconds=load.TIMEOUT_SECONDS, **flags)["per_cpu_second"]


def priorities(binary: Path, plan: Plan, root: Path, messages: int, rounds: int) -> str:
    samples = [[drain_microseconds(binary, plan, root, messages, count) for count in (PRIORITIES, 1)] for _ in range(rounds)]
    with_priorities, plain = map(list, zip(*samples, strict=True))
    is_met = median(with_priorities) <= PRIORITY_RATIO_MAX * median(plain)
    title = f"Priorities of an AMQP queue with {number(messages)} messages"
    return row(title, f"{PRIORITIES} and 1", with_priorities, plain, f"≤ {PRIORITY_RATIO_MAX}", is_met)


def priority_rows(binary: Path, plan: Plan, root: Path) -> list[str]:
    backlogs = {1000: 1} if plan is SMOKE else BACKLOGS
    return [priorities(binary, plan, root, messages, rounds) for messages, rounds in backlogs.items()]


def overview(binary: Path, plan: Plan, root: Path) -> str:
    queues, connections = 32 if plan is SMOKE else QUEUES, 16
    directory = Path(tempfile.mkdtemp(dir=root))

    def fill(address: str, first: int) -> None:
        with pika.BlockingConnection(pika.ConnectionParameters(*host_and_port(address), heartbeat=0)) as connection:
            channel = connection.channel()
            channel.confirm_delivery()
            for queue in range(first, queues, connections):
                channel.queue_declare(f"queue-{queue}", durable=True)
                channel.basic_publish("", f"queue-{queue}", bytes(100))

    with geminga.standalone(binary, directory, protocol="amqp") as service, ThreadPoolExecutor(connections) as pool:
        list(pool.map(fill, [service.address] * connections, range(connections)))
    samples = []
    for _ in range(plan.rounds):
        with geminga.standalone(binary, directory, protocol="amqp") as service:
            begun = time.monotonic()
            counted = service.get("/api/overview")["queue_totals"]["messages"]
            samples.append(time.monotonic() - begun)
        if counted != queues:
            raise RuntimeError(f"the overview has {counted} messages instead of {queues}")
    result = f"{median(samples):.2f} s ({min(samples):.2f} to {max(samples):.2f})"
    verdict = "" if median(samples) <= OVERVIEW_SECONDS_MAX else ", missed"
    return f"| The first `/api/overview` with {number(queues)} unloaded queues | {result} | ≤ {OVERVIEW_SECONDS_MAX} s{verdict} |"


def parallel_gets(store: S3, port: int) -> float:
    """Reads all objects in ranges, and returns the MB per second."""
    sizes: dict[str, int] = {name: (store.root / "objects" / name).stat().st_size for name in store.ledger_objects()}

    def get(part: tuple[str, int]) -> None:
        name, start = part
        login = ["--aws-sigv4", "aws:amz:us-east-1:s3", "--user", ":".join(KEYS.values())]
        login += ["--header", "x-amz-content-sha256: UNSIGNED-PAYLOAD"]
        wanted = ["--range", f"{start}-{start + GET_BYTES - 1}", f"http://127.0.0.1:{port}/{name}"]
        subprocess.run(["curl", "--silent", "--fail", "--output", "/dev/null", *login, *wanted], check=True)

    parts = [(name, start) for name, size in sizes.items() for start in range(0, size, GET_BYTES)]
    begun = time.monotonic()
    with ThreadPoolExecutor(GETS) as pool:
        list(pool.map(get, parts))
    return sum(sizes.values()) / 1e6 / (time.monotonic() - begun)


def read_beside_gets(binary: Path, plan: Plan, config: Path, store: S3, port: int, consumer: tiered.Consumer) -> str:
    """The cells of the result and the target, for the store at `port`."""
    config.write_text(tiering(port))
    consumed, fetched = [], []
    # The first round warms the store up.
    for _ in range(plan.rounds + 1):
        fetched.append(parallel_gets(store, port))
        with geminga.standalone(binary, config.parent, config) as service:
            consumed.append(tiered.read_back(service, plan, consumer)["mb_per_second"])
    ours, theirs = median(consumed[1:]), median(fetched[1:])
    verdict = "" if ours >= OFFLOAD_RATIO_MIN * theirs else ", missed"
    return f"{number(ours)} and {number(theirs)} MB/s: {ours / theirs:.2f} | ≥ {OFFLOAD_RATIO_MIN}{verdict}"


def offloaded_history(binary: Path, plan: Plan, root: Path) -> str:
    tools.install_s3_server()
    with tiered.offloaded_topic(binary, Path(tempfile.mkdtemp(dir=root)), plan) as (config, store):
        local = read_beside_gets(binary, plan, config, store, store.port, tiered.go_client)
        bare = read_beside_gets(binary, plan, config, store, store.port, tiered.bare_client)
        shaper = Shaper(cargo.example("s3_shaper"), store.port)
        try:
            shaper.set(**DISTANT)
            distant = read_beside_gets(binary, plan, config, store, shaper.port, tiered.go_client)
        finally:
            shaper.process.kill()
            shaper.process.wait()
    return (
        f"| A consumer of offloaded history, and parallel GETs of its objects | {local} |\n"
        f"| The same, with a bare consumer that keeps no message | {bare} |\n"
        f"| The first, if the store's latency and bandwidth are the limit | {distant} |"
    )
