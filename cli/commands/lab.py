"""The commands of `swarm lab`, which make simulated hosts on this machine for trying things out.

Unlike all other commands they do not only send requests to a daemon, but change this machine.
"""

from __future__ import annotations

import os
import sys
from pathlib import Path

from cli.errors import CommandError
from cli.flags import Flag, Flags, parse, unsigned
from cli.program import Console, Spec
from cli.tables import layout
from lab.host import path_inside
from lab.lab import Lab, choose, choose_any, known_names, labs
from lab.look import rows

DEFAULT_NAME = "lab"
NAME = Flag("name", "string", "Name of the lab (default the only one there is)")
OUTSIDE = "outside"
"""In the place of a host: this machine's files, on the network of the lab."""
_SBIN = "/usr/sbin:/sbin"


def _find_tools() -> None:
    """Add the directories of root's programs to PATH, since a user's PATH may lack them."""
    os.environ["PATH"] = f"{os.environ.get('PATH', os.defpath)}:{_SBIN}"


def _chosen(flags: Flags) -> Lab:
    return choose(flags.text("name"))


def _need_root() -> None:
    if os.geteuid() != 0:
        raise CommandError("only root can enter or change the lab's hosts; run it as root (sudo)")
    _find_tools()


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
    if packages and system is None:
        raise CommandError("only hosts with a system of their own install --packages; add --root")
    if system is not None and (beside := Path(f"{system}.packages")).is_dir():
        packages.insert(0, beside)
    Lab(name).up(
        flags.get("managers", 3),
        flags.get("workers", 2),
        is_formed=not flags.is_on("no-form"),
        has_web_image=True,
        images=[Path(path) for path in flags.many("image")],
        system=system,
        packages=packages,
        say=say,
    )
    if not flags.is_on("quiet"):
        option = "" if name == DEFAULT_NAME else f" --name {name}"
        console.line(f"Lab {name} is up. Look around with: swarm lab shell m1{option}")
        if system is not None:
            console.line(f"Reach its bare machines by SSH from: swarm lab shell {OUTSIDE}{option}")
        console.line(f"End it with: swarm lab down --name {name}")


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


def _enter(lab: Lab, name: str, command: list[str]) -> None:
    """Replace this program by a command inside a host. Never returns."""
    if name == OUTSIDE:
        line, environment = lab.outside(command), {**os.environ, "PATH": path_inside()}
    else:
        host = lab.running(name)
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
        raise CommandError("say what to run: swarm lab exec HOST -- COMMAND [ARG...]")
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
            console.line(f"Host {name} ({host.address}); swarm and docker speak to its daemon.")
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


def _logs(_console: Console, flags: Flags, arguments: list[str]) -> None:
    path = _chosen(flags).host(arguments[0]).log
    if not path.exists():
        raise CommandError(f"{arguments[0]} has no log: its daemon was never started")
    lines = flags.get("tail", "+1")
    command = ["tail", "-n", str(lines), *(["-F"] if flags.is_on("follow") else []), str(path)]
    os.execvp(command[0], command)  # noqa: S606 -- no shell is meant


UP = Spec(
    _up,
    (
        Flag("managers", "uint", "Number of managers, m1 and so on (default 3)", parse=unsigned),
        Flag("workers", "uint", "Number of workers, w1 and so on (default 2)", parse=unsigned),
        Flag("name", "string", f'Name of the lab (default "{DEFAULT_NAME}")'),
        Flag("image", "file", "Archive of an image for every host, besides web:1", many=True),
        Flag("root", "dir", "Tree of a Debian: hosts are bare machines made of it, with SSH"),
        Flag(
            "packages",
            "path",
            "Package, or directory of them, for the mirror of such machines, besides ROOT.packages",
            many=True,
        ),
        Flag("no-form", "", "Start the daemons, but make no swarm of them"),
        Flag("quiet", "", "Print nothing", "q"),
    ),
    "[OPTIONS]",
)
LIST = Spec(_list, (NAME, Flag("quiet", "", "Only display names of hosts", "q")), "[OPTIONS]")
DOWN = Spec(
    _down, (NAME, Flag("all", "", "End all labs, and what crashed ones left", "a")), "[OPTIONS]"
)
EXEC = Spec(
    _exec, (NAME,), "[OPTIONS] HOST [--] COMMAND [ARG...]", least=2, most=None, interspersed=False
)
SHELL = Spec(_shell, (NAME,), "[OPTIONS] HOST", least=1, most=1)
CUT = Spec(_cut, (NAME,), "[OPTIONS] HOST [HOST...]", least=1, most=None)
HEAL = Spec(_heal, (NAME,), "[OPTIONS] [HOST [HOST...]]", most=None)
KILL = Spec(
    _kill,
    (NAME, Flag("daemon", "", "End swarmd alone; containers run on")),
    "[OPTIONS] HOST [HOST...]",
    least=1,
    most=None,
)
START = Spec(_start, (NAME,), "[OPTIONS] HOST [HOST...]", least=1, most=None)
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
