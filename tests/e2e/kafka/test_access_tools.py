"""Apache Kafka's tools for users, ACLs, quotas and replicas. With `--reference`, they run against Apache Kafka."""

import json
import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest

from benchmarks.apache_kafka import java

from .clients import TIMEOUT_S, numbered, unique
from .managed import Managed, acl, acl_filter

pytestmark = [pytest.mark.full, pytest.mark.slow(1)]
# Takes the class and the arguments. Returns the output, with one space between all words.
Tool = Callable[[str, str], str]


@pytest.fixture(scope="module")
def tool(managed: Managed, tmp_path_factory: pytest.TempPathFactory) -> Tool:
    settings, config = managed.admin.settings, tmp_path_factory.mktemp("tools") / "client.properties"
    module = "plain.PlainLoginModule" if settings["sasl_mechanism"] == "PLAIN" else "scram.ScramLoginModule"
    login = f'username="{settings["sasl_username"]}" password="{settings["sasl_password"]}"'
    config.write_text(
        f"security.protocol=SASL_PLAINTEXT\nsasl.mechanism={settings['sasl_mechanism']}\n"
        f"sasl.jaas.config=org.apache.kafka.common.security.{module} required {login};\n"
    )

    def run(name: str, arguments: str) -> str:
        main = f"org.apache.kafka.tools.{name}"
        connection = ["--bootstrap-server", managed.admin.address, "--command-config", str(config)]
        done = subprocess.run(
            [*java(), main, *connection, *arguments.split()], capture_output=True, text=True, timeout=2 * TIMEOUT_S
        )
        assert done.returncode == 0 and "Exception" not in done.stdout + done.stderr, done.stdout + done.stderr
        return " ".join(done.stdout.split())

    return run


def test_kafka_acls(managed: Managed, tool: Tool) -> None:
    user = unique("user")
    selection = f"--allow-principal User:{user} --producer --topic app- --transactional-id app- --resource-pattern-type prefixed"
    tool("AclCommand", f"--add {selection}")
    expected = [acl(user, operation, "topic", "app-...") for operation in ("WRITE", "DESCRIBE", "CREATE")]
    expected += [acl(user, operation, "transactional_id", "app-...") for operation in ("WRITE", "DESCRIBE")]
    assert managed.acls(acl_filter(user)) == sorted(expected)
    listed = tool("AclCommand", "--list --topic app-orders --resource-pattern-type match")
    assert f"(principal=User:{user}, host=*, operation=CREATE, permissionType=ALLOW)" in listed
    tool("AclCommand", f"--remove --force {selection}")
    assert managed.acls(acl_filter(user)) == []


def test_kafka_configs(managed: Managed, tool: Tool) -> None:
    user, topic = unique("user"), managed.admin.topic(retention_ms=86_400_000)
    entity = f"--entity-type users --entity-name {user}"
    tool("ConfigCommand", f"--alter {entity} --add-config SCRAM-SHA-512=[iterations=8192,password=secret]")
    tool("ConfigCommand", f"--alter {entity} --add-config consumer_byte_rate=2048")
    tool("ConfigCommand", f"--alter {entity} --entity-type clients --entity-default --add-config producer_byte_rate=1024")
    assert tool("ConfigCommand", f"--describe {entity}") == (
        f"Quota configs for user-principal '{user}' are consumer_byte_rate=2048.0 "
        f"SCRAM credential configs for user-principal '{user}' are SCRAM-SHA-512=iterations=8192"
    )
    both = f"Quota configs for user-principal '{user}', the default client-id are producer_byte_rate=1024.0"
    assert tool("ConfigCommand", "--describe --entity-type users --entity-type clients") == both
    managed.add(acl(user, "DESCRIBE", "topic", topic))
    with managed.login(user, sasl_mechanism="SCRAM-SHA-512", sasl_password="secret") as kafka:
        assert kafka.topics() == {topic: 1}
    assert "retention.ms=86400000" in tool("ConfigCommand", f"--describe --entity-type topics --entity-name {topic}")


def test_kafka_log_dirs(managed: Managed, tool: Tool) -> None:
    topic = managed.admin.topic(2)
    managed.admin.write(topic, numbered(100), partition=1)
    output = tool("LogDirsCommand", f"--describe --topic-list {topic}")
    ((directory,),) = (broker["logDirs"] for broker in json.loads(output[output.index("{") :])["brokers"])
    sizes = {it["partition"]: it["size"] for it in directory["partitions"]}
    assert directory["error"] is None and sizes.pop(f"{topic}-0") == 0
    assert 15_000 < sizes.pop(f"{topic}-1") < 30_000 and not sizes


def test_reassignment_and_election(managed: Managed, tool: Tool, tmp_path: Path) -> None:
    topic, plan = managed.admin.topic(), tmp_path / "plan.json"
    plan.write_text(json.dumps({"version": 1, "partitions": [{"topic": topic, "partition": 0, "replicas": [0]}]}))
    command = "reassign.ReassignPartitionsCommand"
    assert "Successfully started" in tool(command, f"--execute --reassignment-json-file {plan}")
    assert "is completed" in tool(command, f"--verify --preserve-throttles --reassignment-json-file {plan}")
    assert tool(command, "--list") == "No partition reassignments found."
    election = tool("LeaderElectionCommand", f"--election-type preferred --topic {topic} --partition 0")
    assert election == f"Valid replica already elected for partitions {topic}-0"
