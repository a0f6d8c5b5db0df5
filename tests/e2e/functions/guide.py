"""Runs the commands of a guide in a network namespace of its own, because they use the default ports.

Arguments: the guide's name, the server, a directory with a copy of docs/guides, and optionally the prefix of PostgreSQL.
"""

import os
import re
import subprocess
import sys
from pathlib import Path

from clients.suites.support import enter_private_network
from harness import tools
from harness.processes import read_ready_line
from harness.waiting import TIMEOUT_S, wait_until

from .workers import JAVA_OPTS


def start_postgres(prefix: str) -> None:
    """It refuses to run as root, so a user namespace gives it another id."""
    os.environ["PATH"] += f":{prefix}/bin"
    as_user = ["unshare", "--user", "--map-user=65534", "--map-group=65534"]
    subprocess.run([*as_user, f"{prefix}/bin/initdb", "--no-sync", "--auth=trust", "--username=postgres", "database"], check=True)
    subprocess.Popen([*as_user, f"{prefix}/bin/postgres", "-D", "database", "--wal_level=logical", "--unix_socket_directories="])
    wait_until(lambda: tools.succeeds(f"{prefix}/bin/pg_isready", "--host=127.0.0.1"), "PostgreSQL answers")


def main(guide: str, binary: str, directory: Path, postgres: list[str]) -> None:
    enter_private_network()
    (directory / "geminga").symlink_to(binary)
    (directory / "deploy").symlink_to(tools.REPOSITORY / "deploy")
    os.chdir(directory)
    for prefix in postgres:
        start_postgres(prefix)
    os.environ.update(JAVA_OPTS, PATH=f"{directory}:{os.environ['PATH']}", XDG_CONFIG_HOME=f"{directory}/config")
    os.environ["JAVA_OPTS"] += f" -Djava.io.tmpdir={directory}"
    servers, *others = re.findall(r"^```sh\n(.*?)^```$", (tools.GUIDES / guide).read_text(), re.DOTALL | re.MULTILINE)
    # The caller ends the servers together with this process.
    started = []
    for line in servers.splitlines():
        with (directory / "log").open("a") as log:
            started.append(
                subprocess.Popen(["bash", "-c", line.removesuffix("&")], stdout=subprocess.PIPE, stderr=log, text=True)
            )
        read_ready_line(started[-1], directory / "log", 2 * TIMEOUT_S)
    for block in others:
        subprocess.run(["bash", "-euo", "pipefail", "-c", block], check=True, timeout=2 * TIMEOUT_S)


if __name__ == "__main__":
    main(sys.argv[1], sys.argv[2], Path(sys.argv[3]), sys.argv[4:])
