"""Containers that mount the API socket, under Docker's path or ours, and `ssh://` addresses."""

import os
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from worker.runtime.dockersocket import installed_dockerd

SWARM = Path(sys.executable).with_name("swarm")


def ping(node, container, target):
    """Ask through the very file that a container sees; return the status line."""
    pid = node.api.api.inspect_container(container)["State"]["Pid"]
    with socket.socket(socket.AF_UNIX) as connection:
        connection.settimeout(60)
        connection.connect(f"/proc/{node.host.init_pid}/root/proc/{pid}/root{target}")
        connection.sendall(b"GET /_ping HTTP/1.0\r\n\r\n")
        return connection.recv(1000).splitlines()[0]


def test_mounted_sockets_work_after_restarts(node):
    """A task and a standalone container keep their processes, and their mounts do not pile up."""
    if not installed_dockerd():
        node.host.exec("rm", "-f", "/run/docker.sock")
    node.create("proxy", "--mount", "type=bind,src=/var/run/docker.sock,dst=/api.sock,readonly")
    mount = ("-v", "/run/swarm/docker.sock:/api.sock")
    node.docker("run", "-d", "--name", "alone", "--read-only", *mount, "bb:1", "sleep", "1000")
    running = node.wait_running("proxy", 1)
    task = node.tasks("proxy")[0]["Status"]["ContainerStatus"]["ContainerID"]
    assert node.api.api.inspect_container(task)["Mounts"][0]["Source"] == "/var/run/docker.sock"
    for signal in ("KILL", "TERM"):
        node.host.kill_daemon(signal)
        node.start_daemon()
        for container, mode in ((task, "ro"), ("alone", "rw")):
            assert ping(node, container, "/api.sock") == b"HTTP/1.0 200 OK"
            mounts = node.docker("exec", container, "grep", "api.sock", "/proc/self/mountinfo")
            (line,) = mounts.stdout.splitlines()
            assert line.split()[5].startswith(mode)
            assert "shared:" not in line
    assert node.wait_running("proxy", 1) == running


def test_remounted_socket_keeps_its_owner_in_a_user_namespace(bare_node, rootfs):
    """The container's root may use the new socket, like the first one."""
    bare_node.host.root.chmod(0o711)
    bare_node.start_daemon("--userns-remap", "default")
    bare_node.docker("import", str(rootfs), "bb:1")
    mount = ("-v", f"{bare_node.host.socket}:/api.sock")
    bare_node.docker("run", "-d", "--name", "one", *mount, "bb:1", "sleep", "1000")
    owner = ("exec", "one", "stat", "-c", "%u", "/api.sock")
    before = bare_node.docker(*owner).stdout
    bare_node.host.kill_daemon()
    bare_node.start_daemon("--userns-remap", "default")
    assert ping(bare_node, "one", "/api.sock") == b"HTTP/1.0 200 OK"
    assert bare_node.docker(*owner).stdout == before


@pytest.fixture
def through_ssh(idle_node, tmp_path):
    """Run a client whose `ssh` runs its command in the node; tests/long/machines uses sshd."""
    ssh = tmp_path / "ssh"
    enter = " ".join(idle_node.host.enter(["sh", "-c"]))
    ssh.write_text(f'#!/bin/sh\nfor last; do :; done\nexec {enter} "$last"\n')
    ssh.chmod(0o755)
    environment = idle_node.host.environment
    environment["PATH"] = f"{tmp_path}{os.pathsep}{environment['PATH']}"

    def run(*arguments, **more):
        return subprocess.run(
            [SWARM, *arguments],
            env=environment,
            capture_output=True,
            timeout=120,
            **more,
            check=False,
        )

    return run


@pytest.mark.capability("SSH access")
def test_swarm_connects_through_ssh(through_ssh, rootfs):
    """Requests and uploads pass `system dial-stdio`; a wrong socket is named."""
    done = through_ssh("-H", "ssh://node", "image", "import", str(rootfs), "far:1")
    assert done.returncode == 0, done.stderr
    assert b"far" in through_ssh("-H", "ssh://root@node:22", "image", "ls").stdout
    done = through_ssh("-H", "ssh://node/run/none.sock", "image", "ls")
    assert done.returncode == 1
    assert b"unix:///run/none.sock. Is swarmd running?" in done.stderr
    assert b"Check that you can log in with ssh" in done.stderr
