"""Tests the RocketMQ protocol end to end. The cases are in rocketmq_tests/; further arguments go to pytest.

`reference -k recorded --record` records the results of Apache RocketMQ again.
"""

import sys

from bench import apache_rocketmq
from protocols.common import REFERENCE
from protocols.runner import main

if __name__ == "__main__":
    if REFERENCE in sys.argv:
        apache_rocketmq.isolate()
    main("rocketmq_tests", __doc__, reference="Apache RocketMQ")
