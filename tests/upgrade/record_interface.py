"""Writes the interface lists of a release: record_interface.py BINARY ETCD SOURCE_TREE DIRECTORY"""

import sys
from pathlib import Path

from observe import observe
from support import scratch


def main(binary, etcd, source, release):
    with scratch() as directory:
        seen = observe(binary, etcd, Path(source), Path(release), directory)
    for name, lines in seen.items():
        ordered = sorted(lines) if isinstance(lines, set) else lines
        (Path(release) / f"{name}.txt").write_text("".join(f"{line}\n" for line in ordered))
        print(f"{name}.txt: {len(lines)} lines")


if __name__ == "__main__":
    main(*sys.argv[1:]) if len(sys.argv) == 5 else sys.exit(__doc__)
