"""Applications on the Remoting client and on the Spring starter get the same results as from Apache RocketMQ."""

import re
from pathlib import Path

import pytest

from benchmarks.apache_rocketmq import SHORT_RUN_OPTIONS
from benchmarks.rocketmq_admin import GemingaAdmin
from benchmarks.rocketmq_client import REMOTING_SOURCES, REMOTING_VERSIONS, program
from harness.names import unique
from harness.server import Server

from .recorded import compare
from .servers import Target

pytestmark = [pytest.mark.slow(2), pytest.mark.timeout(300, func_only=True)]
NEWEST, OLDEST = REMOTING_VERSIONS
DIFFERENCES = {
    # Geminga stores a body uncompressed, so that every protocol can read it, and sends it so.
    r"checksum=other(.*) systemFlags=(\d+)": lambda it: f"checksum=of the body{it[1]} systemFlags={int(it[2]) & ~1}",
    # RocketMQ gives the messages of a batch none of the three properties that it adds to all others.
    r"(body=batch.*\{)(.*MIN_OFFSET=0, )(.*)(UNIQ_KEY)": r"\1CLUSTER=NAME, \2MSG_REGION=DefaultRegion, \3TRACE_ON=true, \4",
    # RocketMQ loses the flag of a message that it has checked.
    r"(committed by a check.*) flag=0": r"\1 flag=7",
}


def check_scenario(target: Target, config: pytest.Config, home: Path, version: str, *options: str) -> None:
    results, arguments = [], (target.name_servers, f"v{version[0]}-")
    with program(home, [*SHORT_RUN_OPTIONS, *options], "Scenario", *arguments, client=version) as process:
        for line in process.stdout or ():
            match line.split():
                case ["topic", name, queues]:
                    target.admin.check_rarely(target.admin.topic(name, "NORMAL", int(queues)))
                    print(file=process.stdin)
                case ["result", *_]:
                    results.append(line.removeprefix("result "))
        assert process.wait() == 0
    compare(results, REMOTING_SOURCES / f"scenario.{version}.txt", config, DIFFERENCES)


@pytest.mark.parametrize("version", [pytest.param(NEWEST), pytest.param(OLDEST, marks=pytest.mark.long)])
@pytest.mark.full
def test_the_results_equal_the_recorded_ones(target: Target, pytestconfig: pytest.Config, tmp_path: Path, version: str) -> None:
    check_scenario(target, pytestconfig, tmp_path, version)


@pytest.mark.long
@pytest.mark.parametrize("version", REMOTING_VERSIONS)
def test_the_same_with_tls_signatures_and_binary_headers(
    secure: Server, pytestconfig: pytest.Config, tmp_path: Path, version: str
) -> None:
    user = f"user{version[0]}"
    secure.rest("PUT", f"tenants/public/users/{user}", {"password": "unused"})
    secure.rest("PUT", f"tenants/public/users/{user}/accessKeys/{user}-key", {"secret": "12345678"})
    secure.rest("POST", f"namespaces/public/default/permissions/{user}", ["produce", "consume"])
    options = [f"-Daccess-key={user}-key", "-Dsecret-key=12345678", "-Dtls.enable=true", "-Drocketmq.serialize.type=ROCKETMQ"]
    check_scenario(Target([secure.address], GemingaAdmin(secure.rest)), pytestconfig, tmp_path, version, *options)


@pytest.mark.long
def test_spring(target: Target, tmp_path: Path) -> None:
    settings = [f"--rocketmq.name-server={target.name_servers}", "--rocketmq.producer.group=shop"]
    with program(tmp_path, SHORT_RUN_OPTIONS, "app.SpringApp", *settings, client="Spring") as process:
        output = process.communicate()[0]
    results = sorted(line.removeprefix("result ") for line in output.splitlines() if line.startswith("result "))
    orders = ["COMMIT 2", "UNKNOWN 2", "delayed 2", "first of a batch 2", "flaky 2", "plain 1", "second of a batch 2"]
    assert (process.returncode, results) == (0, ["0 created", "1 paid", "2 shipped", *orders]), output


@pytest.mark.full
def test_mqadmin_and_request_reply(target: Target, topic: str, tmp_path: Path) -> None:
    group = unique("group")
    options = [*SHORT_RUN_OPTIONS, f"-Drocketmq.home.dir={tmp_path}"]
    with program(tmp_path, options, "Operations", target.name_servers, topic, group, client="mqadmin") as process:
        output = process.communicate()[0]
    assert process.returncode == 0, output
    _, updated, listed, reply, found, progress, reset, again, _, deleted, left = (
        it.partition("\n")[2] for it in output.split("== ")
    )
    assert "success" in updated and "success" in deleted, output
    assert topic in listed.split() and topic not in left.split(), output
    assert reply == "answer question\n" and re.search(r"^[0-9A-F]{32,} +0 +0\b", found, re.MULTILINE), output
    assert re.search(rf"^{topic[:32]}\S* +\S+ +0 +3 +2 +1 ", progress, re.MULTILINE), output
    assert re.search(r"^\S+ +0 +0\s", reset, re.MULTILINE) and "[first, question, third]" in again, output
