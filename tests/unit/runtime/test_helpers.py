"""The cgroups from which helper processes are moved; tests/long/machines uses systemd."""

from pathlib import Path

from worker.runtime.linux.daemon_cgroup import unit_cgroups

TOP = Path("/c")
UNIT = "system.slice/swarmd.service"


def test_unit_is_found_in_each_hierarchy_that_has_it():
    """Version 2 has one hierarchy; in version 1 systemd does not use all."""
    assert unit_cgroups(f"0::/{UNIT}\n", TOP, is_unified=True) == {TOP: TOP / UNIT}
    assert unit_cgroups(f"0::/{UNIT}/.control\n", TOP, is_unified=True) == {TOP: TOP / UNIT}
    hybrid = f"3:cpuset:/\n2:cpu,cpuacct:/{UNIT}\n1:name=systemd:/{UNIT}\n0::/{UNIT}\n"
    assert unit_cgroups(hybrid, TOP, is_unified=False) == {
        TOP / name: TOP / name / UNIT for name in ("cpu,cpuacct", "systemd", "unified")
    }


def test_login_session_is_no_unit():
    """Its other processes are the user's."""
    assert unit_cgroups("0::/user.slice/session-1.scope\n", TOP, is_unified=True) == {}
