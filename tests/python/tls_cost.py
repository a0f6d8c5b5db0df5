"""Measures what TLS with tokens costs, as messages per CPU-second of the server relative to a plain server.

A plain and a secure standalone server are loaded in turn by `geminga perf`. Use a release build on an idle machine.
The script prints the figures and does not fail if a target is missed.
"""

import argparse
import contextlib
import json
import os
import statistics
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

WORKLOADS = {
    "publish 1 KiB, batched": "--size 1024 --max-pending 10000 --messages 1000000",
    "publish 100 B, unbatched": "--size 100 --no-batch --messages 1000000",
    "publish 1 KiB, unbatched": "--size 1024 --no-batch --messages 500000",
}


class Server:
    def __init__(self, binary: str, pid: int, client_options: list[str]) -> None:
        self.binary, self.pid, self.client_options = binary, pid, client_options

    def cpu_seconds(self) -> float:
        fields = Path(f"/proc/{self.pid}/stat").read_text().rsplit(")", 1)[1].split()
        return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")

    def messages_per_cpu_second(self, options: str) -> float:
        before = self.cpu_seconds()
        command = [self.binary, "perf", *options.split(), "--json", *self.client_options]
        report = json.loads(subprocess.run(command, check=True, capture_output=True).stdout)
        return report["messages"] / (self.cpu_seconds() - before)


@contextlib.contextmanager
def start(binary: str, secure: bool) -> Iterator[Server]:
    with tempfile.TemporaryDirectory(prefix="geminga-tls-cost.") as data:
        flags = "--secure --pulsar-tls-port 0 --https-port 0" if secure else "--pulsar-port 0 --http-port 0"
        command = [binary, "standalone", "--data-dir", data, "--log", "error", *flags.split()]
        with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True) as process:
            try:
                assert process.stdout
                options = ["--url", process.stdout.readline().split()[1]]
                if secure:
                    options += ["--tls-ca-file", f"{data}/security/ca.crt", "--token-file", f"{data}/security/admin.token"]
                yield Server(binary, process.pid, options)
            finally:
                process.kill()


def measure(binary: str, secure: bool, options: str) -> float:
    """Starts a new server for each measurement, so that none pays for another's background work."""
    with start(binary, secure) as server:
        server.messages_per_cpu_second("produce --rate 0 --messages 100000")
        return server.messages_per_cpu_second(f"produce --rate 0 {options}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=os.path.abspath)
    parser.add_argument("--rounds", type=int, default=5)
    args = parser.parse_args()
    for name, options in WORKLOADS.items():
        rounds = [[measure(args.binary, secure, options) for secure in (False, True)] for _ in range(args.rounds)]
        plain, secure = (statistics.median(column) for column in zip(*rounds, strict=True))
        cost = 1 - statistics.median(with_tls / without for without, with_tls in rounds)
        print(f"{name}: {plain:.0f} plain, {secure:.0f} with TLS; cost {cost:.0%} (target at most 25%)", flush=True)


if __name__ == "__main__":
    main()
