"""Measures what TLS with tokens costs, as messages per CPU-second of the server relative to a plain server.

A plain and a secure standalone server are loaded in turn by `geminga perf`. Use a `dist` build on an idle machine.
The script prints the figures and does not fail if a target is missed.
"""

import argparse
import json
import os
import statistics
import subprocess
from pathlib import Path

from harness.processes import scratch
from harness.server import PLAIN_PORTS, TLS_PORTS, Server

WORKLOADS = {
    "publish 1 KiB, batched": "--size 1024 --max-pending 10000 --messages 1000000",
    "publish 100 B, unbatched": "--size 100 --no-batch --messages 1000000",
    "publish 1 KiB, unbatched": "--size 1024 --no-batch --messages 500000",
}


def cpu_seconds(server: Server) -> float:
    fields = Path(f"/proc/{server.process.pid}/stat").read_text().rsplit(")", 1)[1].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def messages_per_cpu_second(server: Server, options: str) -> float:
    before = cpu_seconds(server)
    command = [server.binary, "perf", "produce", "--rate=0", "--json", "--url", server.url, *options.split()]
    report = json.loads(subprocess.run(command, check=True, capture_output=True).stdout)
    return int(report["messages"]) / (cpu_seconds(server) - before)


def measure(binary: str, secure: bool, options: str) -> float:
    """Starts a new server for each measurement, so that none pays for another's background work."""
    flags, ports = (["--secure"], TLS_PORTS) if secure else ([], PLAIN_PORTS)
    with scratch() as root, Server(binary, root / "data", flags=["--log=error", *flags], ports=ports) as server:
        files = root / "data/security"
        login = f"--tls-ca-file {files}/ca.crt --token-file {files}/admin.token" if secure else ""
        messages_per_cpu_second(server, f"--messages 100000 {login}")
        return messages_per_cpu_second(server, f"{options} {login}")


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
