"""SASL, TLS, permissions, ACLs and the separation of tenants."""

import time
from typing import Any

import pytest
from confluent_kafka import KafkaError, TopicPartition
from confluent_kafka.admin import AclBinding, AclBindingFilter, AclOperation, AclPermissionType, ResourcePatternType, ResourceType
from confluent_kafka.cimpl import NewPartitions

from harness.names import TOPICS
from harness.security import token
from harness.server import Server

from . import wire
from .clients import TIMEOUT_S, Kafka, commit, numbered, receive, refused, result, sasl_plain, send, unique, wait_until
from .test_admin import alter

TOPIC_DENIED, GROUP_DENIED = "TOPIC_AUTHORIZATION_FAILED", "GROUP_AUTHORIZATION_FAILED"


@pytest.fixture
def topic(secure: Server) -> str:
    with login(secure, "admin") as admin:
        return admin.topic()


def login(server: Server, role: str, namespace: str = "public/default") -> Kafka:
    return Kafka(server.address, **sasl_plain(namespace, token(role)))


def sasl(mechanism: str, secret: str) -> dict[str, Any]:
    if mechanism == "PLAIN":
        return sasl_plain("public/default", secret)
    return {
        "security_protocol": "SASL_PLAINTEXT",
        "sasl_mechanism": mechanism,
        "oauth_cb": lambda _: (secret, time.time() + 3600),
    }


@pytest.mark.parametrize("mechanism", ["PLAIN", "OAUTHBEARER"])
@pytest.mark.parametrize("tls", [False, True], ids=["plaintext", "tls"])
def test_a_token_gives_the_role(secure: Server, topic: str, mechanism: str, tls: bool) -> None:
    address = secure.tls_address if tls else secure.address
    transport = {"security_protocol": "SASL_SSL", "ssl_ca_location": f"{secure.root}/ca.pem"} if tls else {}
    with Kafka(address, **sasl(mechanism, token("reader")) | transport) as kafka, refused(TOPIC_DENIED):
        kafka.write(topic, numbered(1))
    with Kafka(address, **sasl(mechanism, token("app")) | transport) as kafka:
        kafka.write(topic, numbered(1000))
        assert kafka.read(topic) == numbered(1000)


def test_a_certificate_gives_the_role(secure: Server, topic: str) -> None:
    files = {"ssl_ca_location": "ca.pem", "ssl_certificate_location": "app.pem", "ssl_key_location": "app.key"}
    paths = {setting: str(secure.root / name) for setting, name in files.items()}
    with Kafka(secure.tls_address, security_protocol="SSL", **paths) as kafka:
        kafka.write(topic, numbered(3))
        assert kafka.read(topic) == numbered(3)
        with refused(TOPIC_DENIED):
            result(kafka.admin.delete_topics([topic]))


@pytest.mark.parametrize("mechanism", ["PLAIN", "OAUTHBEARER"])
@pytest.mark.parametrize("secret", [token("admin")[:-8] + "A" * 8, token("admin", exp=1000)], ids=["signature", "expired"])
def test_a_bad_token_is_refused(secure: Server, mechanism: str, secret: str) -> None:
    errors: list[int] = []
    with Kafka(secure.address, **sasl(mechanism, secret)) as kafka:
        producer = kafka.producer(error_cb=lambda error: errors.append(error.code()))
        wait_until(lambda: producer.poll(0) >= 0 and KafkaError._AUTHENTICATION in errors, "the login has failed")


def test_a_request_before_the_login_closes_the_connection(secure: Server, topic: str) -> None:
    with wire.Connection(secure.address) as connection, pytest.raises(ConnectionError):
        connection.produce(topic, wire.batch(numbered(1)))


def test_an_open_connection_follows_its_grants(secure: Server, topic: str) -> None:
    """A client library would stop at the error in the metadata, before it produces or fetches."""
    path, denied = f"{TOPICS}/{topic}/permissions/changing", wire.TOPIC_AUTHORIZATION_FAILED
    with wire.Connection(secure.address) as connection:
        connection.login("public/default", token("changing"))

        def errors() -> tuple[int, int]:
            return connection.produce(topic, wire.batch(numbered(1)))[0], connection.fetch_error(topic)

        assert errors() == (denied, denied)
        secure.rest("POST", path, ["produce"])
        wait_until(lambda: errors() == (0, denied), "the role may only produce")
        secure.rest("POST", path, ["consume"])
        wait_until(lambda: errors() == (denied, 0), "the role may only consume")
        secure.rest("DELETE", path)
        wait_until(lambda: errors() == (denied, denied), "the role has no access")


def test_a_role_has_only_its_grants(secure: Server, topic: str) -> None:
    group = unique("group")
    with login(secure, "writer") as writer, login(secure, "reader") as reader:
        writer.write(topic, numbered(3), enable_idempotence=True)
        with refused(GROUP_DENIED):
            receive(writer.member(group, topic), 1)
        with refused("TRANSACTIONAL_ID_AUTHORIZATION_FAILED"):
            reader.transactional()
        for kafka in (writer, reader):
            with refused(TOPIC_DENIED):
                result(kafka.admin.delete_records([TopicPartition(topic, 0, 1)]))
            with refused(TOPIC_DENIED):
                result(kafka.admin.create_partitions([NewPartitions(topic, 2)]))
            with refused(TOPIC_DENIED):
                alter(kafka, topic, "retention.ms", "1")
        assert receive(reader.member(group, topic, "consumer"), 3) == numbered(3)


def test_deleting_a_group_needs_access_to_its_topics(secure: Server, topic: str) -> None:
    group = unique("group")
    with login(secure, "admin") as admin, login(secure, "neighbour") as neighbour:
        secure.rest("POST", f"{TOPICS}/{admin.topic()}/permissions/neighbour", ["consume"])
        commit(admin.consumer(group), TopicPartition(topic, 0, 0))
        with refused(GROUP_DENIED):
            result(neighbour.admin.delete_consumer_groups([group]))
        assert admin.committed(group, topic) == 0
        secure.rest("POST", f"{TOPICS}/{topic}/permissions/neighbour", ["consume"])
        result(neighbour.admin.delete_consumer_groups([group]))


def test_tenants_are_separate(secure: Server) -> None:
    shop_namespace, bank_namespace = secure.create_tenant("shop"), secure.create_tenant("bank")
    with login(secure, "shop-admin", shop_namespace) as shop, login(secure, "bank-admin", bank_namespace) as bank:
        producers = [kafka.transactional("same") for kafka in (shop, bank)]
        for number, (kafka, producer) in enumerate(zip((shop, bank), producers, strict=True)):
            assert (kafka.topics(), kafka.groups()) == ({}, [])
            producer.begin_transaction()
            send(producer, kafka.topic(name="same"), numbered(1, number))
            producer.commit_transaction(TIMEOUT_S)
            commit(kafka.consumer("same"), TopicPartition("same", 0, number))
        for number, kafka in enumerate((shop, bank)):
            assert (kafka.read("same"), kafka.committed("same", "same")) == (numbered(1, number), number)
    with login(secure, "shop-admin", bank_namespace) as outsider:
        assert (outsider.topics(), outsider.groups()) == ({}, [])
        for name in ("same", "missing"):
            with refused(TOPIC_DENIED):
                outsider.write(name, numbered(1))
        with refused(TOPIC_DENIED):
            outsider.topic()
        with refused(GROUP_DENIED):
            outsider.describe_group("same")


def test_a_simple_acl_is_shown_and_revoked_as_a_grant(secure: Server, topic: str) -> None:
    fields = (ResourceType.TOPIC, topic, ResourcePatternType.LITERAL, "User:guest", "*", AclOperation.WRITE)
    acl, matching = AclBinding(*fields, AclPermissionType.ALLOW), AclBindingFilter(*fields, AclPermissionType.ANY)
    with login(secure, "admin") as admin, login(secure, "guest") as guest:
        with refused("CLUSTER_AUTHORIZATION_FAILED"):
            result(guest.admin.create_acls([acl]))
        result(admin.admin.create_acls([acl]))
        assert admin.admin.describe_acls(matching).result(TIMEOUT_S) == [acl]
        assert secure.rest("GET", f"{TOPICS}/{topic}/permissions")["guest"] == ["produce"]
        wait_until(lambda: guest.topics() == {topic: 1}, "the grant applies")
        assert guest.write(topic, numbered(1)) == [0]
        assert result(admin.admin.delete_acls([matching])) == [acl]
        assert admin.admin.describe_acls(matching).result(TIMEOUT_S) == []
        wait_until(lambda: guest.topics() == {}, "the grant is revoked")
        result(admin.admin.create_acls([acl]))
        secure.rest("DELETE", f"{TOPICS}/{topic}/permissions/guest")
        assert admin.admin.describe_acls(matching).result(TIMEOUT_S) == []
