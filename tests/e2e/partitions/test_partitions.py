"""A broker that is frozen or cut off leaves the cluster and returns. No other fault makes a broker leave."""

import pytest

from harness.network import require_namespaces
from harness.processes import run_script

from .scenario import FAULTS

pytestmark = pytest.mark.slow(1)

FULL = ["frozen", "bookies", "brokers"]
LONG = [name for name in [*FAULTS, "tolerated", "impaired", "full-cpu"] if name not in FULL]


@pytest.mark.parametrize("fault", [*FULL, *(pytest.param(name, marks=pytest.mark.long) for name in LONG)])
def test_fault(binary: str, etcd: str, fault: str) -> None:
    require_namespaces()
    run_script("e2e.partitions.scenario", binary, fault, "--etcd", etcd)
