"""A lab host that is a qemu VM.

Commands reach it by SSH from the switch's namespace. One long-lived connection carries them all,
and forwards the daemon's API socket to the same path that a namespace host has on this machine.
"""

from __future__ import annotations

import contextlib
import fcntl
import shlex
import subprocess
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import override

from lab.host import Host, path_inside
from lab.processes import ProcessRef, bearing, run, spawn, wait_for
from lab.state import HostState
from lab.switch import Switch
from lab.vm.qemu import command_line
from proto.errors import RuntimeFailedError

SECONDS_MAX = 600.0
"""The limit for a boot, a shutdown or the daemon's start. Emulation on a busy machine is slow."""
_POLL_SECONDS = 0.5
_CONNECT_SECONDS_MAX = 30
_API_SOCKET = "/run/swarm/docker.sock"
_SSH_FAILED = 255


class VmHost(Host):
    """One VM. `init` is its qemu process, and `root` has its disk, seed and console log."""

    def __init__(
        self, state: HostState, root: Path, *, switch: Switch, cgroup_parent: str, mark: str
    ) -> None:
        """Use the VM that `state` describes, whether or not it runs."""
        assert state.vm is not None, "the host is a VM"
        super().__init__(
            state.name,
            root,
            address=state.address,
            switch=switch,
            init=state.init,
            cgroup_parent=cgroup_parent,
            mark=mark,
            dies_with_us=False,
        )
        self.vm = state.vm
        self.console = root / "console.log"
        self._control = root / "ssh.sock"
        self._connection_mark = f"{mark}.ssh"
        self._connection: subprocess.Popen[bytes] | None = None

    @property
    @override
    def is_whole(self) -> bool:
        return True

    @property
    @override
    def has_systemd(self) -> bool:
        return True

    @property
    @override
    def slowness(self) -> float:
        return 10.0

    # ---------------------------------------------------------------- power

    @override
    def begin(self) -> None:
        self._switch.attach_tap(self.name)
        command = ["env", "-C", str(self.root), *command_line(self.name, self.address, self.vm)]
        with self._own_log.open("ab") as output:
            self._holder = spawn(
                self._switch.enter(command), mark=self._mark, dies_with_us=False, output=output
            )

    @override
    def connect(self) -> None:
        assert self._holder is not None, "begin was called"
        self.init = ProcessRef.of(self._holder.pid)

    @override
    def cut_power(self) -> None:
        self._disconnect()
        super().cut_power()

    def wait_boot(self) -> None:
        """Wait until systemd has started all services, and the daemon answers if it is one."""
        with self._showing_console():
            wait_for(
                self._try_connect,
                f"VM {self.name} did not boot within {SECONDS_MAX:.0f} s",
                seconds=SECONDS_MAX,
                poll_seconds=_POLL_SECONDS,
            )
            # This fails if any unit has failed, which is for the user to look into.
            self.exec("systemctl", "is-system-running", "--wait", timeout=SECONDS_MAX, check=False)
        if self.exec("systemctl", "is-enabled", "swarmd", check=False).returncode == 0:
            self.start_daemon()

    def reboot(self) -> None:
        """Reboot through systemd, and wait until the VM is back."""
        before = self._boot_id()
        done = self.exec("systemctl", "reboot", check=False)
        # The shutdown may close the connection before the command has returned.
        if done.returncode not in {0, _SSH_FAILED} or not before:
            raise RuntimeFailedError(f"cannot reboot {self.name}: {done.stderr.strip()}")
        self._disconnect()
        with self._showing_console():
            wait_for(
                lambda: self._boot_id() not in {"", before},
                f"VM {self.name} did not reboot within {2 * SECONDS_MAX:.0f} s",
                seconds=2 * SECONDS_MAX,
                poll_seconds=4 * _POLL_SECONDS,
            )
        self.wait_boot()

    def _boot_id(self) -> str:
        """Return the ID of the current boot; "" if SSH does not answer."""
        self._check_running()
        path = "/proc/sys/kernel/random/boot_id"
        return self.exec("cat", path, timeout=SECONDS_MAX, check=False).stdout.strip()

    def _check_running(self) -> None:
        if not self.is_up:
            output = self._own_log.read_text(errors="replace").strip()
            raise RuntimeFailedError(f"qemu of {self.name} has exited: {output[-1000:]}")

    @contextlib.contextmanager
    def _showing_console(self) -> Iterator[None]:
        """Add the end of the console to errors, since a lab that fails to start is removed."""
        try:
            yield
        except RuntimeFailedError as error:
            text = self.console.read_text(errors="replace") if self.console.exists() else ""
            raise RuntimeFailedError(f"{error.message}\n{text[-2000:]}".strip()) from error

    # ---------------------------------------------------------------- SSH

    def _ssh(self, *options: str) -> list[str]:
        return self._switch.enter(
            [
                *("ssh", "-F", str(self.root.parent / "ssh/config"), "-S", str(self._control)),
                *("-o", "BatchMode=yes", "-o", "LogLevel=error", "-o", "IdentitiesOnly=yes"),
                *("-o", f"ConnectTimeout={_CONNECT_SECONDS_MAX}", "-o", "ServerAliveInterval=20"),
                # The default key exchange takes seconds under emulation.
                *("-o", "KexAlgorithms=curve25519-sha256", *options, self.address),
            ]
        )

    def forward_socket(self, outside: Path, inside: str) -> None:
        """Make a Unix socket of the running VM available on this machine, until it is shut down."""
        run(self._ssh("-O", "forward", "-L", f"{outside}:{inside}"))

    def _try_connect(self) -> bool:
        """Open the long-lived connection unless it is open; return whether it is open now."""
        self._check_running()
        # `swarm lab ls` may do this while another command does, without the lab's lock.
        with (self.root / "ssh.lock").open("w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            is_open = self._control.exists() and bool(bearing(self._connection_mark))
            return is_open or self._open_connection()

    def _open_connection(self) -> bool:
        self._disconnect()
        self.run.mkdir(mode=0o700, exist_ok=True)
        command = self._ssh("-M", "-N", "-L", f"{self.socket}:{_API_SOCKET}")
        with (self.root / "ssh.log").open("wb") as output:
            self._connection = connection = spawn(
                command, mark=self._connection_mark, dies_with_us=False, output=output
            )
        wait_for(
            lambda: self._control.exists() or connection.poll() is not None,
            f"the SSH server on {self.name} is not responding",
            seconds=SECONDS_MAX,
            poll_seconds=0.1,
        )
        return connection.poll() is None

    def _disconnect(self) -> None:
        for process in bearing(self._connection_mark):
            process.kill()
        if self._connection is not None:
            self._connection.wait(30)
            self._connection = None
        self._control.unlink(missing_ok=True)
        self.socket.unlink(missing_ok=True)

    @override
    def enter(self, command: Sequence[str], *options: str) -> list[str]:
        """Return the command line that runs `command` in the VM; `options` are for `ssh`."""
        return [*self._ssh(*options), shlex.join(command)]

    @property
    @override
    def environment(self) -> dict[str, str]:
        return {"PATH": path_inside()}

    # ---------------------------------------------------------------- the daemon

    @override
    def daemon_status(self) -> str:
        if not self._try_connect():
            return "unreachable"
        shown = self.exec("systemctl", "show", "--property=LoadState,MainPID", "swarmd").stdout
        if "LoadState=not-found" in shown.split():
            return "no daemon"
        return "daemon stopped" if "MainPID=0" in shown.split() else "running"

    @override
    def start_daemon(self, *options: str) -> None:
        assert not options, "a VM's daemon has its options in /etc/default/swarmd"
        self.exec("sh", "-ec", _START, timeout=SECONDS_MAX)

    @override
    def kill_daemon(self, signal_name: str = "KILL") -> None:
        if self.daemon_status() != "running":
            raise RuntimeFailedError(f"swarmd is not running on {self.name}")
        self.exec("sh", "-ec", _KILL, "kill", signal_name, timeout=SECONDS_MAX)


# As on a namespace host, a killed daemon stays down until it is started again. A drop-in below /run
# keeps systemd from restarting it, whether because of Restart= or because a client connects.
_DROP_IN = "/run/systemd/system/swarmd.service.d/lab-killed.conf"
_KILL = rf"""
mkdir -p "$(dirname {_DROP_IN})"
printf '[Unit]\nConditionPathExists=!{_DROP_IN}\n[Service]\nRestart=no\n' >{_DROP_IN}
systemctl daemon-reload
pid=$(systemctl show --property=MainPID --value swarmd)
[ "$pid" = 0 ] || kill -s "$1" "$pid"
until [ "$(systemctl show --property=MainPID --value swarmd)" = 0 ]; do sleep 0.2; done
"""
_START = f"""
if [ -e {_DROP_IN} ]; then
    rm {_DROP_IN}
    systemctl daemon-reload
    systemctl reset-failed swarmd.socket swarmd.service
    systemctl start swarmd.socket
fi
systemctl start swarmd || {{ journalctl --unit swarmd --lines 20 --no-pager >&2; exit 1; }}
"""
