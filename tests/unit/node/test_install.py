"""The files of `swarmd --install-units`, and the checks at the daemon's start."""

import os
from pathlib import Path

import pytest

from node.install import requirements
from node.install.installing import writable_by_others
from node.install.report import explain
from node.install.units import MARK, UNITS, planned_files
from proto.errors import InvalidError
from tests.support.packages import ROOT

TEXTS = {path.name: path.read_text() for path in (ROOT / "node/install/files").iterdir()}


def planned(environment):
    """Return the texts of an installation in a virtual environment, by file name."""
    files = planned_files(TEXTS, f"{environment}/bin", [environment, "/usr"], "")
    return {Path(file.path).name: file.text for file in files}


def test_units_run_the_programs_of_the_installation():
    """No path of the Debian package is left, and scripts keep their first line."""
    texts = planned("/opt/v")
    assert "ExecStart=/opt/v/bin/swarmd $SWARMD_OPTIONS\n" in texts["swarmd.service"]
    assert "exec /opt/v/bin/swarmd --shutdown" in texts["swarm-shutdown.service"]
    assert texts["docker"].startswith(f"#!/bin/sh\n{MARK}")
    assert [name for name, text in texts.items() if "/usr/bin/swarm" in text] == []
    assert [name for name, text in texts.items() if "/usr/lib/swarm" in text] == []


@pytest.mark.parametrize("path", ["/root/v", "/home/a/v", "/run/user/0/v", "/tmp/v", "/var/tmp/v"])
def test_backup_unit_sees_an_installation_in_a_hidden_directory(path):
    """It hides home and temporary directories otherwise."""
    assert f"BindReadOnlyPaths={path}\n" in planned(path)["swarm-backup.service"]


@pytest.mark.parametrize("path", ["/opt/v", "/var/lib/v", "/homes/v"])
def test_backup_unit_has_no_mount_for_a_visible_installation(path):
    """The unit stays as the package has it."""
    assert "BindReadOnlyPaths" not in planned(path)["swarm-backup.service"]


@pytest.mark.parametrize("path", ["/opt/a b", "/opt/100%", "/opt/$x", "/opt/it's"])
def test_paths_that_systemd_would_interpret_are_rejected(path):
    """The error names the remedy."""
    with pytest.raises(InvalidError, match="PIPX_HOME"):
        planned(path)


@pytest.mark.parametrize("unit", UNITS)
def test_package_has_the_same_units(unit):
    """There is one source."""
    assert (ROOT / "packaging" / unit).samefile(ROOT / "node/install/files" / unit)


def test_directory_that_others_can_write_to_is_found(tmp_path):
    """Whoever can replace the program would become root."""
    (tmp_path / "swarmd").touch()
    tmp_path.chmod(0o777)
    assert writable_by_others(tmp_path / "swarmd") in {tmp_path, tmp_path / "swarmd"}
    assert writable_by_others(Path("/bin/sh").resolve()) is None


@pytest.mark.parametrize(
    ("release", "is_named"),
    [("5.15.0-91-generic", True), ("5.4.0", True), ("5.16-rc1", False), ("6.1.0-18-amd64", False)],
)
def test_kernel_without_egress_hook_is_named(monkeypatch, release, is_named):
    """Without `nft`, which could find a backport, the version decides."""
    monkeypatch.setattr(os, "uname", lambda: os.uname_result(("Linux", "n", release, "", "")))
    monkeypatch.setenv("PATH", "/nowhere")
    problem = requirements.mesh_problem()
    assert is_named == (problem is not None and "Linux 5.16" in problem.what)


def test_missing_link_kind_is_a_warning():
    """Containers in the host's network would still run."""
    (problem,) = requirements.link_problems(lambda kind: kind != "vxlan")
    assert "modprobe vxlan" in problem.remedy
    assert not problem.is_fatal


def test_bug_is_reported_with_its_place():
    """One line replaces the traceback."""
    with pytest.raises(KeyError) as raised:
        {}.pop("x")
    assert f"internal error in {__file__}:" in explain(ExceptionGroup("", [raised.value]))
