"""Runs each part of main.py."""

import pytest

from harness import tools
from harness.processes import run_script

pytestmark = [pytest.mark.full, pytest.mark.slow(4)]
PROGRAMS = {
    "systemd": ["systemd-analyze"],
    "compose": ["docker-compose", "weed"],
    "chart": ["helm", "kube-apiserver", "docker-compose", "weed"],
    "rollout": ["helm", "kube-apiserver", "kube-controller-manager"],
}
NESTED_NAMESPACES = "bwrap --dev-bind / / --unshare-net --unshare-pid --proc /proc bwrap --dev-bind / / --unshare-user true"


@pytest.mark.parametrize("part", PROGRAMS)
def test_deployment(binary: str, part: str) -> None:
    tools.require("bwrap", "busybox", "openssl")
    if not tools.succeeds(*NESTED_NAMESPACES.split()):
        raise tools.NotPossible("the deployment files need user, network and process namespaces")
    tools.require(*PROGRAMS[part])
    run_script("e2e.deploy.main", binary, tools.install_etcd("3.6"), part)
