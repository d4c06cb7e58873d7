"""The command `swarm completion`, and the one that the shells call to complete a word.

Nobody has asked for a message who presses the tabulator key: without a daemon that answers within
`ANSWER_SECONDS_MAX` there are no names, and nothing is said about it.
"""

from __future__ import annotations

import contextlib
import signal
import sys
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

from cli.connection.transport import filters
from cli.dispatch import GLOBAL_FLAGS, HELP_FLAG, find_command
from cli.errors import CommandError
from cli.parsing.flags import FlagError, Flags, MissingValueError, parse
from cli.program import Console, Spec, Tables
from cli.shells import proposals, typed
from cli.shells.typed import Proposal, Typed
from proto.errors import SwarmError
from proto.parsing.names import NAMESPACE_LABEL

ANSWER_SECONDS_MAX = 1.0
SLOTS_OF_SERVICES_MAX = 10
"""Of so many services the slots are proposed as well; with more, the user has to type on."""

_SHELLS = ("bash", "zsh", "fish")


def _print_script(console: Console, _flags: Flags, arguments: list[str]) -> None:
    shell = _checked(arguments[0])
    script = Path(__file__).parents[1] / "shells" / f"completion.{shell}"
    console.write(script.read_text())


def _checked(shell: str) -> str:
    if shell not in _SHELLS:
        raise CommandError(f"unsupported shell {shell}: use bash, zsh or fish")
    return shell


def _complete(console: Console, _flags: Flags, arguments: list[str]) -> None:
    """Read what was typed; write how to go on, and below it a line for each proposal."""
    shell = _checked(arguments[0])
    parts = sys.stdin.buffer.read().decode(errors="replace").split("\0")[:-1]
    if not parts:
        raise CommandError("this command is only for use by the `swarm completion` scripts")
    if shell == "bash":
        line = typed.read_line(parts[1], parts[0])
        line = line._replace(words=line.words[1:])
    else:
        line = Typed(parts[:-1], parts[-1])
        if shell == "fish":
            line = line._replace(current=typed.read_line(line.current).current)
    found = _proposed(console.load_tables(), line)
    how, words = found if found is not None else ("", [])
    if shell == "bash":
        lines = typed.for_bash(line, words)
    else:
        lines = typed.for_zsh(words) if shell == "zsh" else typed.for_fish(words)
    console.write("".join(f"{text}\n" for text in [how, *lines]))


def _proposed(tables: Tables, line: Typed) -> tuple[str, list[Proposal]] | None:
    """Return how the shell goes on, and what may stand at the cursor; None if nobody knows."""
    try:
        flags, rest = parse(line.words, GLOBAL_FLAGS, interspersed=False)
    except MissingValueError as error:
        names = _names(Console(), proposals.CONTEXTS, "") if error.flag.name == "context" else []
        return "", _matching([Proposal(name) for name in names], line.current)
    except FlagError:
        return None
    if not rest and line.current.startswith("-"):
        return "", _matching([Proposal(f"--{flag.name}") for flag in GLOBAL_FLAGS], line.current)
    path, entry, rest = find_command(tables, rest)
    if not entry.module:
        rows = tables[entry.name].items()
        members = [Proposal(name, row.summary) for name, row in rows if not row.hidden]
        return None if rest else ("", _matching(members, line.current))
    with contextlib.closing(Console(flags.text("host"), flags.text("context"))) as console:
        try:
            return _of_command(console, path[-1], entry.load(), rest, line.current)
        except FlagError:
            return None


def _of_command(
    console: Console, command: str, spec: Spec, arguments: list[str], current: str
) -> tuple[str, list[Proposal]]:
    possible = proposals.possibilities(
        command,
        spec.usage,
        (*spec.flags, HELP_FLAG),
        arguments,
        current,
        mixed=spec.interspersed,
    )
    beginning = current.removeprefix(possible.before)
    names = [
        name
        for kind in possible.kinds
        for name in _names(console, kind, beginning)
        # A name with a leading dash would be taken for an option, and no shell can say otherwise.
        if name.isprintable() and not name.startswith("-") and name not in possible.used
    ]
    words = [*possible.words, *(Proposal(name + possible.after) for name in sorted(set(names)))]
    there = [word._replace(word=possible.before + word.word) for word in words]
    how = "nospace" if possible.after else ""
    found = _matching(there, current)
    if not found and proposals.FILES in possible.kinds:
        how = proposals.FILES
    return how, found


def _matching(words: Sequence[Proposal], beginning: str) -> list[Proposal]:
    return [word for word in words if word.word.startswith(beginning)]


def _names(console: Console, kind: str, beginning: str) -> list[str]:
    """Return the names of all objects of a kind, or at least of those that begin like this."""

    def give_up(*_: object) -> None:
        raise TimeoutError("timed out waiting for the daemon")

    if kind not in SOURCES:
        return []
    signal.signal(signal.SIGALRM, give_up)
    signal.setitimer(signal.ITIMER_REAL, ANSWER_SECONDS_MAX)
    try:
        return list(SOURCES[kind](console, beginning))
    except SwarmError, TimeoutError:
        return []  # See the top of the module.
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)


def _specified(path: str) -> Callable[[Console, str], Iterator[str]]:
    """Make a source of the names of objects with a spec, of which there may be thousands."""

    def names(console: Console, beginning: str) -> Iterator[str]:
        wanted = filters({"name": [beginning] if beginning else []})
        for item in console.engine.get(path, {"filters": wanted}):
            yield item["Spec"]["Name"]

    return names


def _places(console: Console, beginning: str) -> Iterator[str]:
    """Give the names of services, and of a few of them also the slots with running tasks."""
    name = beginning.rpartition(".")[0]
    services: list[Any] = []
    for start in dict.fromkeys([beginning, name]):
        if start or not beginning:
            wanted = filters({"name": [start] if start else []})
            services += console.engine.get("/services", {"filters": wanted})
    names = {service["ID"]: service["Spec"]["Name"] for service in services}
    yield from names.values()
    if 0 < len(names) <= SLOTS_OF_SERVICES_MAX:
        wanted = filters({"service": list(names), "desired-state": ["running", "complete"]})
        for task in console.engine.get("/tasks", {"filters": wanted}):
            if task.get("Slot") and task["Status"]["State"] == "running":
                yield f"{names[task['ServiceID']]}.{task['Slot']}"


def _nodes(console: Console, _beginning: str) -> Iterator[str]:
    for node in console.engine.get("/nodes"):
        yield node["Spec"].get("Name") or node["Description"]["Hostname"]


def _stacks(console: Console, _beginning: str) -> Iterator[str]:
    for service in console.engine.get(
        "/services", {"filters": filters({"label": [NAMESPACE_LABEL]})}
    ):
        yield service["Spec"]["Labels"][NAMESPACE_LABEL]


def _images(console: Console, _beginning: str) -> Iterator[str]:
    for image in console.engine.get("/images/json"):
        yield from (tag for tag in image["RepoTags"] or [] if tag != "<none>:<none>")


def _volumes(console: Console, _beginning: str) -> Iterator[str]:
    for volume in console.engine.get("/volumes")["Volumes"] or []:
        yield volume["Name"]


def _containers(console: Console, _beginning: str) -> Iterator[str]:
    for container in console.engine.get("/containers/json", {"all": "1"}):
        yield container["Names"][0].removeprefix("/")


def _clients(console: Console, _beginning: str) -> Iterator[str]:
    for client in console.engine.get("/clients/v1"):
        yield client["Name"]


def _listed(path: str, member: str) -> Callable[[Console, str], Iterator[str]]:
    """Make a source of one member of the objects in a list, or of their specs."""

    def names(console: Console, _beginning: str) -> Iterator[str]:
        yield from filter(
            None, (item.get("Spec", item)[member] for item in console.engine.get(path))
        )

    return names


def _contexts(_console: Console, _beginning: str) -> Iterator[str]:
    from cli.connection.contexts import names  # noqa: PLC0415 -- only for these commands
    from cli.connection.endpoint import DEFAULT_CONTEXT  # noqa: PLC0415 -- the same

    yield from dict.fromkeys([DEFAULT_CONTEXT, *names()])


def _registries(_console: Console, _beginning: str) -> Iterator[str]:
    from cli.connection.dockerconfig import load  # noqa: PLC0415 -- only for these commands

    yield from load().get("auths") or ()


def _networks(console: Console, _beginning: str) -> Iterator[str]:
    for network in console.engine.get("/networks"):
        yield network["Name"]


SOURCES: dict[str, Callable[[Console, str], Iterator[str]]] = {
    **{kind: _listed(*source) for kind, source in proposals.ACCESS_LISTS.items()},
    proposals.CLIENTS: _clients,
    proposals.CONFIGS: _specified("/configs"),
    proposals.CONTAINERS: _containers,
    proposals.CONTEXTS: _contexts,
    proposals.IMAGES: _images,
    proposals.NETWORKS: _networks,
    proposals.NODES: _nodes,
    proposals.PLACES: _places,
    proposals.REGISTRIES: _registries,
    proposals.SECRETS: _specified("/secrets"),
    proposals.SERVICES: _specified("/services"),
    proposals.STACKS: _stacks,
    proposals.VOLUMES: _volumes,
}

COMPLETION = Spec(_print_script, (), "(bash|zsh|fish)", least=1, most=1)
COMPLETE = Spec(_complete, (), "SHELL", least=1, most=1)
