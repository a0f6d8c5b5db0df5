"""Calls every sub-command of six `pulsar-admin` groups, and compares the answers with Apache Pulsar's. Needs a JDK and Maven.

An answer consists of the exit status, the HTTP statuses and the normalised output. Pulsar's answers are in
pulsar_admin.pulsar.txt. The run fails on a difference that pulsar_admin.differences.md does not list, on a listed difference
that no longer exists, and on a sub-command that is never called.
"""

import argparse
import json
import os
import re
import shlex
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import Any

from .admin_shell import AdminShell, Reply, admin_shell, class_path
from .pulsar_admin_calls import Environment, make_calls
from .support import HERE, private_server

GROUPS = ("tenants", "namespaces", "topics", "topicPolicies", "schemas", "brokers")
RECORDED, DIFFERENCES = HERE / "pulsar_admin.pulsar.txt", HERE / "pulsar_admin.differences.md"
CONFIG = '[standalone.offload]\nurl = "file://{root}"\n'
# Fields whose values depend on time, on ids that the server picks, or on the moment of a periodic update.
VOLATILE_FIELD = re.compile(r"(?i)timestamp|^(msgRate|msgThroughput)(In|Out|Expired|Redeliver)$|^ledgerId$")


def mask(value: Any) -> Any:
    if isinstance(value, dict):
        return {key: "*" if VOLATILE_FIELD.search(key) else mask(item) for key, item in value.items()}
    if isinstance(value, list):
        items = [mask(item) for item in value]
        return sorted(items) if all(isinstance(item, str) for item in items) else items
    return value


def normalise(output: str, addresses: str, view: Callable[[Any], Any] | None) -> str:
    """Returns the output as one line of JSON. Text becomes a sorted list of lines, because most of it prints sets."""
    output = re.sub(rf"(localhost|127\.0\.0\.1):({addresses})\b", "SERVER", output)
    try:
        value = json.loads(output)
    except ValueError:
        value = [" ".join(line.split()) for line in output.splitlines() if line.strip()]
    return json.dumps(mask(view(value) if view else value), sort_keys=True)


class Session:
    """Makes calls and keeps their answers by name."""

    def __init__(self, shell: AdminShell, environment: Environment, disposable: bool) -> None:
        self.shell, self.environment, self.disposable = shell, environment, disposable
        self.answers: dict[str, str] = {}
        self.details: dict[str, str] = {}
        self.withheld: set[str] = set()

    def set_up(self, command: str) -> Reply:
        """Makes a call whose answer is not compared."""
        return self.shell.call(shlex.split(command))

    def __call__(
        self, command: str, case: str = "", view: Callable[[Any], Any] | None = None, global_effect: bool = False
    ) -> str:
        """Makes a call and returns its output. `view` selects the part of the output that is compared."""
        arguments = shlex.split(command)
        name = " ".join(arguments[:2]) + (f" ({case})" if case else "")
        assert name not in self.answers, f"two calls are named {name}"
        if global_effect and not self.disposable:
            self.withheld.add(name)
            return ""
        reply = self.shell.call(arguments)
        statuses = "+".join(dict.fromkeys(str(status) for _, _, status in reply.requests)) or "none"
        answer = f"exit {reply.exit_status}, HTTP {statuses}"
        if reply.exit_status == 0 and reply.output.strip():
            ports = "|".join(url.rsplit(":", 1)[1] for url in (self.environment.url, self.environment.http))
            try:
                answer += f": {normalise(reply.output, ports, view)}"
            except (LookupError, TypeError, AttributeError):
                answer += f": {normalise(reply.output, ports, None)}"
        self.answers[name] = answer
        requests = [f"{method} {path} -> {status}" for method, path, status in dict.fromkeys(reply.requests)]
        errors = [line[:300] for line in dict.fromkeys(reply.errors.splitlines()) if line.strip()]
        self.details[name] = "\n    ".join([f"pulsar-admin {command}", *requests, *errors[:3]])
        return reply.output

    def never_called(self) -> list[str]:
        called = {name.split(" (")[0] for name in self.answers.keys() | self.withheld}
        return sorted(name for name in self.shell.subcommands - called if name.split()[0] in GROUPS)


def differing_fields(expected: Any, observed: Any, path: str = "") -> dict[str, tuple[Any, Any]]:
    if isinstance(expected, dict) and isinstance(observed, dict):
        keys = sorted(expected.keys() | observed.keys())
        parts = [differing_fields(expected.get(key), observed.get(key), f"{path}.{key}".lstrip(".")) for key in keys]
        return {field: values for part in parts for field, values in part.items()}
    return {} if expected == observed else {path: (expected, observed)}


def describe(expected: str, observed: str) -> tuple[str, list[str]]:
    """Returns a difference in the form in which it is listed, and lines that explain it."""
    (expected_status, _, expected_output), (status, _, output) = expected.partition(": "), observed.partition(": ")
    both = [f"Pulsar:  {expected[:600]}", f"Geminga: {observed[:600]}"]
    if status != expected_status:
        return status, both
    fields = differing_fields(json.loads(expected_output or "null"), json.loads(output or "null"))
    if "" in fields or not fields:
        return f"output {output or 'empty'}", both
    lines = [f"{field}: Pulsar {json.dumps(theirs)}, Geminga {json.dumps(ours)}" for field, (theirs, ours) in fields.items()]
    return f"fields {', '.join(fields)}", lines


def read_recorded() -> dict[str, str]:
    lines = RECORDED.read_text().splitlines() if RECORDED.exists() else []
    return dict(line.split(": ", 1) for line in lines if not line.startswith("#"))


def read_differences() -> dict[str, str]:
    listed = {}
    for line in DIFFERENCES.read_text().splitlines():
        if line.startswith("| `"):
            calls, difference, reason = (cell.strip() for cell in line.strip("|").split("|"))
            if not reason:
                sys.exit(f"{DIFFERENCES.name}: no reason for {calls}")
            listed |= dict.fromkeys(re.findall(r"`([^`]+)`", calls), difference)
    return listed


def compare(session: Session, only: str) -> int:
    """Prints each unlisted difference and each outdated row, and returns their number."""
    recorded, listed = read_recorded(), read_differences()
    names = [name for name in session.answers | recorded | listed if re.search(only, name)]
    failed = 0
    for name in names:
        expected, observed = recorded.get(name, "not recorded"), session.answers.get(name, "not called")
        difference, lines = describe(expected, observed) if expected != observed else (None, [])
        if difference != listed.get(name):
            failed += 1
            print(f"FAIL | `{name}` | {difference or 'no difference'} |")
            lines += [f"listed as: {listed[name]}"] if name in listed else []
            print("    " + "\n    ".join([session.details.get(name, ""), *lines]))
    differing = len(listed.keys() & names)
    print(f"figure: pulsar-admin: {len(names)} calls, {differing} listed differences, {failed} failed")
    return failed


def record(session: Session) -> None:
    answers = {name: answer for name, answer in read_recorded().items() if name in session.withheld} | session.answers
    version = session.environment.version
    lines = [f"# The answers of Apache Pulsar {version}, written by pulsar_admin.py --record."]
    RECORDED.write_text("\n".join(lines + [f"{name}: {answers[name]}" for name in sorted(answers)]) + "\n")
    print(f"recorded {len(session.answers)} answers, and kept those of {len(session.withheld)} calls that were not made")


def run(jars: str, url: str, http: str, disposable: bool, directory: str) -> Session:
    with admin_shell(jars, http) as shell:
        session = Session(shell, Environment(url, http, jars, Path(directory)), disposable)
        make_calls(session)
    if missing := session.never_called():
        sys.exit(f"sub-commands without a call in pulsar_admin_calls.py: {', '.join(missing)}")
    return session


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    mode = parser.add_mutually_exclusive_group(required=True)
    mode.add_argument("binary", nargs="?", type=os.path.abspath, help="the geminga binary")
    mode.add_argument("--record", nargs=2, metavar=("URL", "HTTP"), help="record the answers of a new standalone Pulsar")
    parser.add_argument("--disposable", action="store_true", help="with --record: also reconfigure and shut down that Pulsar")
    parser.add_argument("--only", default="", metavar="REGEX", help="make all calls, but compare only those with such a name")
    args = parser.parse_args()
    jars = class_path()
    with tempfile.TemporaryDirectory(prefix="geminga-pulsar-admin.") as directory:
        if args.record:
            record(run(jars, *args.record, args.disposable, directory))
            return
        log = Path(directory, "server.log")
        try:
            with private_server(args.binary, CONFIG, log) as server:
                session = run(jars, server.url, server.http, True, directory)
        except Exception:
            print(log.read_text()[-3000:], file=sys.stderr)
            raise
    sys.exit(compare(session, args.only) > 0)


if __name__ == "__main__":
    main()
