"""A standalone server whose ledgers have ten entries."""

import pytest

from harness.presets import standalone, variables

from .case import Case


@pytest.fixture(scope="module")
def server(binary, tmp_path_factory):
    started = standalone(binary, tmp_path_factory.mktemp("standalone"), "kafka mqtt amqp rocketmq")
    started.environment |= variables("standalone_offload", removal_grace_s="0", settle_s="1", sweep_interval_s="1")
    with started:
        yield started


@pytest.fixture
def case(server, tmp_path):
    with Case(server, tmp_path / "backups") as created:
        yield created
