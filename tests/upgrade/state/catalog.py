"""Quotas, resource groups, dynamic settings, split bundles, and the policies and grants that `contents.py` lacks."""

from ..deployment import Deployment
from ..documents import assert_contains

RATE = {"dispatchThrottlingRateInMsg": 1000, "dispatchThrottlingRateInByte": 1_000_000, "ratePeriodInSecond": 1}
POLICIES = {
    "dispatchRate": RATE,
    "subscriptionDispatchRate": RATE,
    "replicatorDispatchRate": RATE,
    "subscribeRate": {"subscribeThrottlingRatePerConsumer": 10, "ratePeriodInSecond": 30},
    "delayedDelivery": {"active": True, "tickTime": 500},
    "deduplicationSnapshotInterval": 77,
    "subscriptionTypesEnabled": ["Shared"],
    "persistence": {"bookkeeperEnsemble": 1, "bookkeeperWriteQuorum": 1, "bookkeeperAckQuorum": 1},
    "inactiveTopicPolicies": {
        "inactiveTopicDeleteMode": "delete_when_no_subscriptions",
        "maxInactiveDurationSeconds": 86_400,
        "deleteWhileInactive": True,
    },
}


def write(server, name):
    namespace, topic = f"namespaces/{name}/main", f"persistent/{name}/main/topic"
    server.rest("PUT", f"tenants/{name}", {"allowedClusters": server.rest("GET", "clusters")})
    server.rest("PUT", f"resourcegroups/{name}", {"publishRateInMsgs": 5000})
    for path in (namespace, topic, f"{topic}/subscription/audit", f"{namespace}/0x00000000_0x40000000/split"):
        server.rest("PUT", path)
    values = {f"{path}/{policy}": value for path in (namespace, topic) for policy, value in POLICIES.items()}
    values |= {
        f"tenants/{name}/quota": {"maxTopics": 50},
        f"{namespace}/subscriptionAuthMode": "Prefix",
        f"{namespace}/subscriptionExpirationTime": 10_000,
        f"{namespace}/encryptionRequired": True,
        f"{topic}/maxMessageSize": 4096,
        f"{topic}/audit/dispatchRate": RATE,
    }
    for path, value in values.items():
        server.rest("POST", path, value)
    server.rest("POST", f"{namespace}/resourcegroup/{name}")
    server.rest("POST", f"{namespace}/permissions/subscription/audit", ["auditor"])
    server.rest("POST", f"{topic}/permissions/svc%40shop", ["consume"])
    server.rest("POST", "brokers/configuration/maxConsumersPerTopic/321")
    paths = [*values, namespace, f"{namespace}/bundles", f"{namespace}/permissions/subscription", f"{topic}/permissions"]
    return {path: server.rest("GET", path) for path in [*paths, f"resourcegroups/{name}", "brokers/configuration/values"]}


def assert_unchanged(server, saved):
    for path, answer in saved.items():
        assert_contains(server.rest("GET", path), answer, path)


def after_upgrade(server, name, saved):
    assert_unchanged(server, saved)
    server.rest("POST", f"namespaces/{name}/main/permissions/new", ["produce"])
    server.rest("POST", f"persistent/{name}/main/topic/maxProducers", 9)


def after_restart(server, name, saved):
    assert_unchanged(server, saved)
    assert server.rest("GET", f"namespaces/{name}/main/permissions") == {"new": ["produce"]}
    assert server.rest("GET", f"persistent/{name}/main/topic/maxProducers") == 9


def after_restore(server: Deployment, name: str, saved: dict[str, object]) -> None:
    """A backup has no broker settings."""
    after_upgrade(server, name, {path: answer for path, answer in saved.items() if not path.startswith("brokers/")})
