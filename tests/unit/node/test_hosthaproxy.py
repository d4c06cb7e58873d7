"""The distribution's HAProxy counts as idle only if it runs and has no TCP or UDP socket."""

import socket
import subprocess

import pytest

from node.host.hosthaproxy import SERVICE_CGROUP, is_haproxy_idle
from worker.runtime.linux.cgroups import Layout


@pytest.mark.parametrize(
    ("family", "kind", "is_idle"),
    [
        (socket.AF_UNIX, socket.SOCK_STREAM, True),
        (socket.AF_INET, socket.SOCK_STREAM, False),
        (socket.AF_INET, socket.SOCK_DGRAM, False),
    ],
)
def test_service_is_idle_without_an_ip_socket(tmp_path, family, kind, is_idle):
    """Debian's configuration has only a unix socket. A stopped service needs no advice."""
    layout = Layout(2, (tmp_path,), has_swap_limit=True)
    assert not is_haproxy_idle(layout)
    cgroup = tmp_path / SERVICE_CGROUP.lstrip("/")
    cgroup.mkdir(parents=True)
    with socket.socket(family, kind) as listener:
        listener.bind("" if family == socket.AF_UNIX else ("127.0.0.1", 0))
        if kind == socket.SOCK_STREAM:
            listener.listen()
        quiet = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
        with subprocess.Popen(
            ["cat"], stdin=subprocess.PIPE, pass_fds=[listener.fileno()], **quiet
        ) as process:
            (cgroup / "cgroup.procs").write_text(f"{process.pid}\n")
            assert is_haproxy_idle(layout) == is_idle
    assert not is_haproxy_idle(layout)
