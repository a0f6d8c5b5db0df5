"""Runs one scenario inside a platform that `platforms/run` has started. `test_platforms.py` prepares both."""

import os
import sys

from . import compose, events, functions, secure_releases, units, upgrades

SCENARIOS = {
    "short": events.on_one_node,
    "events": events.on_three_nodes,
    "upgrade": upgrades.check,
    "secure": secure_releases.check,
    "compose": compose.check,
    "standalone": compose.check_standalone,
    "functions": functions.on_kubernetes,
    "compose-functions": functions.on_docker,
    "units": units.check,
}

if __name__ == "__main__":
    # The user's own settings could name another cluster or engine.
    for name in [it for it in os.environ if it.startswith(("DOCKER_", "HELM_", "XDG_")) or it.lower().endswith("_proxy")]:
        del os.environ[name]
    os.environ["HOME"] = os.environ["PLATFORM"]
    os.chdir(os.environ["PLATFORM"])
    SCENARIOS[sys.argv[1]]()
