"""Which kernel asks for a reboot, and that a daemon of a test cannot reboot its machine."""

import asyncio
import os
import socket

import pytest

from node.host import booting
from proto.errors import RuntimeFailedError
from proto.system.machine import LAB_REBOOTS_VARIABLE


@pytest.fixture(autouse=True)
def _without_programs(monkeypatch, tmp_path):
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.delenv(LAB_REBOOTS_VARIABLE, raising=False)


@pytest.mark.parametrize(
    ("running", "installed", "newer"),
    [
        ("6.1.0-9-amd64", "6.1.0-9-amd64 6.1.0-18-amd64", "6.1.0-18-amd64"),
        ("6.1.0-18-amd64", "6.1.0-9-amd64 6.1.0-18-amd64 6.1.0-20-rt-amd64", ""),
        ("6.12.9+deb13-amd64", "6.12.38+deb13-amd64", "6.12.38+deb13-amd64"),
        ("6.8.0-45-generic", "6.8.0-45-generic 6.11.0-8-generic", "6.11.0-8-generic"),
        ("6.6.8-hoster", "6.8.0-45-generic", ""),
        ("6.1.0-18-amd64", "", ""),
    ],
)
def test_newer_kernel_has_the_same_flavour(running, installed, newer):
    """Numbers are compared as numbers."""
    assert booting.find_newer_kernel(running, installed.split()) == newer


def test_process_that_is_no_system_service_cannot_reboot(monkeypatch):
    """It may have inherited the variable from one, as on a CI runner."""
    monkeypatch.setenv("SYSTEMD_EXEC_PID", str(os.getppid()))
    assert not booting.read_boot().is_rebootable
    with pytest.raises(RuntimeFailedError, match="not run by systemd"):
        asyncio.run(booting.request_reboot())


def test_system_service_reports_why_systemd_refuses(monkeypatch, tmp_path):
    """The only program on its path is a script of this test."""
    (program := tmp_path / "systemctl").write_text('#!/bin/sh\necho "$* is inhibited" >&2; exit 1')
    program.chmod(0o755)
    monkeypatch.setattr(os, "getppid", lambda: 1)
    monkeypatch.setenv("SYSTEMD_EXEC_PID", str(os.getpid()))
    assert booting.read_boot().is_rebootable
    with pytest.raises(RuntimeFailedError, match=r"^systemctl reboot: reboot is inhibited$"):
        asyncio.run(booting.request_reboot())


def test_daemon_in_a_lab_asks_the_lab(monkeypatch, tmp_path):
    """It fails at once if nobody listens."""
    os.mkfifo(pipe := tmp_path / "reboots")
    monkeypatch.setenv(LAB_REBOOTS_VARIABLE, str(pipe))
    with pytest.raises(OSError, match="No such device"):
        asyncio.run(booting.request_reboot())
    with os.fdopen(os.open(pipe, os.O_RDONLY | os.O_NONBLOCK)) as lab:
        asyncio.run(booting.request_reboot())
        assert lab.read() == f"{socket.gethostname()}\n"
