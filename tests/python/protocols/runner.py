"""The command line of a protocol's tests."""

import argparse
import os
import signal
import sys
from pathlib import Path

import pytest

from .common import REFERENCE

HERE = Path(__file__).parent


def main(package: str, description: str, reference: str) -> None:
    parser = argparse.ArgumentParser(description=description, allow_abbrev=False)
    parser.add_argument("binary", help=f"the geminga binary, or `{REFERENCE}` to run the cases that apply against {reference}")
    parser.add_argument("--long", action="store_true", help="run the long cases instead: other tools and ten kills")
    args, rest = parser.parse_known_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    options = ["-c", str(HERE / "pytest.ini"), f"--rootdir={HERE.parent}", "-p", "protocols.fixtures", f"--binary={args.binary}"]
    status = pytest.main([str(HERE.parent / package), *options, "-m", "long" if args.long else "not long", *rest])
    sys.stdout.flush()
    # The client libraries' threads can hang or crash while the interpreter shuts down.
    os._exit(status)
