"""Opens the ports of all protocols."""

import pytest


@pytest.fixture(scope="session")
def protocol_under_test() -> str:
    return "kafka mqtt amqp nsq rocketmq"
