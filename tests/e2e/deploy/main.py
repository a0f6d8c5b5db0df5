"""Checks the deployment files, and runs what they describe without a container engine.

    tests/py e2e.deploy.main BINARY ETCD compose|systemd|chart|rollout

ETCD is an etcd 3.6. The other programs, which test_deploy.py lists, come from PATH.
The script restarts itself in private network, mount and process namespaces. The files' fixed ports therefore cannot
collide with anything, no traffic can leave, and no process outlives the test.
"""

import os
import subprocess
import sys
import tempfile
import traceback
from pathlib import Path

from . import chart, compose, rollout, units
from .sandbox import Sandbox

PARTS = {"compose": compose.check, "systemd": units.check, "chart": chart.check, "rollout": rollout.check}


def main() -> None:
    binary, etcd, part = sys.argv[1:]
    if "GEMINGA_TEST_SANDBOX" not in os.environ:
        with tempfile.TemporaryDirectory() as work:
            Path(work, "hosts").touch()
            isolate = ["bwrap", "--dev-bind", "/", "/", "--unshare-net", "--unshare-pid", "--die-with-parent"]
            isolate += ["--proc", "/proc", "--ro-bind", f"{work}/hosts", "/etc/hosts"]
            environment = {name: value for name, value in os.environ.items() if not name.lower().endswith("_proxy")}
            status = subprocess.call(
                [*isolate, sys.executable, *sys.orig_argv[1:]], env=environment | {"GEMINGA_TEST_SANDBOX": work}
            )
        sys.exit(status)
    sandbox = Sandbox(Path(os.environ["GEMINGA_TEST_SANDBOX"]), Path(binary).resolve(), Path(etcd).resolve())
    try:
        PARTS[part](sandbox)
    except Exception:
        sandbox.print_logs()
        traceback.print_exc(limit=5, chain=False)
        sys.exit(1)


if __name__ == "__main__":
    main()
