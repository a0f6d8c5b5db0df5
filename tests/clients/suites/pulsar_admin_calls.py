"""The calls that pulsar_admin.py makes, in order, and the state that they need."""

import json
import re
import sys
import time
import urllib.parse
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any

from clients import wire

if TYPE_CHECKING:
    from .pulsar_admin import Session

TENANT = "compare"
NAMESPACE = f"{TENANT}/topics"
TOPIC, PARTITIONED = f"persistent://{NAMESPACE}/plain", f"persistent://{NAMESPACE}/partitioned"
MESSAGES = 10

DISPATCH_RATE = "--msg-dispatch-rate 100 --byte-dispatch-rate 100000 --dispatch-rate-period 2"
BACKLOG_QUOTA = "--limit 10M --policy producer_exception"
# Each policy has the sub-commands set-NAME, get-NAME and remove-NAME. The value holds the options of set-NAME.
SHARED_POLICIES = {
    "compaction-threshold": "--threshold 10M",
    "deduplication": "--enable",
    "deduplication-snapshot-interval": "--interval 30",
    "delayed-delivery": "--enable --time 2s --maxDelay 1h",
    "dispatch-rate": DISPATCH_RATE,
    "inactive-topic-policies": "--enable-delete-while-inactive --max-inactive-duration 1h"
    " --delete-mode delete_when_subscriptions_caught_up",
    "max-consumers-per-subscription": "--max-consumers-per-subscription 5",
    "persistence": "--bookkeeper-ensemble 1 --bookkeeper-write-quorum 1 --bookkeeper-ack-quorum 1 --ml-mark-delete-max-rate 0",
    "publish-rate": "--msg-publish-rate 100 --byte-publish-rate 100000",
    "replicator-dispatch-rate": DISPATCH_RATE,
    "retention": "--time 2h --size 100M",
    "subscribe-rate": "--subscribe-rate 10 --subscribe-rate-period 30",
    "subscription-dispatch-rate": DISPATCH_RATE,
    "subscription-types-enabled": "--types Shared",
}
NAMESPACE_POLICIES = SHARED_POLICIES | {
    "auto-subscription-creation": "--enable",
    "auto-topic-creation": "--enable --type partitioned --num-partitions 2",
    "dispatcher-pause-on-ack-state-persistent": "",
    "entry-filters": "--entry-filters-name unknown",
    "max-consumers-per-topic": "--max-consumers-per-topic 6",
    "max-producers-per-topic": "--max-producers-per-topic 7",
    "max-subscriptions-per-topic": "--max-subscriptions-per-topic 8",
    "max-topics-per-namespace": "--max-topics-per-namespace 90",
    "max-unacked-messages-per-consumer": "--max-unacked-messages-per-topic 100",
    "max-unacked-messages-per-subscription": "--max-unacked-messages-per-subscription 200",
    "message-ttl": "--messageTTL 3600",
    "resource-group": "--resource-group-name unknown",
    "subscription-expiration-time": "--time 60",
}
TOPIC_POLICIES = SHARED_POLICIES | {
    "max-consumers": "--max-consumers 6",
    "max-message-size": "--max-message-size 100000",
    "max-producers": "--max-producers 7",
    "max-unacked-messages-per-consumer": "--maxNum 100",
    "max-unacked-messages-per-subscription": "--maxNum 200",
    "message-ttl": "--ttl 3600",
    "replication-clusters": "--clusters standalone",
}
ONLY_IN_TOPICS = {
    "max-subscriptions": "--max-subscriptions-per-topic 8",
    "max-unacked-messages-on-consumer": "--maxNum 100",
    "max-unacked-messages-on-subscription": "--maxNum 200",
    "maxProducers": "--max-producers 7",
}
ONLY_IN_TOPIC_POLICIES = {
    "auto-subscription-creation": "--enable",
    "backlog-quota": BACKLOG_QUOTA,
    "entry-filters-per-topic": "--entry-filters-name unknown",
    "max-subscriptions-per-topic": "--max-subscriptions-per-topic 8",
    "schema-compatibility-strategy": "--strategy BACKWARD",
}
# Namespace policies that have no sub-command to remove them.
PERMANENT_POLICIES = {
    "allowed-clusters": "--clusters standalone",
    "clusters": "--clusters standalone",
    "encryption-required": "--enable",
    "is-allow-auto-update-schema": "--disable",
    "offload-threshold": "--size 10M --time 1h",
    "schema-autoupdate-strategy": "--compatibility Backward",
    "schema-compatibility-strategy": "--compatibility FORWARD",
    "schema-validation-enforce": "--enable",
    "subscription-auth-mode": "--subscription-auth-mode Prefix",
}
OFFLOAD = "--driver filesystem --offloadedReadPriority bookkeeper-first"


@dataclass
class Environment:
    url: str
    http: str
    jars: str
    directory: Path
    version: str = ""

    def connect(self) -> wire.Raw:
        address = urllib.parse.urlsplit(self.url)
        return wire.Raw(address.hostname, address.port)

    def publish(self, topic: str, count: int = MESSAGES) -> int:
        """Publishes messages with three keys, and returns the id of their ledger."""
        with self.connect() as connection:
            connection.ask(wire.command("LOOKUP", (1, topic), (2, connection.request())))
            answer = connection.producer(topic, name="raw")
            for number in range(count):
                answer = connection.publish(f"message {number}".encode(), number, extra=[(6, f"key-{number % 3}")])
            if answer.name != "SEND_RECEIPT":
                sys.exit(f"cannot publish to {topic}: {answer}")
            connection.ask(wire.command("CLOSE_PRODUCER", (1, 1), (2, connection.request())))
            return answer.message_id[0]


def fields(*names: str) -> Callable[[Any], Any]:
    """Returns a view of the named fields."""
    return lambda value: {name: value.get(name) for name in names}


def without_numbers(lines: Any) -> list[str]:
    return [re.sub(r"\d+", "N", str(line)) for line in (lines if isinstance(lines, list) else [lines])]


def without_ledger(lines: list[str]) -> list[str]:
    """Hides ledger ids and times in printed messages and message ids."""
    return [re.sub(r"\d{13}|(?<![-:\d])\d+(?=:-?\d)", "N", line) for line in lines if not line.startswith("Publish time")]


def is_present(value: Any) -> bool:
    return bool(value)


def stats(value: Any) -> Any:
    subscription = fields("msgBacklog", "backlogSize", "unackedMessages", "durable", "replicated", "subscriptionProperties")
    topic = fields(
        "msgInCounter", "bytesInCounter", "storageSize", "backlogSize", "publishers", "deduplicationStatus", "metadata"
    )
    return topic(value) | {"subscriptions": {name: subscription(one) for name, one in value["subscriptions"].items()}}


def internal_stats(value: Any) -> Any:
    positions = {"lastConfirmedEntry": value["lastConfirmedEntry"]}
    for name, cursor in value["cursors"].items():
        positions |= {f"{name}.{field}": cursor[field] for field in ("markDeletePosition", "readPosition")}
    entries = {name: position.split(":")[1] for name, position in positions.items()}
    return fields("entriesAddedCounter", "numberOfEntries", "totalSize")(value) | entries | {"ledgers": len(value["ledgers"])}


def policy(call: "Session", group: str, target: str, name: str, options: str, get: str = "", remove: str = "remove") -> None:
    get = get or name
    call(f"{group} set-{name} {target} {options}")
    call(f"{group} get-{get} {target}")
    call(f"{group} {remove}-{name} {target}")
    call(f"{group} get-{get} {target}", "removed")


def new_namespace(call: "Session", name: str) -> str:
    call.set_up(f"namespaces create {TENANT}/{name} --bundles 4")
    return f"{TENANT}/{name}"


def new_topic(call: "Session", name: str, namespace: str = NAMESPACE) -> tuple[str, int]:
    """Creates a topic with the subscription `sub` and a backlog, and returns its name and ledger id."""
    topic = f"persistent://{namespace}/{name}"
    call.set_up(f"topics create {topic}")
    call.set_up(f"topics create-subscription {topic} -s sub")
    return topic, call.environment.publish(topic)


def backlog(call: "Session", topic: str, after: str) -> None:
    """Compares the effect of a call on the backlog of each subscription."""
    call(f"topics stats {topic} --get-precise-backlog", f"after {after}", backlogs)


def backlogs(value: Any) -> dict[str, int]:
    return {name: subscription["msgBacklog"] for name, subscription in value["subscriptions"].items()}


def tenants(call: "Session") -> None:
    if TENANT in call.set_up("tenants list").output.split():
        sys.exit(f"the tenant {TENANT} exists already; use a new server")
    call(f"tenants create {TENANT} --admin-roles first --allowed-clusters standalone")
    call(f"tenants update {TENANT} --admin-roles first,second")
    call(f"tenants get {TENANT}")
    call("tenants list", view=lambda names: [name for name in names if name in (TENANT, "public")])
    call.set_up("tenants create compare-empty --allowed-clusters standalone")
    call("tenants delete compare-empty")
    call("tenants get compare-empty", "deleted")


def namespace_policies(call: "Session") -> None:
    namespace = new_namespace(call, "policies")
    call(f"namespaces policies {namespace}")
    for name, options in NAMESPACE_POLICIES.items():
        policy(call, "namespaces", namespace, name, options)
    policy(call, "namespaces", namespace, "backlog-quota", BACKLOG_QUOTA, get="backlog-quotas")
    policy(call, "namespaces", namespace, "bookie-affinity-group", "--primary-group first", remove="delete")
    policy(call, "namespaces", namespace, "offload-deletion-lag", "--lag 1h", remove="clear")
    policy(call, "namespaces", namespace, "anti-affinity-group", "--group apart", remove="delete")
    call.set_up(f"namespaces set-anti-affinity-group {namespace} --group apart")
    call(f"namespaces get-anti-affinity-namespaces --tenant {TENANT} --cluster standalone --group apart")
    for name, options in PERMANENT_POLICIES.items():
        call(f"namespaces set-{name} {namespace} {options}")
        call(f"namespaces get-{name} {namespace}")
    offload = f"{OFFLOAD} --offloadAfterThreshold 10M --offloadAfterElapsed 1h"
    policy(call, "namespaces", new_namespace(call, "offload"), "offload-policies", offload)
    call(f"namespaces update-migration-state {namespace}")

    call(f"namespaces set-property {namespace} --key a --value 1")
    call(f"namespaces get-property {namespace} --key a")
    call(f"namespaces set-properties {namespace} --properties b=2 --properties c=3")
    call(f"namespaces remove-property {namespace} --key b")
    call(f"namespaces get-properties {namespace}")
    call(f"namespaces clear-properties {namespace}")
    call(f"namespaces get-properties {namespace}", "cleared")

    call(f"namespaces grant-permission {namespace} --role reader --actions consume")
    call(f"namespaces permissions {namespace}")
    call(f"namespaces revoke-permission {namespace} --role reader")
    call(f"namespaces permissions {namespace}", "revoked")
    call(f"namespaces grant-subscription-permission {namespace} --subscription sub --roles reader")
    call(f"namespaces subscription-permission {namespace}")
    call(f"namespaces revoke-subscription-permission {namespace} --subscription sub --role reader")
    call(f"namespaces subscription-permission {namespace}", "revoked")


def namespaces(call: "Session") -> None:
    namespace = f"{TENANT}/bundles"
    call(f"namespaces create {namespace} --bundles 2")
    call(f"namespaces list {TENANT}")
    call(f"namespaces list-cluster {TENANT}/standalone")
    topic, _ = new_topic(call, "plain", namespace)
    call(f"namespaces topics {namespace}")
    call(f"namespaces destinations {namespace}")
    bundle = call(f"topics bundle-range {topic}").strip()
    call(f"namespaces get-topic-positions {namespace} --bundle {bundle} --topic-list {topic}")
    call(f"namespaces clear-backlog {namespace} --force")
    backlog(call, topic, "namespaces clear-backlog")
    call(f"namespaces unsubscribe {namespace} --sub sub")
    backlog(call, topic, "namespaces unsubscribe")
    call(f"namespaces split-bundle {namespace} --bundle {bundle}")
    call(f"namespaces bundles {namespace}")
    call(f"namespaces unload {namespace}")
    call(f"namespaces delete {namespace}", "not empty")
    call(f"namespaces delete {new_namespace(call, 'empty')}")


def topic_lifecycle(call: "Session") -> None:
    new_namespace(call, "topics")
    call(f"topics create {TOPIC} --metadata a=1")
    call(f"topics create-partitioned-topic {PARTITIONED} --partitions 2")
    call(f"topics update-partitioned-topic {PARTITIONED} --partitions 3")
    call(f"topics create-missed-partitions {PARTITIONED}")
    call(f"topics get-partitioned-topic-metadata {PARTITIONED}")
    call(f"topics list {NAMESPACE}")
    call(f"topics list-partitioned-topics {NAMESPACE}")
    call(f"topics lookup {TOPIC}")
    call(f"topics partitioned-lookup {PARTITIONED}")
    call(f"topics update-properties {TOPIC} --property b=2 --property c=3")
    call(f"topics remove-properties {TOPIC} --key b")
    call(f"topics get-properties {TOPIC}")
    call(f"topics grant-permission {TOPIC} --role reader --actions consume")
    call(f"topics permissions {TOPIC}")
    call(f"topics revoke-permission {TOPIC} --role reader")
    call(f"topics permissions {TOPIC}", "revoked")

    call.set_up(f"topics create-subscription {PARTITIONED} -s sub")
    call.environment.publish(f"{PARTITIONED}-partition-0")
    call(f"topics partitioned-stats {PARTITIONED}", view=stats)
    first = f"{PARTITIONED}-partition-0"
    call(f"topics partitioned-stats-internal {PARTITIONED}", view=lambda value: internal_stats(value["partitions"][first]))
    call(f"topics partitioned-terminate {PARTITIONED}", view=without_ledger)
    call(f"topics delete-partitioned-topic {PARTITIONED}")

    topic, _ = new_topic(call, "ending")
    call(f"topics unload {topic}")
    call(f"topics trim-topic {topic}")
    call(f"topics truncate {topic}")
    backlog(call, topic, "truncate")
    call.environment.publish(topic)
    call(f"topics terminate {topic}", view=without_ledger)
    call(f"topics delete {topic}")
    call(f"topics stats {topic}", "deleted")


def messages(call: "Session") -> None:
    call(f"topics create-subscription {TOPIC} -s sub --property a=1")
    call(f"topics subscriptions {TOPIC}")
    call(f"topics get-subscription-properties {TOPIC} -s sub", "created")
    call(f"topics update-subscription-properties {TOPIC} -s sub --property b=2")
    call(f"topics get-subscription-properties {TOPIC} -s sub")
    ledger = call.environment.publish(TOPIC)
    call(f"topics stats {TOPIC} --get-precise-backlog", view=stats)
    call(f"topics stats-internal {TOPIC}", view=internal_stats)
    call(
        f"topics info-internal {TOPIC}", view=lambda value: {"ledgers": len(value["ledgers"]), "cursors": list(value["cursors"])}
    )
    call(f"topics last-message-id {TOPIC}")
    call(f"topics peek-messages {TOPIC} -s sub --count 2", view=without_ledger)
    call(f"topics examine-messages {TOPIC} --initialPosition earliest --messagePosition 3", view=without_ledger)
    call(f"topics get-message-by-id {TOPIC} --ledgerId {ledger} --entryId 4", view=without_ledger)
    call(f"topics get-message-id {TOPIC} --datetime 2020-01-01T00:00:00Z")
    call(f"topics get-backlog-size {TOPIC} --messageId {ledger}:4")
    call(f"topics analyze-backlog {TOPIC} -s sub", view=analysis)
    for command in ("skip -s sub --count 3", f"reset-cursor -s sub --messageId {ledger}:1", "clear-backlog -s sub"):
        call(f"topics {command} {TOPIC}")
        backlog(call, TOPIC, command.split()[0])
    call(f"topics unsubscribe {TOPIC} -s sub")
    call(f"topics subscriptions {TOPIC}", "unsubscribed")

    by_position, ledger = new_topic(call, "expiry-by-position")
    by_time, _ = new_topic(call, "expiry-by-time")
    call(f"topics expire-messages {by_position} -s sub --position {ledger}:4")
    time.sleep(2.1)
    call(f"topics expire-messages-all-subscriptions {by_time} --expireTime 1")
    # Pulsar expires messages after it has answered.
    time.sleep(1)
    backlog(call, by_position, "expire-messages")
    backlog(call, by_time, "expire-messages-all-subscriptions")


def analysis(value: Any) -> Any:
    return value | {name: without_ledger([value[name]])[0] for name in ("firstMessageId", "lastMessageId")}


def background_work(call: "Session") -> None:
    topic, _ = new_topic(call, "compacted")
    call(f"topics compaction-status {topic}", "never run")
    call(f"topics compact {topic}")
    call(f"topics compaction-status {topic} --wait-complete")

    topic, _ = new_topic(call, "offloaded")
    call.set_up(f"topics unload {topic}")
    call.environment.publish(topic)
    call(f"topics offload-status {topic}")
    call(f"topics offload {topic} --size-threshold 1", view=without_numbers)


def topic_policies(call: "Session") -> None:
    for group, own in (("topics", ONLY_IN_TOPICS), ("topicPolicies", ONLY_IN_TOPIC_POLICIES)):
        topic, _ = new_topic(call, f"policies-of-{group}")
        for name, options in (TOPIC_POLICIES | own).items():
            policy(call, group, topic, name, options)
        size, lag = ("10M", "1h") if group == "topics" else (10 << 20, 3_600_000)
        offload = f"{OFFLOAD} --offloadThresholdInBytes {size} --offloadDeletionLagInMillis {lag}"
        policy(call, group, new_topic(call, f"offload-of-{group}")[0], "offload-policies", offload)

    topic, _ = new_topic(call, "policies")
    policy(call, "topics", topic, "backlog-quota", BACKLOG_QUOTA, get="backlog-quotas")
    for verb in ("set", "get", "remove"):
        # The tool prints its pending request instead of the answer.
        call(f"topicPolicies {verb}-dispatcher-pause-on-ack-state-persistent {topic}", view=is_present)
    call(f"topics enable-deduplication {topic}")
    call(f"topics get-deduplication-enabled {topic}")
    call(f"topics disable-deduplication {topic}")
    call(f"topics get-deduplication-enabled {topic}", "disabled")
    call(f"topics set-schema-validation-enforce {topic} --enable")
    call(f"topics get-schema-validation-enforce {topic}")
    call(f"topicPolicies delete {topic}")
    call(f"topicPolicies get-deduplication {topic}", "all deleted")

    call(f"topics set-replicated-subscription-status {topic} -s sub --enable")
    call(f"topics get-replicated-subscription-status {topic} -s sub")
    shadow = f"persistent://{NAMESPACE}/shadow"
    call(f"topics create-shadow-topic {shadow} --source {topic}")
    call(f"topics get-shadow-source {shadow}")
    policy(call, "topics", topic, "shadow-topics", f"--topics {shadow}")


def schemas(call: "Session") -> None:
    def schema_file(name: str, *record_fields: dict[str, Any]) -> Path:
        definition = {"type": "record", "name": "Order", "fields": record_fields}
        path = call.environment.directory / f"{name}.json"
        path.write_text(json.dumps({"type": "AVRO", "schema": json.dumps(definition), "properties": {"a": "1"}}))
        return path

    key, note = {"name": "id", "type": "long"}, {"name": "note", "type": ["null", "string"], "default": None}
    first, second = schema_file("first", key), schema_file("second", key, note)
    incompatible = schema_file("incompatible", {"name": "id", "type": "boolean"})
    topic = f"persistent://{NAMESPACE}/schemas"
    call.set_up(f"topics create {topic}")
    call(f"schemas upload {topic} --filename {first}")
    call(f"schemas compatibility {topic} --filename {second}")
    call(f"schemas compatibility {topic} --filename {incompatible}", "incompatible")
    call(f"schemas upload {topic} --filename {second}", "optional field added")
    call(f"schemas upload {topic} --filename {incompatible}", "incompatible")
    call(f"schemas get {topic}")
    call(f"schemas get {topic} --version 0", "first version")
    call(f"schemas metadata {topic}", view=lambda value: [entry["version"] for entry in value["index"]])
    call(f"schemas delete {topic}")
    call(f"schemas get {topic}", "deleted")
    jar = next(jar for jar in call.environment.jars.split(":") if "pulsar-client-admin-api" in jar)
    record = "org.apache.pulsar.common.policies.data.RetentionPolicies"
    call.set_up(f"topics create {topic}-extracted")
    call(f"schemas extract {topic}-extracted --jar {jar} --type avro --classname {record}")
    call(f"schemas get {topic}-extracted", "extracted")


def brokers(call: "Session") -> None:
    call.environment.version = call("brokers version", view=is_present).strip()
    broker = call("brokers list standalone", view=len).strip()
    call("brokers leader-broker", view=lambda value: {name: bool(item) for name, item in value.items()})
    call(f"brokers namespaces standalone --url {broker}", view=lambda lines: [line for line in lines if NAMESPACE in line])
    call("brokers healthcheck")
    call("brokers backlog-quota-check")
    # The names of the settings belong to each product.
    call("brokers get-internal-config", view=is_present)
    call("brokers get-runtime-config", view=is_present)
    call("brokers list-dynamic-config", view=is_present)
    setting = "dispatchThrottlingRatePerTopicInMsg"
    call(f"brokers update-dynamic-config --config {setting} --value 1000", global_effect=True)
    call("brokers get-all-dynamic-config", global_effect=True)
    call(f"brokers delete-dynamic-config --config {setting}", global_effect=True)
    call("brokers get-all-dynamic-config", "deleted")
    call("brokers shutdown", view=without_numbers, global_effect=True)


def make_calls(call: "Session") -> None:
    for part in (tenants, namespace_policies, namespaces, topic_lifecycle, messages, background_work, topic_policies, schemas):
        part(call)
    # This part ends with the shutdown.
    brokers(call)
