"""Tokens and grants, over TLS, on a standalone server."""

import pytest
from java_program import JavaProgram
from ports import free_port
from protocols.servers import Standalone
from secure_clients import token

from .program import Jms

TOKEN_PLUGIN = "com.datastax.oss.pulsar.jms.shaded.org.apache.pulsar.client.impl.auth.AuthenticationToken"


@pytest.fixture(scope="module", autouse=True)
def known_tls_ports(secure: Standalone) -> None:
    for name in ("pulsar-tls", "https"):
        secure.port_of[name] = free_port()
        secure.flags.append(f"--{name}-port={secure.port_of[name]}")
    secure.restart()


def with_token(program: JavaProgram, server: Standalone, text: str) -> Jms:
    settings = (
        f"authPlugin={TOKEN_PLUGIN}",
        f"authParams=token:{text}",
        f"tlsTrustCertsFilePath={server.root}/ca.pem",
        # The client otherwise repeats a refused request for a minute.
        "jms.waitForServerStartupTimeout=0",
    )
    return Jms(
        program,
        f"pulsar+ssl://localhost:{server.port_of['pulsar-tls']}",
        f"https://localhost:{server.port_of['https']}",
        settings,
    )


@pytest.mark.parametrize(
    "case",
    [
        "Destinations.durableSubscriptionLastsUntilUnsubscribed",
        "Destinations.browserSeesAQueueThatNeverHadAConsumer",
        "Transactions.receiveAndSendAreAtomic",
        "Selectors.unacknowledgedMessagesGoToAnotherMatchingConsumer",
    ],
)
def test_produce_and_consume_grants_suffice(program: JavaProgram, secure: Standalone, case: str) -> None:
    with_token(program, secure, token("app")).run(case)


def test_a_role_needs_the_grant_for_each_operation(program: JavaProgram, secure: Standalone) -> None:
    writer, reader = (with_token(program, secure, token(role)) for role in ("writer", "reader"))
    for case, allowed, refused in [("send", writer, reader), ("browse", reader, writer), ("receive", reader, writer)]:
        assert "GM-7002" in refused.attempt(f"Access.{case}")
        allowed.run(f"Access.{case}")


def test_temporary_destinations_need_a_tenant_admin(program: JavaProgram, secure: Standalone) -> None:
    assert "GM-7002" in with_token(program, secure, token("app")).attempt("Destinations.temporaryQueueIsDeleted")
    secure.rest("POST", "tenants/public", {"allowedClusters": ["standalone"], "adminRoles": ["owner"]})
    with_token(program, secure, token("owner")).run("Destinations.temporaryQueueIsDeleted")


def test_an_expired_token_is_refused(program: JavaProgram, secure: Standalone) -> None:
    assert "Authentication" in with_token(program, secure, token("app", exp=1)).attempt("Access.send")
