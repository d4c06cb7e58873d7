"""The tutorial, followed by somebody who has a bare Debian and the package."""

import shutil

import pytest

from tests.docs.pages import follow, steps_of
from tests.long.machines.whole import build_package, whole_lab

pytestmark = pytest.mark.integration


def test_a_new_user_can_follow_the_tutorial(suite, tmp_path):
    """The tutorial's lab runs inside the bare machine."""
    with whole_lab("new", tmp_path, "--managers", 1, "--workers", 0, suite=suite) as lab:
        machine = lab.lab.host("m1")
        shutil.copy(build_package(), machine.run)
        lab.on("m1", "mv /run/swarm/*.deb /root; apt-get update")
        # Unlike a real machine's, its root is an overlay, on which containers cannot have theirs.
        lab.on("m1", "cd /var/lib; mkdir swarm/lab swarm-lab; mount --bind swarm/lab swarm-lab")
        steps = list(steps_of("tutorial.md"))
        assert steps[0].command.startswith("apt-get")
        follow(
            steps, lambda line: machine.exec("sh", "-c", f"cd; {line}", timeout=900, check=False)
        )
