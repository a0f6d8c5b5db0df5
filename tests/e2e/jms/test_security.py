"""Tokens and grants, over TLS, on a standalone server."""

import pytest

from clients.java_program import JavaProgram
from harness.security import token
from harness.server import Server

from .program import Jms

TOKEN_PLUGIN = "com.datastax.oss.pulsar.jms.shaded.org.apache.pulsar.client.impl.auth.AuthenticationToken"


def with_token(program: JavaProgram, server: Server, text: str) -> Jms:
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
def test_produce_and_consume_grants_suffice(program: JavaProgram, secure: Server, case: str) -> None:
    with_token(program, secure, token("app")).run(case)


def test_a_role_needs_the_grant_for_each_operation(program: JavaProgram, secure: Server) -> None:
    writer, reader = (with_token(program, secure, token(role)) for role in ("writer", "reader"))
    for case, allowed, refused in [("send", writer, reader), ("browse", reader, writer), ("receive", reader, writer)]:
        assert "GM-7002" in refused.attempt(f"Access.{case}")
        allowed.run(f"Access.{case}")


def test_temporary_destinations_need_a_tenant_admin(program: JavaProgram, secure: Server) -> None:
    assert "GM-7002" in with_token(program, secure, token("app")).attempt("Destinations.temporaryQueueIsDeleted")
    secure.rest("POST", "tenants/public", {"allowedClusters": ["standalone"], "adminRoles": ["owner"]})
    with_token(program, secure, token("owner")).run("Destinations.temporaryQueueIsDeleted")


def test_an_expired_token_is_refused(program: JavaProgram, secure: Server) -> None:
    assert "Authentication" in with_token(program, secure, token("app", exp=1)).attempt("Access.send")
