"""The tests of a copy's file system, with each distribution's own kernel and btrfs-progs."""

import importlib
import subprocess
import tarfile
from pathlib import Path

ROOT = Path(__file__).parents[3]
FOLDER = "tests/integration/replication"
TESTS = [f"{FOLDER}/test_{name}.py" for name in ("image", "nested", "space")]
SUPPORT = (f"{FOLDER}/images.py", "tests/support/needs.py")
PYTEST_MODULES = ("pytest", "_pytest", "py", "pluggy", "iniconfig", "pygments")


def write_archive(path):
    """Pack the tests with pytest, which is pure Python."""
    with tarfile.open(path, "w") as archive:
        for name in (*TESTS, *SUPPORT):
            archive.add(ROOT / name, name)
        for name in PYTEST_MODULES:
            file = Path(importlib.import_module(name).__file__)
            source = file.parent if file.stem == "__init__" else file
            archive.add(source, source.name)


def test_copies_work_with_the_installed_package(installed, host, tmp_path):
    """Kernels differ even in what a successful call returns."""
    installed.install(host, "e2fsprogs")
    write_archive(archive := tmp_path / "tests.tar")
    script = (
        'cd "$(mktemp -d -p /var/tmp)"; trap \'rm -r "$PWD"\' EXIT; tar -x; '
        "/usr/lib/swarm/bin/python3 -m pytest -q --tb=short --disable-warnings --basetemp=files "
        + " ".join(TESTS)
    )
    command = installed.host(host).enter(["sh", "-ec", script])
    done = subprocess.run(command, input=archive.read_bytes(), capture_output=True, check=False)
    output = (done.stdout + done.stderr).decode(errors="replace")
    assert done.returncode == 0, output
    assert "skipped" not in output
