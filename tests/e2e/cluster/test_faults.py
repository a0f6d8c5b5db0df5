"""The package-index scenario on a cluster, under faults and with mutual TLS."""

import pytest

from harness import tools
from harness.processes import run_script

pytestmark = pytest.mark.slow(5)


def test_faults(binary: str, etcd: str, scenario_consumer: str, audit: str, long: bool) -> None:
    tools.require("strace")
    programs = ["--server", binary, "--consumer", scenario_consumer, "--audit", audit, "--etcd", etcd]
    # Each acknowledgement waits for its receipt, so beside other tests the consumers cannot keep up with the default rate.
    # On a loaded machine, the consumers' acknowledgements with receipts fall minutes behind at a higher rate.
    size = ["--faults=all"] if long else ["--faults=short", "--rate=100"]
    run_script("e2e.cluster.faults", *programs, *size)


def test_scenario_with_mutual_tls(binary: str, etcd: str, scenario_consumer: str, long: bool) -> None:
    size = ["--kills=12", "--deduplicate"] if long else ["--records=8000", "--kills=1"]
    run_script("e2e.durability.scenario", "--server", binary, "--consumer", scenario_consumer, "--secure-cluster", etcd, *size)
