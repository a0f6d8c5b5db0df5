"""Writes the interface lists of the newest release: tests/py upgrade.record_interface BINARY SOURCE_TREE"""

import os
import sys
from pathlib import Path

from harness.processes import scratch

from . import command_line, observe
from .releases import RELEASES


def save(release, seen):
    for name, lines in seen.items():
        ordered = sorted(lines) if isinstance(lines, set) else list(lines)
        (release.directory / f"{name}.txt").write_text("".join(f"{line}\n" for line in ordered))
        print(f"{name}.txt: {len(ordered)} lines")


def main(binary, source):
    binary, release = os.path.abspath(binary), RELEASES[-1]
    save(release, {"commands": command_line.listed(binary), "arguments": command_line.arguments(binary)})
    save(release, {"defaults": command_line.defaults(binary), "errors": observe.error_codes(Path(source))})
    standalone = (observe.standalone, observe.protocols, observe.standalone_with_tls)
    for run in (*standalone, observe.cluster, observe.bookie, observe.cluster_with_tls):
        with scratch() as directory:
            save(release, run(binary, release, directory))


if __name__ == "__main__":
    main(*sys.argv[1:]) if len(sys.argv) == 3 else sys.exit(__doc__)
