"""A lab: hosts on a switch, which go on after the command that made them has ended.

The state of a lab is in /run/swarm-lab/NAME, the files and logs of its hosts are in
/var/lib/swarm-lab/NAME. Every process that holds a namespace has the lab's name in its environment.
So `down` also finds the processes of an `up` that was killed before it saved the state.
"""

from __future__ import annotations

import contextlib
import os
import shutil
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import msgspec

from lab import machines
from lab.cgroups import named, remove_cgroup, thaw
from lab.formation import ClusterHost, form
from lab.host import Host, path_inside
from lab.image import WEB_IMAGE, make_web_archive
from lab.processes import ProcessRef, marked, marks, spawn, wait_for
from lab.state import LabFiles, LabState, check_name, plan
from lab.switch import Switch
from lab.vm.host import VmHost
from lab.vm.options import VmOptions
from lab.vm.provision import image_path, plan_vms, provision
from proto.errors import ConflictError, InvalidError, NotFoundError, UnavailableError
from worker.files import tree

# Each program that a lab needs, with the Debian package that contains it.
_TOOLS = {
    "ip": "iproute2",
    "nft": "nftables",
    "nsenter": "util-linux",
    "unshare": "util-linux",
    "tini": "tini",
    "conmon": "conmon",
    "skopeo": "skopeo",
}
_RUNTIMES = ("crun", "runc")
_LOAD_SECONDS_MAX = 900.0
_LOADS_MAX = 8
_SERVE_REBOOTS = (
    'while read -r host; do swarm lab reboot --name "$1" -- "$host" </dev/null; done <>"$2"'
)


def check_machine(
    *, is_root: bool, find: Callable[[str], str | None], is_whole: bool = False
) -> None:
    """Check that a lab can run on this machine.

    Raises:
        UnavailableError: the user is not root, or a program is missing. The message says what to
            do.
    """
    if not is_root:
        raise UnavailableError("only root can create namespaces; run swarm lab as root (sudo)")
    if find("swarmd") is None:
        raise UnavailableError("swarmd is not installed next to swarm; install the whole package")
    tools = _TOOLS | machines.TOOLS if is_whole else _TOOLS
    absent = {package for tool, package in tools.items() if find(tool) is None}
    if all(find(tool) is None for tool in _RUNTIMES):
        absent.add(_RUNTIMES[0])
    if absent:
        packages = " ".join(sorted(absent))
        raise UnavailableError(
            f"missing programs: apt-get install --no-install-recommends {packages}"
        )


class Lab:
    """One lab, which is identified by its name."""

    def __init__(self, name: str, files: LabFiles | None = None) -> None:
        """Use the lab with this name, whether or not it exists yet."""
        check_name(name)
        self.name = name
        self._files = files or LabFiles()
        # The hosts by name. Each keeps the handles of the processes that this program started.
        self._own: dict[str, Host] = {}
        self._own_switch: Switch | None = None

    # ---------------------------------------------------------------- the parts of the lab

    @property
    def data(self) -> Path:
        """The directory with the files and logs of the hosts."""
        return self._files.data(self.name)

    @property
    def state(self) -> LabState:
        """The saved state of the lab.

        Raises:
            NotFoundError: there is no such lab.
        """
        state = self._files.load(self.name)
        if state is None:
            raise NotFoundError("lab", self.name, no_such_lab(self.name, self._files.names()))
        return state

    @property
    def _mark(self) -> str:
        return f"{self.data}/"

    @property
    def _cgroup_prefix(self) -> str:
        # Names of labs contain no dot, so this prefix matches the groups of this lab alone.
        return f"swarm-lab.{self.name}."

    def switch(self, state: LabState | None = None) -> Switch:
        """Return the switch that connects the hosts."""
        if self._own_switch is None:
            holder = (state or self.state).switch
            self._own_switch = Switch(holder, mark=f"{self._mark}switch", dies_with_us=False)
        return self._own_switch

    def host(self, name: str, state: LabState | None = None) -> Host:
        """Return a host.

        Raises:
            NotFoundError: there is no such lab, or no such host in it.
        """
        state = state or self.state
        kept = state.host(name)
        if name not in self._own and kept.vm is not None:
            self._own[name] = VmHost(
                kept,
                self.data / name,
                switch=self.switch(state),
                cgroup_parent=f"/{self._cgroup_prefix}{name}",
                mark=f"{self._mark}{name}",
            )
        elif name not in self._own:
            self._own[name] = Host(
                name,
                self.data / name,
                address=kept.address,
                switch=self.switch(state),
                init=kept.init,
                cgroup_parent=f"/{self._cgroup_prefix}{name}",
                hosts_file=self.data / "hosts",
                mark=f"{self._mark}{name}",
                dies_with_us=False,
                system=Path(state.system) if state.system else None,
                reboots=self.data / "reboots",
            )
        return self._own[name]

    def running(self, name: str) -> Host:
        """Return a host, after a check that it runs.

        Raises:
            NotFoundError: there is no such host.
            UnavailableError: the host's power is cut.
        """
        host = self.host(name)
        if not host.is_up:
            raise UnavailableError(
                f"host {name} is off; start it with: swarm lab start {name} --name {self.name}"
            )
        return host

    def outside(self, command: Sequence[str]) -> list[str]:
        """Return the command line that runs `command` as on a machine beside the hosts."""
        return machines.outside(self.data, self.switch(), command)

    def members(self) -> list[ClusterHost]:
        """Return the hosts with their roles, managers first."""
        state = self.state
        return [ClusterHost(self.host(host.name, state), host.role) for host in state.hosts]

    @contextlib.contextmanager
    def changing(self) -> Iterator[LabState]:
        """Lock the lab against other commands that would change it, and yield its state."""
        state = self.state
        with self._files.locked(self.name):
            state = self.state
            yield state

    # ---------------------------------------------------------------- up and down

    def up(
        self,
        managers: int,
        workers: int,
        *,
        is_formed: bool = True,
        spec: dict[str, object] | None = None,
        daemon_options: Sequence[str] = (),
        has_web_image: bool = False,
        images: Sequence[Path] = (),
        system: Path | None = None,
        packages: Sequence[Path] = (),
        vm: VmOptions | None = None,
        say: Callable[[str], object] = lambda _line: None,
    ) -> None:
        """Make the lab. On return, all nodes of its cluster are ready.

        Args:
            managers: the number of managers, which are called m1, m2, …
            workers: the number of workers, which are called w1, w2, …
            is_formed: whether to make one cluster of the hosts. If not, no daemon is in a cluster.
            spec: the cluster's spec in the Engine API's form.
            daemon_options: options for every `swarmd`, also when one is started again later.
            has_web_image: whether every host gets `web:1`, whose archive is `web.tar` in `data`.
            images: archives of further images for every host.
            system: the tree of a Debian. With it the hosts are bare machines with an SSH server,
                without daemons and cluster, and the archives of images lie in their /root/images.
            packages: what the mirror of such machines serves: packages, or directories of them.
            vm: with it the hosts are virtual machines, whose mirror serves `packages` too.
            say: called with a line of text after each step.

        Raises:
            ConflictError: a lab with this name runs already.
            SwarmError: the lab could not be made. Everything made so far has been removed.
        """
        state = msgspec.structs.replace(
            plan(self.name, managers, workers),
            daemon_options=tuple(daemon_options),
            system=str(system.resolve()) if system else "",
        )
        if vm is None:
            check_machine(is_root=os.geteuid() == 0, find=find_tool, is_whole=system is not None)
        elif system is not None or daemon_options:
            raise InvalidError("--vm cannot be combined with --root or with options for swarmd")
        else:
            state = plan_vms(state, vm, find_tool)
        if state.system:
            machines.check_system(Path(state.system))
        served = machines.packages_in(packages)
        _check_archives(images)
        with self._files.locked(self.name):
            known = self._files.load(self.name)
            if known is not None and known.is_alive:
                raise ConflictError(
                    f"lab {self.name} is up already, with {len(known.hosts)} hosts; remove it "
                    f"with swarm lab down --name {self.name}, or choose another --name"
                )
            self._remove()
            try:
                self._create_files(state)
                archives = {str(image): image for image in images}
                if has_web_image:
                    make_web_archive(self.data / "web.tar")
                    archives = {WEB_IMAGE: self.data / "web.tar", **archives}
                if vm is None:
                    self._start_namespaces(state, served, archives, say)
                else:
                    self._start_vms(state, vm, served, archives, say)
                if is_formed and (vm.is_installed if vm else not state.system):
                    form(self.members(), spec)
                    say(f"One swarm of {managers} managers and {workers} workers")
            except BaseException:
                self._remove()
                self._files.forget(self.name)
                raise

    def _start_namespaces(
        self,
        state: LabState,
        served: list[Path],
        archives: dict[str, Path],
        say: Callable[[str], object],
    ) -> None:
        hosts = self._build(state, say)
        if state.system:
            self._boot(hosts, served, list(archives.values()))
            say(f"{len(hosts)} SSH servers, and a mirror with {len(served)} packages")
            return
        self._serve_reboots()
        _start_daemons(hosts, state.daemon_options)
        say(f"{len(hosts)} daemons")
        for name, archive in archives.items():
            _load(hosts, archive)
            say(f"Loaded the image {name} on every host")

    def _serve_reboots(self) -> None:
        """Reboot each host whose daemon asks for that, as in `swarm node reboot`."""
        os.mkfifo(pipe := self.data / "reboots", 0o600)
        with (self.data / "reboots.log").open("ab") as log:
            spawn(
                ["sh", "-c", _SERVE_REBOOTS, "reboots", self.name, str(pipe)],
                mark=f"{self._mark}reboots",
                dies_with_us=False,
                environment={**os.environ, "PATH": path_inside()},
                output=log,
            )

    def _start_vms(
        self,
        state: LabState,
        options: VmOptions,
        served: list[Path],
        archives: dict[str, Path],
        say: Callable[[str], object],
    ) -> None:
        provision(self.data, state, options, served=served, images=[*archives.values()], say=say)
        hosts = [host for host in self._build(state, say) if isinstance(host, VmHost)]
        self.switch().add_ipv6()
        machines.start_mirror(self.data / "mirror", self.switch(), f"{self._mark}mirror")
        for host in hosts:
            host.wait_boot()
            say(f"{host.name} booted {host.vm.system} with {host.vm.accelerator.upper()}")
        for index, (name, archive) in enumerate(archives.items() if options.is_installed else ()):
            _load(hosts, Path(image_path(index, archive)))
            say(f"Loaded the image {name} on every host")

    def _create_files(self, state: LabState) -> None:
        self.data.mkdir(mode=0o755, parents=True)
        names = "".join(f"{host.address}\t{host.name}\n" for host in state.hosts)
        (self.data / "hosts").write_text(f"127.0.0.1\tlocalhost\n{names}")
        self._files.save(state)

    def _build(self, state: LabState, say: Callable[[str], object]) -> list[Host]:
        switch = self.switch(state)
        switch.start(self.data / "switch.log")
        hosts = [self.host(host.name, state) for host in state.hosts]
        for host in hosts:
            host.begin()
        for host in hosts:
            host.connect()
        self._note(state)
        say(f"{len(hosts)} hosts on a switch: {', '.join(host.name for host in hosts)}")
        return hosts

    def _boot(self, hosts: list[Host], packages: list[Path], images: list[Path]) -> None:
        machines.serve_mirror(self.data, packages, self.switch(), f"{self._mark}mirror")
        machines.prepare(self.data, hosts, images)
        for host in hosts:
            machines.boot(host)

    def _note(self, state: LabState) -> None:
        """Save which processes hold the hosts and the switch now."""
        self._files.save(
            msgspec.structs.replace(
                state,
                switch=self.switch(state).holder,
                hosts=tuple(
                    msgspec.structs.replace(host, init=self.host(host.name, state).init)
                    for host in state.hosts
                ),
            )
        )

    def down(self) -> None:
        """End the hosts and the switch, and remove all files of the lab.

        Raises:
            NotFoundError: there is no lab with this name, not even parts of one.
        """
        if self.name not in known_names(self._files):
            raise NotFoundError("lab", self.name, no_such_lab(self.name, self._files.names()))
        with self._files.locked(self.name):
            self._remove()
            self._files.forget(self.name)

    def _remove(self) -> None:
        """Remove all parts of the lab that exist, except for the directory with its state."""
        state = self._files.load(self.name)
        processes = set(marked(self._mark))
        if state is not None:
            kept = (state.switch, *(host.init for host in state.hosts))
            processes |= {process for process in kept if process is not None}
        for process in processes:
            process.kill()
        for cgroup in named(self._cgroup_prefix):
            thaw(cgroup)
        for host in self._own.values():
            host.cut_power()
        if self._own_switch is not None:
            self._own_switch.stop()
        self._own.clear()
        self._own_switch = None
        wait_for(lambda: not _alive(processes), f"processes of lab {self.name} did not exit")
        for cgroup in named(self._cgroup_prefix):
            wait_for(lambda path=cgroup: remove_cgroup(f"/{path}"), f"cgroup {cgroup} is in use")  # type: ignore[misc]
        if self.data.exists():
            tree.remove(self.data)

    # ---------------------------------------------------------------- failures

    def kill(self, name: str) -> None:
        """Cut a host's power: all its processes end at once, and its files stay.

        Raises:
            UnavailableError: the host is off already.
        """
        with self.changing() as state:
            host = self.running(name)
            host.cut_power()
            self._note(state)

    def kill_daemon(self, name: str, signal_name: str = "KILL") -> None:
        """End the `swarmd` of a host. The host's containers go on.

        Raises:
            UnavailableError: the host is off.
        """
        with self.changing():
            self.running(name).kill_daemon(signal_name)

    def start(self, name: str) -> None:
        """Start a host and its daemon, or only the daemon if the host runs.

        Raises:
            ConflictError: the host and its daemon run already.
        """
        with self.changing() as state:
            host = self.host(name)
            if not host.is_up:
                self._power_cycle(host, state)
            elif host.daemon_status() == "running":
                raise ConflictError(f"host {name} and its daemon are already running")
            _start_services(host, state)

    def reboot(self, name: str) -> None:
        """Shut a host down cleanly and boot it again. On return, its daemon answers.

        Raises:
            UnavailableError: the host is off.
        """
        with self.changing() as state:
            host = self.running(name)
            if isinstance(host, VmHost):
                host.reboot()
                return
            if host.is_whole:
                machines.shut_down(host)
            else:
                host.shut_down(*state.daemon_options)
            self._power_cycle(host, state)
            _start_services(host, state)

    def _power_cycle(self, host: Host, state: LabState) -> None:
        host.cut_power()  # also removes what is left of a host that ended by itself
        host.begin()
        host.connect()
        self._note(state)

    def cut(self, one: str, others: Sequence[str] = ()) -> list[tuple[str, str]]:
        """Drop all traffic between a host and some others, or all others if none is named.

        Returns:
            The pairs of hosts that were cut off from each other.
        """
        with self.changing() as state:
            pairs = _pairs(state, one, others)
            self.switch(state).cut(pairs)
            return pairs

    def heal(self, one: str = "", others: Sequence[str] = ()) -> None:
        """Undo cuts between a host and some others, all cuts of a host, or all cuts."""
        with self.changing() as state:
            self.switch(state).heal(_pairs(state, one, others) if one else None)


def _check_archives(images: Sequence[Path]) -> None:
    for image in images:
        if not image.is_file():
            raise InvalidError(
                f"{image} is not a file; --image takes an archive written by `docker save`"
            )


def _start_services(host: Host, state: LabState) -> None:
    if isinstance(host, VmHost):
        host.wait_boot()
    elif host.is_whole:
        machines.boot(host)
    else:
        host.start_daemon(*state.daemon_options)


def _start_daemons(hosts: Sequence[Host], options: Sequence[str]) -> None:
    for host in hosts:
        host.begin_daemon(*options)
    for host in hosts:
        host.wait_daemon()


def _load(hosts: Sequence[Host], archive: Path) -> None:
    def load(host: Host) -> None:
        command = ("swarm", "image", "load", "--input", str(archive.absolute()))
        host.exec(*command, timeout=_LOAD_SECONDS_MAX)

    with ThreadPoolExecutor(_LOADS_MAX) as pool:
        list(pool.map(load, hosts))


def _pairs(state: LabState, one: str, others: Sequence[str]) -> list[tuple[str, str]]:
    state.host(one)
    chosen = others or [host.name for host in state.hosts if host.name != one]
    for other in chosen:
        if state.host(other).name == one:
            raise InvalidError(f"{one} cannot be cut from itself")
    return [(one, other) for other in chosen]


def _alive(processes: set[ProcessRef]) -> list[ProcessRef]:
    return [process for process in processes if process.is_alive]


def no_such_lab(name: str, names: Sequence[str]) -> str:
    """Return the message that a lab does not exist, with the names of those that do."""
    others = f"existing labs: {', '.join(names)}" if names else "create one with swarm lab up"
    return f"there is no lab {name}; {others}"


def known_names(files: LabFiles | None = None) -> list[str]:
    """Return the names of all labs of which a state, a file or a process exists."""
    files = files or LabFiles()
    prefix = f"{files.data('')}"
    of_processes = {Path(mark).parent.name for mark in marks(f"{prefix.rstrip('/')}/")}
    return sorted({*files.names(), *of_processes})


def choose(name: str, files: LabFiles | None = None) -> Lab:
    """Return the lab that a command is for: the named one, or the only one.

    Raises:
        NotFoundError: no lab exists.
        InvalidError: several labs exist, and the command named none.
    """
    files = files or LabFiles()
    if name:
        return Lab(name, files)
    names = [name for name in files.names() if files.load(name) is not None]
    if not names:
        raise NotFoundError("lab", "", "there is no lab; create one with swarm lab up")
    if len(names) > 1:
        raise InvalidError(f"there are several labs, choose one with --name: {', '.join(names)}")
    return Lab(names[0], files)


def choose_any(name: str, files: LabFiles | None = None) -> Lab:
    """Return the lab that `swarm lab down` is for, which may be one that was never completed.

    Raises:
        NotFoundError: no lab exists.
        InvalidError: several labs exist, and the command named none.
    """
    names = [name] if name else known_names(files)
    if not names:
        raise NotFoundError("lab", "", "there is no lab; create one with swarm lab up")
    if len(names) > 1:
        raise InvalidError(
            f"there are several labs, choose one with --name or all with --all: {', '.join(names)}"
        )
    return Lab(names[0], files)


def labs(files: LabFiles | None = None) -> list[Lab]:
    """Return all labs that have a saved state."""
    files = files or LabFiles()
    return [Lab(name, files) for name in files.names() if files.load(name) is not None]


def find_tool(name: str) -> str | None:
    """Return the path of a program in the PATH of the lab's hosts; None if it is missing."""
    return shutil.which(name, path=path_inside())
