"""Checks that a binary keeps the interface of earlier releases: interface.py BINARY ETCD"""

import sys
from pathlib import Path

import command_line
from observe import observe, read_list
from support import HERE, releases, scratch


def missing(binary, release, seen):
    """Yields a description of each recorded line that no longer holds."""
    for name, lines in seen.items():
        for index, line in enumerate(read_list(release / f"{name}.txt")):
            if name.startswith("routes"):
                if line != lines[index]:
                    yield f"{name}.txt: {line}: the status is now {lines[index].split()[0]}"
            elif line not in lines and not (name == "commands" and command_line.accepted(binary, line)):
                yield f"{name}.txt: {line}"
    program = Path(binary).read_bytes()
    for line in read_list(release / "rare-names.txt"):
        if line.removesuffix("_total").encode() not in program:
            yield f"rare-names.txt: {line}"


def main(binary, etcd):
    for release in releases():
        with scratch() as directory:
            lost = list(missing(binary, release, observe(binary, etcd, HERE.parents[1], release, directory)))
        if lost:
            sys.exit("\n  ".join([f"missing or changed since {release.name}:", *lost]))
        print(f"ok {release.name}")


if __name__ == "__main__":
    main(*sys.argv[1:]) if len(sys.argv) == 3 else sys.exit(__doc__)
