"""Runs the programs of docs/guides, and checks that the pages show their code unchanged.

Usage: guides.py BINARY
"""

import os
import re
import signal
import subprocess
import sys
import tempfile
import textwrap
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from server import Server

GUIDES = Path(__file__).resolve().parents[2] / "docs" / "guides"
TIMEOUT_S = 300
# transactions.py and flink.py run these.
JAVA_PROGRAMS = {"pipeline": "Pipeline.java", "flink": "flink/src/main/java/RunningCount.java"}
# mqtt_protocol.py and amqp_protocol.py run these, with the clients that they need.
PROTOCOL_PROGRAMS = {"telemetry.py", "task_queue.py"}
# These pages show code, but have no program beside them.
PAGES_WITHOUT_PROGRAM = {"filters", "getting-started", "non-persistent-topics", "transactions"}


def commands(binary: str, url: str, http: str, scratch: str) -> dict[str, list[str]]:
    """The arguments of each program. Each uses its own topics or its own server, so all can run at once."""
    return {
        "no_loss.py": [binary],
        "ordering.py": [url, http],
        "duplicates.py": [url, http],
        "outbox.py": [url, http],
        "backlog.py": [url, http],
        "scaling_out.py": [url, http],
        "flash_sale.py": [url, http],
        "delayed_tasks.py": [url],
        "logs.py": [url, http],
        "migration.py": [binary, url, http],
        "batching.py": [url],
        "batching_curve.py": [binary, "--delays", "1", "--rates", "100", "--seconds", "1", "--svg", f"{scratch}/curve.svg"],
    }


def contains(program: str, snippet: str) -> bool:
    """Whether the snippet is a run of the program's lines, apart from their common indentation."""
    lines, length = program.splitlines(keepends=True), len(snippet.splitlines())
    return any(textwrap.dedent("".join(lines[start : start + length])) == snippet for start in range(len(lines)))


def page_problems() -> list[str]:
    problems = []
    index = (GUIDES / "README.md").read_text()
    for page in sorted(GUIDES.glob("*.md")):
        if page.name != "README.md" and f"]({page.name})" not in index:
            problems.append(f"README.md does not link to {page.name}")
        if page.stem in PAGES_WITHOUT_PROGRAM:
            continue
        program = GUIDES / JAVA_PROGRAMS.get(page.stem, f"{page.stem.replace('-', '_')}.py")
        source = program.read_text() if program.exists() else ""
        snippets = re.findall(r"^```(?:python|java)\n(.*?)^```$", page.read_text(), re.DOTALL | re.MULTILINE)
        if source and not snippets:
            problems.append(f"{page.name} shows no code of {program.name}")
        problems += [f"{page.name} shows code that is not in {program.name}:\n{s}" for s in snippets if not contains(source, s)]
    return problems


def run(name: str, arguments: list[str]) -> tuple[int, str]:
    """Returns the program's exit status and output."""
    command = [sys.executable, "-u", str(GUIDES / name), *arguments]
    with tempfile.TemporaryFile("w+") as output:
        with subprocess.Popen(command, stdout=output, stderr=subprocess.STDOUT, start_new_session=True) as process:
            try:
                process.wait(TIMEOUT_S)
            except subprocess.TimeoutExpired:
                os.killpg(process.pid, signal.SIGKILL)  # Its group includes any server that it has started.
        output.seek(0)
        return process.returncode, output.read()


def main(binary: str) -> None:
    problems = page_problems()
    with tempfile.TemporaryDirectory() as scratch:
        server = Server(binary, f"{scratch}/data").start(limit=TIMEOUT_S)
        try:
            programs = commands(binary, server.url, server.http, scratch)
            problems += [
                f"{path.name} is not run" for path in GUIDES.glob("*.py") if path.name not in {*programs, *PROTOCOL_PROGRAMS}
            ]
            with ThreadPoolExecutor(len(programs)) as pool:
                for name, (status, output) in zip(programs, pool.map(run, programs, programs.values()), strict=True):
                    print(f"{name}\n{textwrap.indent(output, '    ')}", end="", flush=True)
                    if status:
                        problems.append(f"{name} ended with status {status}:\n{output}")
        finally:
            server.kill()
    if problems:
        sys.exit("\n".join(problems))


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    main(sys.argv[1])
