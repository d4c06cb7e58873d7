"""System calls work with and without Python's own functions for them."""

import os
import re
import signal
import subprocess

import pytest

from proto.system import linux
from tests.support.packages import PACKAGES, ROOT


@pytest.fixture(params=["as built", "as conda-forge builds it"])
def _python(request, monkeypatch):
    if request.param != "as built":
        for name in ("memfd_create", "pidfd_open", "copy_file_range"):
            monkeypatch.delattr(os, name, raising=False)
        monkeypatch.delattr(signal, "pidfd_send_signal", raising=False)


@pytest.mark.usefixtures("_python")
def test_memory_file_is_copied_and_sealed():
    """The copy begins at the offset, and a sealed file rejects writes."""
    source, target = linux.memfd_create("a", is_sealable=True), linux.memfd_create("b")
    assert not os.get_inheritable(source)
    os.write(source, b"abcdef")
    assert linux.copy_file_range(source, target, 3, 2) == 3
    assert os.pread(target, 10, 0) == b"cde"
    linux.seal(source)
    with pytest.raises(PermissionError):
        os.write(source, b"x")
    os.close(source)
    os.close(target)


@pytest.mark.usefixtures("_python")
def test_process_is_signalled_by_its_pidfd():
    """After its exit the error is the usual one."""
    with subprocess.Popen(["sleep", "100"]) as process:
        descriptor = linux.pidfd_open(process.pid)
        linux.pidfd_send_signal(descriptor, signal.SIGKILL)
    assert process.returncode == -signal.SIGKILL
    with pytest.raises(ProcessLookupError):
        linux.pidfd_send_signal(descriptor, signal.SIGKILL)
    os.close(descriptor)


def test_no_module_uses_what_portable_builds_lack():
    """They have to go through `proto.system.linux`."""
    lacking = re.compile(
        r"\b(os\.(memfd_create|MFD_|pidfd_open|P_PIDFD|copy_file_range)"
        r"|signal\.pidfd_send_signal|fcntl\.F_(SEAL_|ADD_SEALS|GET_SEALS))"
    )
    paths = (path for package in PACKAGES for path in (ROOT / package).rglob("*.py"))
    users = [str(path.relative_to(ROOT)) for path in paths if lacking.search(path.read_text())]
    assert users == ["proto/system/linux.py"]
