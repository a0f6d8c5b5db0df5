"""Every case of the program, on two brokers."""

from collections.abc import Iterator

import pulsar
import pytest

from benchmarks import apache_pulsar
from clients.java_program import JavaProgram
from harness.cluster import BROKERS, Cluster
from harness.names import TOPICS, unique
from harness.waiting import wait_until

from .program import Jms, cases

pytestmark = pytest.mark.slow(1)


@pytest.fixture(scope="module")
def jms(
    request: pytest.FixtureRequest, program: JavaProgram, is_reference: bool, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Jms]:
    if is_reference:
        with apache_pulsar.standalone(tmp_path_factory.mktemp("pulsar"), bookies=1) as service:
            yield Jms(program, service.url, service.http, ("enableTransaction=false",))
    else:
        yield Jms.on_cluster(program, request.getfixturevalue("stable_cluster"))


@pytest.mark.parametrize("case", cases("Destinations"))
def test_destinations(jms: Jms, case: str) -> None:
    jms.run(case)


@pytest.mark.parametrize("case", cases("Transactions", "Selectors", "Language"))
def test_transactions_and_selectors(program: JavaProgram, stable_cluster: Cluster, case: str) -> None:
    Jms.on_cluster(program, stable_cluster).run(case)


def test_explain_reports_messages_that_no_selector_matches(stable_cluster: Cluster) -> None:
    topic, client = unique("queue"), pulsar.Client(stable_cluster.service_url(BROKERS[0]))
    try:
        client.subscribe(topic, "jms-queue", pulsar.ConsumerType.Shared, properties={"jms.selector": "colour = 'red'"})
        client.create_producer(topic).send(b"", properties={"colour": "blue"})
        path = f"/admin/v2/{TOPICS}/{topic}/explain"
        wait_until(lambda: "no_matching_selector" in str(stable_cluster.rest(BROKERS[0], "GET", path)), "it is explained")
    finally:
        client.close()
