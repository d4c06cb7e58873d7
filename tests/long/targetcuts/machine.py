"""A VM with an ext4 disk for a backup target. Only one port of the loopback leads to it."""

import os
import shutil
import subprocess
import sys
import sysconfig
from pathlib import Path

from lab.vm.disks import Release
from lab.vm.qemu import QEMU
from tests.long.machines.environments import PYTHON_VERSION, conda_program
from tests.support import needs
from tests.support.ports import free_port
from tests.support.sshd import create_key

CHECKOUT = Path(os.environ.get("SWARM_CHECKOUT") or Path(__file__).parents[3])
AGENT = Path(__file__).with_name("agent.py")
# Names reach the disk within a second, and unsynced data never does, however slow the machine is.
_INIT = """
mount -o remount,rw /
echo 360000 >/proc/sys/vm/dirty_expire_centisecs
mount -t ext4 -o commit=1,noauto_da_alloc /dev/vdc /srv
modprobe virtio_net
ip address add 10.0.2.15/24 dev eth0
ip link set eth0 up
mkdir -p /run/sshd
export PATH=/mnt:/usr/sbin:/usr/bin PYTHONPATH=/mnt/code:/mnt/packages
"""
_SERVERS = {
    "directory": "exec /mnt/python/bin/python /mnt/agent.py 10.0.2.15 7000",
    "sftp": "exec /usr/sbin/sshd -Def /dev/null -h /mnt/key -o AuthorizedKeysFile=/mnt/key.pub"
    " -o StrictModes=no -o 'Subsystem=sftp internal-sftp'",
}


class Machine:
    """`target` has the fields of the target, and `port` is that of its agent."""

    def __init__(self, directory, kind):
        self._directory, self._kind, self._vm, self._agent = directory, kind, None, None
        self.port, self._ssh_port = free_port(), free_port()
        with (release := Release("bookworm", print)).locked():
            self._system, self._boot = release.disk(None), release.boot_files()
        (files := directory / "files").mkdir()
        (files / "init").write_text(_INIT + _SERVERS[kind])
        if kind == "directory":
            _copy_agent(files)
            self.target = {"url": "/srv/prod"}
        else:
            key = create_key(files / "key")
            self.target = {
                "url": f"sftp://root@127.0.0.1:{self._ssh_port}/srv/prod",
                "ssh_key": key.read_text(),
                "host_keys": f"[127.0.0.1]:{self._ssh_port} {(files / 'key.pub').read_text()}",
            }
        for options in (("-d", files, "files.img", "2G"), ("target.img", "1G")):
            subprocess.run(("mke2fs", "-q", "-t", "ext4", *options), cwd=directory, check=True)
        shutil.rmtree(files)

    def start(self):
        """Boot. Only the target's disk keeps its changes."""
        ports = f"{self.port}-:7000" if self._kind == "directory" else f"{self._ssh_port}-:22"
        # lab/vm/qemu.py explains the options for emulation.
        options = (
            "root=/dev/vda console=ttyS0 quiet net.ifnames=0 no_timer_check norandmaps"
            ' clearcpuid=cx16 init=/bin/sh -- -ec "mount -r /dev/vdb /mnt; . /mnt/init"'
        )
        command = (
            *(QEMU, "-accel", "tcg", "-m", "1536", "-nodefaults", "-display", "none"),
            *("-kernel", self._boot[0], "-initrd", self._boot[1], "-append", options),
            *("-drive", f"file={self._system},format=raw,if=virtio,snapshot=on"),
            *("-drive", "file=files.img,format=raw,if=virtio,readonly=on"),
            *("-drive", "file=target.img,format=raw,if=virtio,cache=unsafe"),
            *("-netdev", f"user,id=net,restrict=on,hostfwd=tcp:127.0.0.1:{ports}"),
            *("-device", "virtio-net-pci,netdev=net,romfile=", "-serial", "file:console.log"),
        )
        self._vm = subprocess.Popen(command, cwd=self._directory)
        if self._kind == "sftp":
            command = (sys.executable, "-P", AGENT, "127.0.0.1", str(self.port))
            with (self._directory / "agent.log").open("a") as log:
                variables = os.environ | {"PYTHONPATH": str(CHECKOUT)}
                self._agent = subprocess.Popen(command, env=variables, stderr=log)

    def cut_power(self):
        """Lose what the VM has not written to its disk."""
        for process in filter(None, (self._vm, self._agent)):
            process.kill()
            process.wait(60)


def _copy_agent(files):
    shutil.copytree(
        conda_program("python", PYTHON_VERSION).parents[1], files / "python", symlinks=True
    )
    for path in (AGENT, needs.program("restic"), needs.program("rclone")):
        shutil.copy(path, files)
    unused = shutil.ignore_patterns("mypy*", "playwright", "botocore")
    shutil.copytree(sysconfig.get_path("purelib"), files / "packages", ignore=unused)
    for package in CHECKOUT.glob("*/__init__.py"):
        shutil.copytree(package.parent, files / "code" / package.parent.name)
