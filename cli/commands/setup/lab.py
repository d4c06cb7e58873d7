"""The commands of `swarm lab`, which make simulated hosts on this machine for trying things out.

Unlike all other commands they do not only send requests to a daemon, but change this machine.
"""

from __future__ import annotations

import os
import sys
from pathlib import Path
from typing import NoReturn

from cli.errors import CommandError
from cli.output.tables import layout
from cli.parsing.flags import Flag, Flags, parse, unsigned
from cli.program import Console, Spec
from lab.host import path_inside
from lab.lab import Lab, choose, choose_any, known_names, labs
from lab.look import rows
from lab.vm.host import VmHost
from lab.vm.options import ARCHITECTURES, MEMORY_MIB, SUITES, VmOptions

DEFAULT_NAME = "lab"
NAME = Flag("name", "string", "Name of the lab (default: the only existing lab)")
OUTSIDE = "outside"
"""In the place of a host: this machine's files, on the network of the lab."""
_SBIN = "/usr/sbin:/sbin"
_VM_FLAGS = (
    Flag(
        "suite",
        "string",
        "Debian release of the VMs: bookworm (default) or trixie; several are assigned round-robin",
        many=True,
    ),
    Flag(
        "arch",
        "string",
        "Architecture of the VMs: amd64 (default) or arm64; several are assigned round-robin",
        many=True,
    ),
    Flag(
        "package",
        "path",
        "Swarm package, one per release and architecture (default: built from the checkout)",
        many=True,
    ),
    Flag("accel", "string", 'Accelerator of the VMs: auto, kvm or tcg (default "auto")'),
    Flag("memory", "uint", f"Memory of each VM in MiB (default {MEMORY_MIB})", parse=unsigned),
    Flag("disk-rate", "uint", "Disk bandwidth of each VM in MiB/s", parse=unsigned),
    Flag("no-install", "", "Do not install Swarm in the VMs; its package is in /root"),
    Flag("only-dependencies", "", "Like --no-install, but install what the package needs"),
    Flag("download", "name", "Debian package that the VMs can install with apt", many=True),
)


def _find_tools() -> None:
    """Add the directories of root's programs to PATH, since a user's PATH may lack them."""
    os.environ["PATH"] = f"{os.environ.get('PATH', os.defpath)}:{_SBIN}"


def _chosen(flags: Flags) -> Lab:
    return choose(flags.text("name"))


def _need_root() -> None:
    if os.geteuid() != 0:
        raise CommandError("only root can enter or change the lab's hosts; use sudo")
    _find_tools()


def _vm_options(flags: Flags) -> VmOptions | None:
    if not flags.is_on("vm"):
        for flag in _VM_FLAGS:
            if flag.name in flags:
                raise CommandError(f"--{flag.name} is only for virtual machines; add --vm")
        return None
    return VmOptions(
        suites=_comma_separated(flags, "suite") or SUITES[:1],
        packages=tuple(Path(path) for path in flags.many("package")),
        accelerator=flags.get("accel", "auto"),
        is_installed=not (flags.is_on("no-install") or flags.is_on("only-dependencies")),
        has_dependencies=flags.is_on("only-dependencies"),
        downloads=_comma_separated(flags, "download"),
        memory_mib=flags.get("memory", MEMORY_MIB),
        architectures=_comma_separated(flags, "arch") or ARCHITECTURES[:1],
        disk_mib_per_second=flags.get("disk-rate", 0),
    )


def _comma_separated(flags: Flags, name: str) -> tuple[str, ...]:
    return tuple(word for value in flags.many(name) for word in value.split(","))


def _up(console: Console, flags: Flags, _arguments: list[str]) -> None:
    _find_tools()
    name = flags.text("name") or DEFAULT_NAME
    started = console.monotonic

    def say(line: str) -> None:
        if not flags.is_on("quiet"):
            console.line(f"[{console.monotonic - started:4.1f} s] {line}")
            console.flush()

    system = Path(flags.text("root")).resolve() if flags.text("root") else None
    packages = [Path(path) for path in flags.many("packages")]
    vm = _vm_options(flags)
    if packages and system is None and vm is None:
        raise CommandError(
            "--packages requires hosts with their own root filesystem; add --root or --vm"
        )
    if system is not None and (beside := Path(f"{system}.packages")).is_dir():
        packages.insert(0, beside)
    Lab(name).up(
        flags.get("managers", 1 if vm else 3),
        flags.get("workers", 1 if vm else 2),
        is_formed=not flags.is_on("no-form"),
        daemon_options=flags.many("daemon-option"),
        has_web_image=True,
        images=[Path(path) for path in flags.many("image")],
        system=system,
        packages=packages,
        vm=vm,
        say=say,
    )
    if not flags.is_on("quiet"):
        option = "" if name == DEFAULT_NAME else f" --name {name}"
        console.line(f"Lab {name} is up. Open a shell with: swarm lab shell m1{option}")
        if system is not None:
            console.line(
                f"Connect to its machines over SSH from: swarm lab shell {OUTSIDE}{option}"
            )
        console.line(f"Remove it with: swarm lab down --name {name}")


def _list(console: Console, flags: Flags, _arguments: list[str]) -> None:
    _find_tools()
    chosen = [_chosen(flags)] if flags.text("name") else labs()
    if flags.is_on("quiet"):
        console.write("".join(f"{host.name}\n" for one in chosen for host in one.state.hosts))
        return
    heads = ("LAB", "HOST", "ADDRESS", "ROLE", "STATE", "SWARM", "CUT FROM")
    console.write(layout([heads, *(row for one in chosen for row in rows(one))]))


def _down(console: Console, flags: Flags, _arguments: list[str]) -> None:
    _need_root()
    if flags.is_on("all"):
        if flags.text("name"):
            raise CommandError("--all and --name cannot be used together")
        names = known_names()
    else:
        names = [choose_any(flags.text("name")).name]
    for name in names:
        Lab(name).down()
        console.line(name)


def _enter(lab: Lab, name: str, command: list[str]) -> NoReturn:
    """Replace this program by a command inside a host. Never returns."""
    if name == OUTSIDE:
        line, environment = lab.outside(command), {**os.environ, "PATH": path_inside()}
    else:
        host = lab.running(name)
        if isinstance(host, VmHost):
            line = host.enter(command, "-t" if os.isatty(0) and os.isatty(1) else "-T")
        else:
            line = host.enter(command, f"--wdns={'/root' if host.is_whole else _directory()}")
        environment = {"TERM": os.environ.get("TERM", "dumb"), **host.environment}
    sys.stdout.flush()
    os.execvpe(line[0], line, environment)  # noqa: S606 -- no shell is meant


def _directory() -> str:
    """Return the working directory for a command in a host.

    This is the present one, or / if the host has a directory of its own in its place.
    """
    try:
        here = os.getcwd()  # noqa: PTH109 -- a Path would raise for one that was removed, too
    except FileNotFoundError:
        return "/"
    return "/" if here == "/run" or here.startswith(("/run/", "/proc")) else here


def _exec(_console: Console, flags: Flags, arguments: list[str]) -> None:
    _need_root()
    host, *command = arguments
    if command and command[0].startswith("-"):
        # Options may follow the host as well; no command begins with a hyphen.
        more, command = parse(command, (NAME,), interspersed=False)
        flags.update(more)
    if not command:
        raise CommandError("no command specified: swarm lab exec HOST -- COMMAND [ARG...]")
    _enter(_chosen(flags), host, command)


def _shell(console: Console, flags: Flags, arguments: list[str]) -> None:
    _need_root()
    lab, name = _chosen(flags), arguments[0]
    shell = os.environ.get("SHELL") or "/bin/sh"
    if name != OUTSIDE:
        host = lab.running(name)
        if host.is_whole:
            shell = "/bin/bash"  # The user's own may not be installed there.
        elif console.is_terminal:
            console.line(f"Host {name} ({host.address}); swarm and docker connect to its daemon.")
    # A simple shell gives the terminal back to the process group that had it before. That group is
    # not in the host's PID namespace, so the shell cannot name it.
    has_jobs = os.path.basename(shell) not in {"sh", "dash", "ash"}  # noqa: PTH119 -- no pathlib here
    _enter(lab, name, [shell] if has_jobs else [shell, "+m"])


def _cut(_console: Console, flags: Flags, arguments: list[str]) -> None:
    _need_root()
    _chosen(flags).cut(arguments[0], arguments[1:])


def _heal(_console: Console, flags: Flags, arguments: list[str]) -> None:
    _need_root()
    _chosen(flags).heal(arguments[0] if arguments else "", arguments[1:])


def _kill(console: Console, flags: Flags, arguments: list[str]) -> None:
    _need_root()
    lab = _chosen(flags)
    for host in arguments:
        if flags.is_on("daemon"):
            lab.kill_daemon(host)
        else:
            lab.kill(host)
        console.line(host)


def _start(console: Console, flags: Flags, arguments: list[str]) -> None:
    _need_root()
    lab = _chosen(flags)
    for host in arguments:
        lab.start(host)
        console.line(host)


def _reboot(console: Console, flags: Flags, arguments: list[str]) -> None:
    _need_root()
    lab = _chosen(flags)
    for host in arguments:
        lab.running(host)
    for host in arguments:
        lab.reboot(host)
        console.line(host)


def _logs(_console: Console, flags: Flags, arguments: list[str]) -> None:
    lab = _chosen(flags)
    host = lab.host(arguments[0])
    if isinstance(host, VmHost):
        _need_root()
        journal = ["journalctl", "--unit=swarmd", "--no-pager", "--output=cat"]
        journal += [f"--lines={flags.get('tail', 'all')}"]
        _enter(lab, host.name, [*journal, "--follow"] if flags.is_on("follow") else journal)
    path = host.log
    if not path.exists():
        raise CommandError(f"{arguments[0]} has no log: its daemon was never started")
    lines = flags.get("tail", "+1")
    command = ["tail", "-n", str(lines), *(["-F"] if flags.is_on("follow") else []), str(path)]
    os.execvp(command[0], command)  # noqa: S606 -- no shell is meant


UP = Spec(
    _up,
    (
        Flag(
            "managers",
            "uint",
            "Number of managers, m1 and so on (default 3, or 1 VM)",
            parse=unsigned,
        ),
        Flag(
            "workers",
            "uint",
            "Number of workers, w1 and so on (default 2, or 1 VM)",
            parse=unsigned,
        ),
        Flag("name", "string", f'Name of the lab (default "{DEFAULT_NAME}")'),
        Flag(
            "image", "file", "Image archive to load on every host, in addition to web:1", many=True
        ),
        Flag(
            "root",
            "dir",
            "Debian root filesystem; hosts boot from it with SSH and without Swarm installed",
        ),
        Flag(
            "packages",
            "path",
            "Package, or directory of packages, to add to these hosts' apt mirror, in addition to "
            "ROOT.packages",
            many=True,
        ),
        Flag("vm", "", "Run hosts as QEMU VMs with Debian's kernel and systemd"),
        *_VM_FLAGS,
        Flag("daemon-option", "list", "Option for every swarmd, such as --debug", many=True),
        Flag("no-form", "", "Start the daemons without creating a swarm"),
        Flag("quiet", "", "Suppress output", "q"),
    ),
    "[OPTIONS]",
)
LIST = Spec(_list, (NAME, Flag("quiet", "", "Only display host names", "q")), "[OPTIONS]")
DOWN = Spec(
    _down,
    (NAME, Flag("all", "", "Remove all labs, including leftovers of crashed labs", "a")),
    "[OPTIONS]",
)
EXEC = Spec(
    _exec, (NAME,), "[OPTIONS] HOST [--] COMMAND [ARG...]", least=2, most=None, interspersed=False
)
SHELL = Spec(_shell, (NAME,), "[OPTIONS] HOST", least=1, most=1)
CUT = Spec(_cut, (NAME,), "[OPTIONS] HOST [HOST...]", least=1, most=None)
HEAL = Spec(_heal, (NAME,), "[OPTIONS] [HOST [HOST...]]", most=None)
KILL = Spec(
    _kill,
    (NAME, Flag("daemon", "", "Kill only swarmd; containers keep running")),
    "[OPTIONS] HOST [HOST...]",
    least=1,
    most=None,
)
START = Spec(_start, (NAME,), "[OPTIONS] HOST [HOST...]", least=1, most=None)
REBOOT = Spec(_reboot, (NAME,), "[OPTIONS] HOST [HOST...]", least=1, most=None)
LOGS = Spec(
    _logs,
    (
        NAME,
        Flag("follow", "", "Follow log output", "f"),
        Flag("tail", "uint", "Number of lines to show from the end (default all)", "n", unsigned),
    ),
    "[OPTIONS] HOST",
    least=1,
    most=1,
)
