"""A server with users and ACLs: Geminga, or Apache Kafka with its standard authorizer."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from confluent_kafka import KafkaException
from confluent_kafka.admin import (
    AclBinding,
    AclBindingFilter,
    AclOperation,
    AclPermissionType,
    ResourcePatternType,
    ResourceType,
    ScramCredentialInfo,
    ScramMechanism,
    UserScramCredentialUpsertion,
)

from .clients import TIMEOUT_S, Kafka, result, unique, wait_until

PASSWORD = "pass, wörd=1"
MECHANISMS = {"SCRAM-SHA-256": ScramMechanism.SCRAM_SHA_256, "SCRAM-SHA-512": ScramMechanism.SCRAM_SHA_512}
RESOURCES = {
    "topic": ResourceType.TOPIC,
    "group": ResourceType.GROUP,
    "cluster": ResourceType.BROKER,
    "transactional_id": ResourceType.TRANSACTIONAL_ID,
}


def scram(user: str, password: str = PASSWORD, mechanism: str = "SCRAM-SHA-256") -> dict[str, Any]:
    return {"security_protocol": "SASL_PLAINTEXT", "sasl_mechanism": mechanism, "sasl_username": user, "sasl_password": password}


def upsertion(user: str, mechanism: str = "SCRAM-SHA-256", iterations: int = 4096, password: str = PASSWORD) -> Any:
    return UserScramCredentialUpsertion(user, ScramCredentialInfo(MECHANISMS[mechanism], iterations), password.encode())


def acl(user: str, operation: str, resource: str, name: str, deny: bool = False) -> Any:
    """A name that ends in `...` is a prefix."""
    pattern = ResourcePatternType.PREFIXED if name.endswith("...") else ResourcePatternType.LITERAL
    permission = AclPermissionType.DENY if deny else AclPermissionType.ALLOW
    fields = (name.removesuffix("..."), pattern, f"User:{user}", "*", AclOperation[operation], permission)
    return AclBinding(RESOURCES[resource], *fields)


def acl_filter(user: str | None = None, name: str | None = None, pattern: str = "ANY", operation: str = "ANY") -> Any:
    fields: Any = (
        name,
        ResourcePatternType[pattern],
        user and f"User:{user}",
        None,
        AclOperation[operation],
        AclPermissionType.ANY,
    )
    return AclBindingFilter(ResourceType.ANY, *fields)


def is_allowed(action: Callable[[], object]) -> bool:
    try:
        action()
    except KafkaException as error:
        assert error.args[0].name().endswith("AUTHORIZATION_FAILED"), error
        return False
    return True


@dataclass
class Managed:
    admin: Kafka

    def user(self, mechanism: str = "SCRAM-SHA-256", prefix: str = "user") -> str:
        name = unique(prefix)
        result(self.admin.admin.alter_user_scram_credentials([upsertion(name, mechanism)]))
        wait_until(lambda: name in self.admin.admin.describe_user_scram_credentials().result(TIMEOUT_S), "the user exists")
        return name

    def acls(self, selected: Any) -> list[Any]:
        return sorted(self.admin.admin.describe_acls(selected).result(TIMEOUT_S))

    def add(self, *acls: Any) -> None:
        for future in self.admin.admin.create_acls(list(acls)).values():
            future.result(TIMEOUT_S)
        wait_until(lambda: set(acls) <= set(self.acls(acl_filter())), "the ACLs apply")

    def login(self, user: str, **settings: Any) -> Kafka:
        return Kafka(self.admin.address, **scram(user) | settings)
