"""Measures how long topics are unavailable when a broker is frozen or cut off, and how long default clients need.

It needs root. A missed target does not fail the script. docs/internals/benchmarks.md has the method.
"""

import argparse
import json
import os
import sys

from e2e.partitions.clients import PROTOCOLS
from harness import tools

TARGETS_S = {"bookies": 10, "brokers": 10, "frozen": 5}
ROWS = {
    "The broker has left": ["left"],
    "All four protocols serve a new client": [f"new-{protocol}" for protocol in PROTOCOLS],
    **{f"{protocol} client of that broker": [f"direct-{protocol}"] for protocol in PROTOCOLS},
    **{f"{protocol} client of another broker": [f"indirect-{protocol}"] for protocol in PROTOCOLS},
}


def measure(binary: str, fault: str) -> dict[str, float]:
    output = tools.output(sys.executable, "-m", "e2e.partitions.scenario", binary, fault, "--await-all")
    return dict(json.loads(output.splitlines()[-1]))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=os.path.abspath)
    parser.add_argument("--rounds", type=int, default=3)
    args = parser.parse_args()
    for fault, target in TARGETS_S.items():
        rounds = [measure(args.binary, fault) for _ in range(args.rounds)]
        print(f"{fault} (target for a new client: at most {target} s)")
        for title, keys in ROWS.items():
            times = [max(result[key] for key in keys) for result in rounds]
            print(f"  {title}: {min(times)} to {max(times)} s", flush=True)


if __name__ == "__main__":
    main()
