"""SCRAM logins and the requests that manage their users. With `--reference`, the same cases run against Apache Kafka."""

from contextlib import closing

import pytest
from confluent_kafka import KafkaError
from confluent_kafka.admin import UserScramCredentialDeletion
from kafka import KafkaProducer

from .clients import TIMEOUT_S, numbered, refused, result, unique, wait_until
from .managed import MECHANISMS, PASSWORD, Managed, acl, upsertion


def assert_login_fails(managed: Managed, user: str, **settings: str) -> None:
    errors: list[int] = []
    with managed.login(user, **settings) as kafka:
        producer = kafka.producer(error_cb=lambda error: errors.append(error.code()))
        wait_until(lambda: producer.poll(0) >= 0 and KafkaError._AUTHENTICATION in errors, "the login has failed")


@pytest.mark.parametrize("mechanism", MECHANISMS)
def test_a_user_logs_in_only_with_its_mechanism_and_password(managed: Managed, mechanism: str) -> None:
    user, topic = managed.user(mechanism), managed.admin.topic()
    managed.add(acl(user, "WRITE", "topic", topic))
    with managed.login(user, sasl_mechanism=mechanism) as kafka:
        assert kafka.write(topic, numbered(2)) == [0, 1]
    login = {"sasl_mechanism": mechanism, "sasl_plain_username": user, "sasl_plain_password": PASSWORD}
    with closing(KafkaProducer(bootstrap_servers=managed.admin.address, security_protocol="SASL_PLAINTEXT", **login)) as producer:
        assert producer.send(topic, b"third").get(TIMEOUT_S).offset == 2
    (other,) = set(MECHANISMS) - {mechanism}
    assert_login_fails(managed, user, sasl_mechanism=other)
    assert_login_fails(managed, user, sasl_mechanism=mechanism, sasl_password="wrong")
    assert_login_fails(managed, unique("missing"), sasl_mechanism=mechanism)


def test_credentials_are_described_changed_and_deleted(managed: Managed) -> None:
    admin, user = managed.admin.admin, managed.user()

    def described() -> dict[object, int]:
        found = admin.describe_user_scram_credentials().result(TIMEOUT_S).get(user)
        return {info.mechanism: info.iterations for info in found.scram_credential_infos} if found else {}

    sha256, sha512 = MECHANISMS.values()
    result(admin.alter_user_scram_credentials([upsertion(user, "SCRAM-SHA-512", 8192)]))
    wait_until(lambda: described() == {sha256: 4096, sha512: 8192}, "both credentials are listed")
    for iterations in (4095, 16385):
        with refused("UNACCEPTABLE_CREDENTIAL"):
            result(admin.alter_user_scram_credentials([upsertion(user, iterations=iterations)]))
    with refused("DUPLICATE_RESOURCE"):
        result(admin.alter_user_scram_credentials([upsertion(user), upsertion(user)]))
    with managed.login(user) as kafka, refused("CLUSTER_AUTHORIZATION_FAILED"):
        result(kafka.admin.alter_user_scram_credentials([upsertion("intruder")]))
    for mechanism in (sha256, sha512):
        result(admin.alter_user_scram_credentials([UserScramCredentialDeletion(user, mechanism)]))
    wait_until(lambda: not described(), "the user is deleted")
    with refused("RESOURCE_NOT_FOUND"):
        result(admin.alter_user_scram_credentials([UserScramCredentialDeletion(user, sha256)]))
    with refused("RESOURCE_NOT_FOUND"):
        result(admin.describe_user_scram_credentials([user]))
    assert_login_fails(managed, user)
