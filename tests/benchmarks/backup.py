"""Measures backups and restores of a standalone server, beside the rate of the directory or S3 server that holds them."""

import argparse
import os
import shutil
import subprocess
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from urllib.request import Request, urlopen

from e2e.tiering.s3 import BUCKET, KEYS, S3
from harness import tools
from harness.processes import scratch
from harness.server import Server

from . import machine

# The same as in a backup.
FILE_BYTES, PARALLEL = 8 << 20, 8
FOREVER = {"retentionTimeInMinutes": -1, "retentionSizeInMB": -1}


def evict(directory: Path) -> None:
    """Removes files from the page cache, so that reads reach the disk."""
    os.sync()
    for path in filter(Path.is_file, directory.rglob("*")):
        with path.open("rb") as file:
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


@dataclass
class Place:
    directory: Path
    arguments: list[str]
    url: str = ""

    def write(self, name: str, body: bytes) -> None:
        if self.url:
            urlopen(Request(f"{self.url}/{name}", body, {"Content-Type": "application/octet-stream"}, method="PUT")).close()
            return
        with (self.directory / name).open("wb") as file:
            file.write(body)
            file.flush()
            os.fsync(file.fileno())

    def read(self, name: str) -> int:
        return len(urlopen(f"{self.url}/{name}").read() if self.url else (self.directory / name).read_bytes())

    def own_rates(self, megabytes: int) -> tuple[float, float]:
        """MB/s for writing and for reading files."""
        names, body = [f"own-{number}" for number in range(megabytes * 10**6 // FILE_BYTES)], os.urandom(FILE_BYTES)

        def rate(transfer: Callable[[str], object]) -> float:
            evict(self.directory)
            with ThreadPoolExecutor(PARALLEL) as threads:
                start = time.monotonic()
                count = len(list(threads.map(transfer, names)))
            return count * FILE_BYTES / 1e6 / (time.monotonic() - start)

        rates = rate(lambda name: self.write(name, body)), rate(self.read)
        for name in names:
            (self.directory / name).unlink()
        return rates


def publish(server: Server, megabytes: float) -> None:
    load = (f"--topics={PARALLEL}", f"--messages={int(megabytes * 1e6 / 1024)}", "--rate=0")
    tools.output(server.binary, "perf", "produce", f"--url={server.url}", *load)


def timed(server: Server, place: Place, *command: str) -> tuple[float, str]:
    """Runs a command against a fresh process of the server. Returns its seconds, and a description of what both used."""
    server.restart()
    evict(place.directory)
    evict(Path(server.data_dir))
    arguments = [server.binary, *command, *place.arguments, f"--http={server.http}"]
    start, cpu = time.monotonic(), machine.cpu_seconds(server.process.pid)
    with subprocess.Popen(arguments, stdout=subprocess.DEVNULL, env=os.environ | KEYS) as process:
        _, status, usage = os.wait4(process.pid, 0)
    assert status == 0, arguments
    seconds, peak = time.monotonic() - start, machine.proc_megabytes(f"{server.process.pid}/status", "VmHWM")
    return seconds, (
        f"command {usage.ru_maxrss / 1024:.0f} MB and {usage.ru_utime + usage.ru_stime:.1f} CPU-s, "
        f"server {peak:.0f} MB and {machine.cpu_seconds(server.process.pid) - cpu:.1f} CPU-s"
    )


def measure(binary: Path, root: Path, place: Place, megabytes: int) -> None:
    writes, reads = place.own_rates(megabytes)
    with Server(binary, root / "source") as server:
        server.rest("POST", "namespaces/public/default/retention", FOREVER)
        publish(server, megabytes)
        seconds, used = timed(server, place, "backup", "create")
        print(f"  backup {megabytes / seconds:.0f} MB/s, store {writes:.0f} MB/s; {used}", flush=True)
        publish(server, 10)
        print(f"  increment of 10 MB {timed(server, place, 'backup', 'create')[0]:.2f} s", flush=True)
    shutil.rmtree(root / "source")
    with Server(binary, root / "target") as server:
        seconds, used = timed(server, place, "restore")
        print(f"  restore {(megabytes + 10) / seconds:.0f} MB/s, store {reads:.0f} MB/s; {used}", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path)
    parser.add_argument("--megabytes", type=int, nargs="+", default=[400, 4000])
    args = parser.parse_args()
    for megabytes in args.megabytes:
        with scratch() as root:
            machine.require_space(root, 4 * megabytes / 1000)
            print(f"Directory, {megabytes} MB:")
            (root / "backups").mkdir()
            measure(args.binary, root, Place(root / "backups", [str(root / "backups")]), megabytes)
        with scratch() as root:
            print(f"S3, {megabytes} MB:")
            s3 = S3(root / "s3").start({"GEMINGA_TEST_S3_OPEN": "1"})
            try:
                endpoint = f"http://127.0.0.1:{s3.port}"
                arguments = [f"s3://{BUCKET}/backups", f"--endpoint={endpoint}"]
                measure(args.binary, root, Place(s3.root / "objects" / BUCKET, arguments, f"{endpoint}/{BUCKET}"), megabytes)
            finally:
                s3.stop()


if __name__ == "__main__":
    main()
