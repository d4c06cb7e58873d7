"""A memory reservation reaches the OCI spec, and on cgroup v2 the parent cgroup too."""

import shutil

import pytest

from worker.runtime.api import ContainerLimits
from worker.runtime.linux.cgroups import Layout
from worker.runtime.linux.reservations import ParentProtection
from worker.runtime.spec.hostfacts import HostFacts
from worker.runtime.spec.limits import resources_of


def create_cgroups(root, reserved):
    """Create directories with a `memory.low` each."""
    for path, value in reserved.items():
        (root / path).mkdir()
        (root / path / "memory.low").write_text(f"{value}\n")


@pytest.mark.parametrize("version", [1, 2])
def test_reservation_is_in_the_oci_spec(version):
    """Runtimes write it to `memory.soft_limit_in_bytes` or `memory.low`, also without a limit."""
    limits = ContainerLimits(memory_reservation_bytes=48 << 20)
    resources = resources_of(limits, HostFacts(cgroup_version=version))
    assert resources["memory"] == {"reservation": 48 << 20}


def test_parent_has_the_sum_of_the_reservations(tmp_path):
    """From the daemon's start on, and after a container comes or goes."""
    create_cgroups(tmp_path, {"swarm": 0, "swarm/a": 4096, "swarm/b": 0, "own": 0, "own/d": 4096})
    protection = ParentProtection(Layout(2, (tmp_path,), has_swap_limit=True), "/swarm")
    low = tmp_path / "swarm/memory.low"
    assert low.read_text() == "4096"
    create_cgroups(tmp_path, {"swarm/c": 8192})
    cgroups = ("/swarm/a", "/swarm/b", "/swarm/c", "/swarm/gone", "/own/d")
    assert list(filter(protection.covers, cgroups)) == ["/swarm/a", "/swarm/c"]
    protection.update()
    assert low.read_text() == "12288"
    shutil.rmtree(tmp_path / "swarm/a")
    protection.update()
    assert low.read_text() == "8192"


def test_parent_is_left_alone_without_reservations(tmp_path):
    """An administrator may have set its value."""
    create_cgroups(tmp_path, {"swarm": 4096, "swarm/a": 0})
    ParentProtection(Layout(2, (tmp_path,), has_swap_limit=True), "/swarm")
    assert (tmp_path / "swarm/memory.low").read_text() == "4096\n"
