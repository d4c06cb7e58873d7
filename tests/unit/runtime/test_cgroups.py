"""The cgroup of the daemon itself, which `expect_moves` writes to."""

from pathlib import Path

from worker.runtime.linux import cgroups

V1 = cgroups.Layout(1, (Path("/c/cpu,cpuacct"), Path("/c/pids")), has_swap_limit=False)
V2 = cgroups.Layout(2, (Path("/c"),), has_swap_limit=True)


def test_the_own_cgroup_of_version_1():
    """It is the one of the first hierarchy: `expect_moves` needs no more."""
    text = "9:name=systemd:/s\n8:pids:/p\n1:cpu,cpuacct:/system.slice/swarmd.service\n0::/\n"
    assert cgroups.own_directory(V1, text) == Path("/c/cpu,cpuacct/system.slice/swarmd.service")


def test_the_own_cgroup_of_version_2():
    """There is one line, without controllers; a path may contain colons."""
    assert cgroups.own_directory(V2, "0::/system.slice/a:b\n") == Path("/c/system.slice/a:b")


def test_a_cgroup_outside_of_the_namespace_is_none():
    """Its path leads upwards; nothing may be written elsewhere instead."""
    assert cgroups.own_directory(V2, "0::/../other\n") is None
    assert cgroups.own_directory(V1, "8:pids:/p\n") is None


def test_expecting_moves_changes_no_cgroup():
    """The process is written into the cgroup that it is in."""
    own = Path("/proc/self/cgroup")
    before = own.read_text()
    cgroups.expect_moves(cgroups.detect())
    assert own.read_text() == before
