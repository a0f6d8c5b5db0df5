"""Tests the Kafka protocol end to end. The cases are in kafka_tests/; further arguments go to pytest, such as `-k streams`."""

import argparse
import os
import signal
import sys
from pathlib import Path

import pytest


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, allow_abbrev=False)
    parser.add_argument("binary", help="the geminga binary, or `apache` to run the cases that apply against Apache Kafka")
    parser.add_argument("--long", action="store_true", help="run the long cases instead: tools, Streams, Connect and ten kills")
    args, rest = parser.parse_known_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    cases = Path(__file__).with_name("kafka_tests")
    status = pytest.main([str(cases), f"--binary={args.binary}", "-m", "long" if args.long else "not long", *rest])
    sys.stdout.flush()
    # The client libraries' threads can hang or crash while the interpreter shuts down.
    os._exit(status)


if __name__ == "__main__":
    main()
