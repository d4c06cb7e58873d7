"""A simulated host: network, mount, PID, UTS and IPC namespaces, and a directory for its files.

The first process of a host is an init process (tini) that adopts orphans, so that containers
outlive a killed `swarmd` as they do on a real machine. When the init process ends, the kernel ends
all other processes of the host and removes its mounts and links. `Host.stop` also removes what the
kernel leaves: the control groups and the directory. Nothing here changes the links, rules and
mounts of the machine itself.

All hosts of a lab are connected to one switch. A host that is used alone has a switch of its own,
whose namespace stands for the network outside.
"""

from __future__ import annotations

import contextlib
import os
import signal
import socket
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

from lab.cgroups import (
    CGROUP_PREFIX,
    joining,
    make_cgroup,
    remove_cgroup,
    remove_stale_cgroups,
    thaw,
)
from lab.processes import (
    ProcessRef,
    bearing,
    command_name,
    first_child,
    outer,
    spawn,
    wait_for,
)
from lab.switch import CLIENT_ADDRESS, Switch
from proto.errors import RuntimeFailedError
from proto.system.machine import LAB_REBOOTS_VARIABLE
from worker.files import tree

__all__ = ["CLIENT_ADDRESS", "HOST_ADDRESS", "SHUTDOWN_SECONDS_MAX", "Host"]

HOST_ADDRESS = "10.77.0.1"
SHUTDOWN_SECONDS_MAX = 900.0
_INIT = "tini"
_SYSTEMD = "systemd"
_PING_SECONDS_MAX = 5.0
# These variables of the user's shell choose another daemon than that of the host.
_OTHER_DAEMONS = frozenset(
    {"SWARM_HOST", "DOCKER_CONTEXT", "DOCKER_TLS_VERIFY", "DOCKER_CERT_PATH"}
)

# Hides the unified hierarchy of a machine with both versions of control groups, since crun
# refuses to work if it finds both. What it writes in its place ends with the host.
_ONE_HIERARCHY = """
if umount /sys/fs/cgroup/unified 2>/dev/null; then
    mount -t tmpfs -o mode=755 tmpfs /sys/fs/cgroup/unified
fi
"""
# This script runs inside the new namespaces. It also makes the Engine API's socket available at its
# usual paths. Mounts are shared within the host, as systemd makes them on a real machine: what a
# container unmounts there may reach the node. The machine's own mounts were cut off before.
_SETUP = f"""
set -e
hostname "$1"
{_ONE_HIERARCHY}
mount -t tmpfs -o mode=755 tmpfs /run
mkdir /run/swarm
ln -s "$2" /run/swarm/docker.sock
ln -s "$2" /run/docker.sock
if [ -n "$3" ]; then mount --bind "$3" /etc/hosts; fi
mount --make-rshared /
ip link set lo up
exec {_INIT} -s -- sleep infinity
"""
# The same for a host with a root file system of its own: an overlay over the tree "$4", which stays
# as it is. The lab's directories are mounted where a daemon that is installed there has its files.
# The host sees its own control group "$7" as the root, so that each daemon may call its group
# `swarm`. The kernel's settings are read-only but for those of its network, since the scripts of
# packages would change them for the whole machine. A host that has systemd boots with it.
_SETUP_WHOLE = f"""
set -e
hostname "$1"
mkdir -p "$5/changes" "$5/work" "$5/root"
mount -t overlay -o "lowerdir=$4,upperdir=$5/changes,workdir=$5/work" overlay "$5/root"
cd "$5/root"
mkdir -p var/lib/swarm .machine
mount -t proc proc proc
mount -t sysfs -o ro sysfs sys
mount --bind proc/sys proc/sys
mount --bind proc/sys/net proc/sys/net
mount -o remount,bind,ro "$PWD/proc/sys"
if [ -e /sys/fs/cgroup/cgroup.procs ]; then
    mount --bind "/sys/fs/cgroup$7" sys/fs/cgroup
else
    mount -t tmpfs -o mode=755 tmpfs sys/fs/cgroup
    for top in /sys/fs/cgroup/*; do
        if [ -L "$top" ]; then cp -P "$top" ".$top"; continue; fi
        if [ "$top" != /sys/fs/cgroup/unified ]; then mount --bind --mkdir "$top$7" ".$top"; fi
    done
    export SYSTEMD_PROC_CMDLINE="systemd.unified_cgroup_hierarchy=0 \
        systemd.legacy_systemd_cgroup_controller=1 SYSTEMD_CGROUP_ENABLE_LEGACY_FORCE=1"
fi
mount -t tmpfs -o mode=755 tmpfs dev
cp -a /dev/null /dev/zero /dev/full /dev/random /dev/urandom /dev/tty /dev/fd /dev/std* dev/
if [ -d /dev/net ]; then cp -a /dev/net dev/; fi
mkdir -m 1777 dev/pts dev/shm
mount -t devpts -o newinstance,ptmxmode=666,gid=5,mode=620 devpts dev/pts
ln -s pts/ptmx dev/ptmx
mount -t tmpfs -o mode=755 tmpfs run
mkdir run/swarm run/lock
cp "$(command -v {_INIT}-static)" run/{_INIT}
mount --bind "$(dirname "$2")" run/swarm
mount --bind "$6" var/lib/swarm
if [ -n "$3" ]; then cp --remove-destination "$3" etc/hosts; fi
ip link set lo up
pivot_root . .machine
cd /
umount --lazy .machine
rmdir .machine
if [ -x /sbin/init ] && [ -x /lib/systemd/{_SYSTEMD} ]; then
    container=swarm-lab exec /lib/systemd/{_SYSTEMD}
fi
exec /run/{_INIT} -s -- sleep infinity
"""


class Host:
    """One host. The machine can use the host's directories and its socket as well.

    Args:
        name: the host name.
        root: a directory for state and logs. It is made if it is missing, and removed by `stop`.
        address: the host's address on the switch.
        switch: the switch that the host shares with others; if None, the host gets its own.
        init: the host's init process, if the host runs already.
        cgroup_parent: the parent control group of the host's containers; if empty, a group whose
            name holds the ID of this process.
        hosts_file: a file to mount as /etc/hosts in the host; if None, the machine's is used.
        mark: a text in the environment of the host's processes, by which they can be found after
            the program that started them has ended.
        dies_with_us: whether the host ends with this program.
        system: the root file system of a Debian, for a host that has its own;
            None for one that shares the machine's. What is installed there stays in `root`.
        reboots: the pipe at which the daemon asks for its host's reboot; without one it cannot.
    """

    def __init__(
        self,
        name: str,
        root: Path,
        *,
        address: str = HOST_ADDRESS,
        switch: Switch | None = None,
        init: ProcessRef | None = None,
        cgroup_parent: str = "",
        hosts_file: Path | None = None,
        mark: str = "",
        dies_with_us: bool = True,
        system: Path | None = None,
        reboots: Path | None = None,
    ) -> None:
        self.name = name
        self.root = root
        self.address = address
        self.state = root / "state"
        self.run = root / "run"
        self.log = (root if system is None else root / "system/changes/var/log") / "swarmd.log"
        self.cgroup_parent = cgroup_parent or f"/{CGROUP_PREFIX}{name}-{os.getpid()}"
        self.init = init
        self._owns_switch = switch is None
        self._switch = switch or Switch()
        self._hosts_file = hosts_file
        self._mark = mark
        self._dies_with_us = dies_with_us
        self._system = system
        self._reboots = {} if reboots is None else {LAB_REBOOTS_VARIABLE: str(reboots)}
        self._holder: subprocess.Popen[bytes] | None = None
        self._daemon: subprocess.Popen[bytes] | None = None

    @property
    def socket(self) -> Path:
        """The path of the Engine API's socket, the same inside and outside of the host."""
        return self.run / "docker.sock"

    # ---------------------------------------------------------------- power

    def start(self) -> None:
        """Make the namespaces and the link to the switch."""
        remove_stale_cgroups()
        self.begin()
        self.connect()

    def begin(self) -> None:
        """Start to make the namespaces. `connect` waits until they are ready."""
        for directory in (self.state, self.run):
            directory.mkdir(parents=True, exist_ok=True)
        if self._owns_switch:
            self._switch.start(self._own_log)
        with self._own_log.open("ab") as output:
            self._holder = spawn(
                [
                    *self._own_cgroups(),
                    *("unshare", "--net", "--mount", "--pid", "--uts", "--ipc", "--fork"),
                    *("--kill-child", "--propagation", "private", "--mount-proc"),
                    *("sh", "-c", _SETUP if self._system is None else _SETUP_WHOLE, "setup"),
                    *(self.name, str(self.socket), str(self._hosts_file or "")),
                    *(str(self._system or ""), str(self.root / "system"), str(self.state)),
                    self.cgroup_parent,
                ],
                mark=self._mark,
                dies_with_us=self._dies_with_us,
                output=output,
            )

    def _own_cgroups(self) -> list[str]:
        """Return the start of a command line by which a whole machine gets its control groups."""
        if self._system is None:
            return []
        top = make_cgroup(self.cgroup_parent)
        return joining(top, ["unshare", "--cgroup", *self._as_member([])])

    def _as_member(self, command: Sequence[str]) -> list[str]:
        # In version 2 a group has either processes or controllers for its children.
        return joining(make_cgroup(f"{self.cgroup_parent}/init.scope"), command)

    @property
    def has_systemd(self) -> bool:
        """Whether the first process of the running host is systemd."""
        return command_name(self.init_pid) == _SYSTEMD

    @property
    def is_whole(self) -> bool:
        """Whether the host has a root file system of its own."""
        return self._system is not None

    @property
    def slowness(self) -> float:
        """The factor by which timeouts for this host's daemon are multiplied."""
        return 1.0

    @property
    def _own_log(self) -> Path:
        return self.root / "host.log"

    def connect(self) -> None:
        """Wait for the namespaces and connect them to the switch."""
        holder = self._holder
        assert holder is not None, "begin was called"

        def is_ready() -> bool:
            if holder.poll() is not None:
                said = self._own_log.read_text(errors="replace").strip()
                raise RuntimeFailedError(f"host {self.name} did not start: {said[-1000:]}")
            pid = first_child(holder.pid)
            return pid is not None and command_name(pid) in {_INIT, _SYSTEMD}

        wait_for(is_ready, f"host {self.name} did not start in time")
        pid = first_child(holder.pid)
        assert pid is not None, "init runs until it is told to end"
        self.init = ProcessRef.of(pid)
        self._switch.attach(self.name, pid, self.address)

    @property
    def is_up(self) -> bool:
        """Tell whether the host runs, with or without a daemon."""
        return self.init is not None and self.init.is_alive

    @property
    def init_pid(self) -> int:
        """The process ID that the host's init process has on the machine."""
        assert self.init is not None, "the host runs"
        return self.init.pid

    def restart(self) -> None:
        """Cut the host's power and start it again."""
        self.cut_power()
        self.start()

    def cut_power(self) -> None:
        """End all processes of the host at once, as a power failure does. Its files stay."""
        # `nsenter` waits outside for the program that it started in the host, and the kernel ends
        # the namespace only after both. If `nsenter` was stopped together with its program, both
        # would wait for ever, so end it here.
        for process in bearing(self._mark) if self._mark else ():
            process.kill()
        if self._daemon is not None:
            self._daemon.kill()
        if self.init is not None:
            init = self.init
            init.kill()
            thaw(self.cgroup_parent)
            wait_for(lambda: not init.is_alive, f"host {self.name} did not stop")
        elif self._holder is not None:
            self._holder.kill()  # its child goes with it
        for ours in (self._holder, self._daemon):
            if ours is not None:
                ours.wait(30)
        self.init = self._holder = self._daemon = None
        if self._owns_switch:
            self._switch.stop()
        elif self._switch.holder is not None and self._switch.holder.is_alive:
            self._switch.detach(self.name)
        wait_for(lambda: remove_cgroup(self.cgroup_parent), "the host's cgroups are in use")
        # On a real machine /run is in memory and lost with the power.
        with contextlib.suppress(OSError):
            tree.remove(self.run)

    def stop(self) -> None:
        """End the host, and remove its control groups and its directory."""
        self.cut_power()
        with contextlib.suppress(OSError):
            tree.remove(self.root)

    # ---------------------------------------------------------------- commands in the host

    def enter(self, command: Sequence[str], *options: str) -> list[str]:
        """Return the command line that runs `command` inside the host."""
        enter = ["nsenter", "-t", str(self.init_pid), "-m", "-u", "-i", "-n", "-p"]
        if self.is_whole:
            enter = self._as_member([*enter, "--cgroup"])
        return [*enter, *options, "--", *command]

    def enter_client(self, command: Sequence[str]) -> list[str]:
        """Return the command line that runs `command` in the client's network."""
        return self._switch.enter(command)

    @property
    def environment(self) -> dict[str, str]:
        """The environment for commands in the host, by which `docker` finds the host's daemon."""
        if self._system is not None:
            return {"PATH": "/usr/sbin:/usr/bin:/sbin:/bin", "HOME": "/root", "LC_ALL": "C.UTF-8"}
        kept = {key: value for key, value in os.environ.items() if key not in _OTHER_DAEMONS}
        return {**kept, "DOCKER_HOST": f"unix://{self.socket}", "PATH": path_inside()}

    def exec(
        self, *command: str, timeout: float = 60.0, check: bool = True
    ) -> subprocess.CompletedProcess[str]:
        """Run a command in the host and return its output.

        Raises:
            RuntimeFailedError: the command failed while `check` is set, or took longer than
                `timeout` seconds.
        """
        try:
            done = subprocess.run(
                self.enter(command),
                env=self.environment,
                stdin=subprocess.DEVNULL,
                capture_output=True,
                text=True,
                check=False,
                timeout=timeout,
            )
        except subprocess.TimeoutExpired as error:
            text = f"{' '.join(command)} took longer than {timeout:.0f} s"
            raise RuntimeFailedError(text) from error
        if check and done.returncode:
            said = (done.stderr or done.stdout).strip()
            raise RuntimeFailedError(f"{' '.join(command)} failed ({done.returncode}): {said}")
        return done

    # ---------------------------------------------------------------- the daemon

    def start_daemon(self, *options: str) -> None:
        """Start `swarmd` in the host, and wait until it answers."""
        self.begin_daemon(*options)
        self.wait_daemon()

    def begin_daemon(self, *options: str) -> None:
        """Start `swarmd` in the host without waiting until it answers."""
        with self.log.open("ab") as log:
            self._daemon = spawn(
                self.enter(self._daemon_command(options)),
                mark=self._mark,
                environment=self.environment | self._reboots,
                dies_with_us=False,  # it ends with the host
                output=log,
            )

    def _daemon_command(self, options: Sequence[str]) -> list[str]:
        return [
            *("swarmd", "--state-dir", str(self.state), "--run-dir", str(self.run)),
            # It is alone in its network namespace, and so has the plain names.
            *("--instance", "", "--cgroup-parent", self.cgroup_parent, *options),
        ]

    def shut_down(self, *options: str) -> None:
        """Stop the containers as before a reboot. `options` are those of the daemon."""
        self.exec(*self._daemon_command([*options, "--shutdown"]), timeout=SHUTDOWN_SECONDS_MAX)

    def daemon_status(self) -> str:
        """Return "running", or what `swarm lab ls` shows for a host whose daemon does not run."""
        if self.daemon is not None:
            return "running"
        return "daemon stopped" if self.log.exists() else "no daemon"

    def wait_daemon(self) -> None:
        """Wait until `swarmd` answers."""
        message = f"swarmd on {self.name} did not start"
        try:
            wait_for(self._answers, message, seconds=30.0, poll_seconds=0.02)
        except RuntimeFailedError as error:
            # A lab that fails to come up removes its logs.
            tail = self.log.read_text(errors="replace")[-2000:]
            raise RuntimeFailedError(f"{error.message}:\n{tail}") from error

    def _answers(self) -> bool:
        if self._daemon is not None and self._daemon.poll() is not None:
            raise RuntimeFailedError(
                f"swarmd on {self.name} exited with status {self._daemon.returncode}"
            )
        try:
            with socket.socket(socket.AF_UNIX) as connection:
                connection.settimeout(_PING_SECONDS_MAX)
                connection.connect(str(self.socket))
                connection.sendall(b"GET /_ping HTTP/1.0\r\n\r\n")
                return b" 200 " in connection.recv(64)
        except FileNotFoundError, ConnectionError, TimeoutError:
            # The connection can be reset: a process that a killed daemon was just starting may
            # hold the old socket for a moment.
            return False

    @property
    def daemon_pid(self) -> int:
        """The process ID that `swarmd` has inside the host."""
        return int((self.run / "swarmd.pid").read_text())

    @property
    def daemon(self) -> ProcessRef | None:
        """The process of `swarmd` as seen from the machine; None if it does not run."""
        try:
            inner = self.daemon_pid
        except FileNotFoundError, ValueError:
            return None
        return outer(self.init_pid, inner, "swarmd")

    def kill_daemon(self, signal_name: str = "KILL") -> None:
        """Send a signal to `swarmd`, and wait until the process has ended."""
        daemon = self.daemon
        if daemon is None:
            raise RuntimeFailedError(f"swarmd is not running on {self.name}")
        daemon.kill(signal.Signals[f"SIG{signal_name}"])
        wait_for(lambda: not daemon.is_alive, f"swarmd on {self.name} did not stop", seconds=30.0)
        if self._daemon is not None:
            self._daemon.wait(30)
            self._daemon = None


def path_inside() -> str:
    """Return the PATH for programs in a host.

    It begins with the directory of `swarm` and `swarmd`, and contains /usr/sbin and /sbin, which a
    user's PATH may lack.
    """
    ours = Path(sys.executable).parent
    return f"{ours}:{os.environ.get('PATH', os.defpath)}:/usr/sbin:/sbin"
