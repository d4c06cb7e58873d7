"""The state of labs on the disk: the names, addresses and processes of their hosts."""

from __future__ import annotations

import contextlib
import fcntl
import os
import re
from collections.abc import Iterator
from pathlib import Path

import msgspec

from disk.replace import replace_file
from lab.processes import ProcessRef
from proto.errors import InvalidError, NotFoundError, UnavailableError

NAME_LENGTH_MAX = 16
HOSTS_MAX = 200
_NAME = re.compile(r"[a-z][a-z0-9-]*")
NATIVE_ARCHITECTURE = "amd64"
"""That of the machines that can run VMs."""


def system_name(suite: str, architecture: str) -> str:
    """Return the name of the directories with the files for a release on an architecture."""
    return suite if architecture == NATIVE_ARCHITECTURE else f"{suite}-{architecture}"


class VmState(msgspec.Struct, frozen=True):
    """A host's VM: its Debian release, qemu's accelerator ("kvm" or "tcg"), and its memory."""

    suite: str
    accelerator: str
    memory_mib: int
    architecture: str = NATIVE_ARCHITECTURE
    disk_mib_per_second: int = 0

    @property
    def system(self) -> str:
        """The name of the lab's directories with this VM's kernel, disk and packages."""
        return system_name(self.suite, self.architecture)


class HostState(msgspec.Struct, frozen=True):
    """One host. `init` is its init process, or qemu for a VM; None while its power is cut."""

    name: str
    role: str
    address: str
    init: ProcessRef | None = None
    vm: VmState | None = None


class LabState(msgspec.Struct, frozen=True):
    """One lab. `daemon_options` are the options with which every `swarmd` is started.

    `system` is the tree of which the hosts are overlays; "" if they share the machine's files.
    """

    name: str
    hosts: tuple[HostState, ...]
    switch: ProcessRef | None = None
    daemon_options: tuple[str, ...] = ()
    system: str = ""

    def host(self, name: str) -> HostState:
        """Return the host with a name.

        Raises:
            NotFoundError: the lab has no such host. The message lists the hosts that it has.
        """
        for host in self.hosts:
            if host.name == name:
                return host
        names = ", ".join(host.name for host in self.hosts)
        raise NotFoundError(
            "host", name, f"lab {self.name} has no host {name}; its hosts are {names}"
        )

    @property
    def is_alive(self) -> bool:
        """Whether the switch or a host runs."""
        inits = [host.init for host in self.hosts]
        return any(process is not None and process.is_alive for process in (self.switch, *inits))


def plan(name: str, managers: int, workers: int) -> LabState:
    """Return the state of a new lab, whose hosts are not started yet.

    The managers are called m1, m2, … and have the addresses from 10.77.0.1 on. The workers are
    called w1, w2, … and have the addresses after these.

    Raises:
        InvalidError: the name is not valid, or the number of hosts is too small or too large.
    """
    check_name(name)
    if managers < 1:
        raise InvalidError("a lab needs at least one manager (--managers)")
    if workers < 0 or managers + workers > HOSTS_MAX:
        raise InvalidError(f"a lab has at most {HOSTS_MAX} hosts, managers and workers together")
    names = [(f"m{number}", "manager") for number in range(1, managers + 1)]
    names += [(f"w{number}", "worker") for number in range(1, workers + 1)]
    return LabState(
        name,
        tuple(
            HostState(host, role, f"10.77.0.{number}")
            for number, (host, role) in enumerate(names, 1)
        ),
    )


def check_name(name: str) -> None:
    """Check the name of a lab.

    Raises:
        InvalidError: the name is not valid. The message gives the rule.
    """
    if not _NAME.fullmatch(name) or len(name) > NAME_LENGTH_MAX:
        raise InvalidError(
            f"{name!r} is not a valid lab name: use at most {NAME_LENGTH_MAX} lowercase letters, "
            "digits and -, starting with a letter"
        )


class LabFiles:
    """Reads and writes the files of labs.

    Args:
        run: the directory for the states of labs, which a reboot empties.
        data: the directory for the files and logs of hosts.
    """

    def __init__(
        self, run: Path = Path("/run/swarm-lab"), data: Path = Path("/var/lib/swarm-lab")
    ) -> None:
        """Choose other directories than a machine's own only in tests."""
        self._run = run
        self._data = data

    def data(self, name: str) -> Path:
        """Return the directory for the files and logs of a lab's hosts."""
        return self._data / name

    def names(self) -> list[str]:
        """Return the names of all labs that have a directory."""
        found = {
            path.name
            for top in (self._run, self._data)
            if top.is_dir()
            for path in top.iterdir()
            if path.is_dir()
        }
        return sorted(found)

    def load(self, name: str) -> LabState | None:
        """Return the saved state of a lab; None if it has none, or none that is complete."""
        try:
            return msgspec.json.decode((self._run / name / "lab.json").read_bytes(), type=LabState)
        except FileNotFoundError, msgspec.DecodeError:
            # If the state was not written completely, the lab was not completed either.
            return None

    def save(self, state: LabState) -> None:
        """Save the state of a lab atomically."""
        path = self._run / state.name / "lab.json"
        replace_file(path, msgspec.json.format(msgspec.json.encode(state)), mode=0o644)

    @contextlib.contextmanager
    def locked(self, name: str) -> Iterator[None]:
        """Lock a lab against other commands that would change it.

        Raises:
            UnavailableError: another command is changing it now.
        """
        check_name(name)
        handle = self._lock(self._run / name)
        try:
            yield
        finally:
            os.close(handle)

    @staticmethod
    def _lock(directory: Path) -> int:
        while True:
            directory.mkdir(mode=0o755, parents=True, exist_ok=True)
            handle = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
            try:
                fcntl.flock(handle, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError as error:
                os.close(handle)
                raise UnavailableError(
                    f"another command is changing lab {directory.name}; wait until it finishes"
                ) from error
            if _is_at(handle, directory):
                return handle
            os.close(handle)  # another command removed the directory before this one had the lock

    def forget(self, name: str) -> None:
        """Remove the state of a lab, and the common directories if no other lab uses them."""
        directory = self._run / name
        for path in directory.glob("*"):
            path.unlink()
        for path in (directory, self._run, self._data):
            with contextlib.suppress(OSError):  # the directory is missing or not empty
                path.rmdir()


def _is_at(handle: int, path: Path) -> bool:
    try:
        return os.path.samestat(os.fstat(handle), path.stat())
    except FileNotFoundError:
        return False
