"""Runs these tests against Apache RocketMQ, in a network namespace that has only loopback. Arguments go to pytest.

`-k recorded --record` records its results again.
"""

import sys
from pathlib import Path

import pytest

from benchmarks import apache_rocketmq

if __name__ == "__main__":
    apache_rocketmq.isolate()
    sys.exit(pytest.main([str(Path(__file__).parent), "--reference", *sys.argv[1:]]))
