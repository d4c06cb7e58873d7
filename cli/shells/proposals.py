"""Decides what may stand at a place of a command line, for completion. Pure.

What a command takes stands in its declaration: `[OPTIONS] SERVICE [SERVICE...]` says that names of
services follow, and `("active", "pause", "drain")` in the help of a flag which values it has. So a
new command is completed without anything written here, unless it brings a word that is new.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import NamedTuple

from cli.parsing.flags import Flag, MissingValueError, Scan
from cli.shells.typed import Proposal

CLIENTS = "clients"
CONTEXTS = "contexts"
FILES = "files"
CONTAINERS = "containers"
CONFIGS = "configs"
IMAGES = "images"
NETWORKS = "networks"
NODES = "nodes"
PLACES = "places"
REGISTRIES = "registries"
SECRETS = "secrets"
SERVICES = "services"
STACKS = "stacks"
VOLUMES = "volumes"

ACCESS_LISTS = {
    "ACCOUNT": ("/access/v1/service-accounts", "Name"),
    "CHANNEL": ("/alerts/v1/channels", "Name"),
    "COLLECTION": ("/access/v1/collections", "Path"),
    "GRANT": ("/access/v1/grants", "ID"),
    "DISMISSAL": ("/scans/v1/dismissals", "ID"),
    "JOB": ("/backups/v1/jobs", "ID"),
    "OWNER/NAME": ("/registry/v1/repositories", "Name"),
    "ORG": ("/access/v1/orgs", "Name"),
    "PROVIDER": ("/providers/v1", "Name"),
    "ROLE": ("/access/v1/roles", "Name"),
    "TEAM": ("/access/v1/teams", "Name"),
    "TOKEN": ("/tokens/v1", "Name"),
    "USER": ("/access/v1/users", "Name"),
}
"""Kinds of access control, alerts, backups and the registry, with their route and name's member."""

OPERANDS = {
    **{kind: kind for kind in ACCESS_LISTS},
    "CLIENT": CLIENTS,
    "CONFIG": CONFIGS,
    "CONTAINER": CONTAINERS,
    "CONTEXT": CONTEXTS,
    "FILE": FILES,
    "IMAGE": IMAGES,
    "NAME": IMAGES,
    "NETWORK": NETWORKS,
    "NODE": NODES,
    "PATH": FILES,
    "REPOSITORY": IMAGES,
    "SECRET": SECRETS,
    "SERVER": REGISTRIES,
    "SERVICE": SERVICES,
    "SOURCE_IMAGE": IMAGES,
    "STACK": STACKS,
    "VOLUME": VOLUMES,
    "COPY": VOLUMES,
    "file": FILES,
}
"""The words for operands in the usage of commands, and what each stands for."""

_NAMED_BY_USER = frozenset({CLIENTS, CONFIGS, CONTEXTS, NETWORKS, SECRETS, VOLUMES, *ACCESS_LISTS})
"""What a command `create` makes: its name is new."""

_FLAGS = {
    "ca-cert": FILES,
    "ca-file": FILES,
    "ca-key": FILES,
    "cert": FILES,
    "collection": "COLLECTION",
    "compose-file": FILES,
    "config": CONFIGS,
    "config-from": NETWORKS,
    "env-file": FILES,
    "image": IMAGES,
    "input": FILES,
    "key": FILES,
    "network": NETWORKS,
    "output": FILES,
    "project-name": STACKS,
    "secret": SECRETS,
}
_CHOICE = re.compile(r"""["']([a-z][a-z-]*)["']""")
_EXAMPLE = re.compile(r"\((?:e\.g\.|format:).*?\)")


class Possibilities(NamedTuple):
    """What may stand at the cursor.

    Attributes:
        kinds: the kinds of objects whose names may stand there.
        words: words that always may.
        before: what stands before the name in the same word, such as `--network=`.
        after: what follows a name in the same word, such as the `=` of `service scale web=3`.
        used: names that are on the line already.
    """

    kinds: tuple[str, ...] = ()
    words: tuple[Proposal, ...] = ()
    before: str = ""
    after: str = ""
    used: tuple[str, ...] = ()


def possibilities(
    name: str, usage: str, flags: Sequence[Flag], words: Sequence[str], current: str, *, mixed: bool
) -> Possibilities:
    """Tell what may stand at the cursor in the arguments of a command.

    Args:
        name: the command's own name, such as `create`.
        usage: what its declaration says of its arguments.
        flags: the flags that it has.
        words: the arguments before the word at the cursor.
        current: the beginning of that word.
        mixed: whether flags may follow the first operand.

    Raises:
        FlagError: the arguments have an unknown flag, so that nobody knows what follows.
    """
    scan = Scan(words, [flag._replace(parse=str) for flag in flags])
    try:
        given, operands = scan.run(interspersed=mixed)
    except MissingValueError as error:
        return _of_flag(error.flag)
    if current.startswith("-") and not scan.has_ended:
        option, separator, _ = current.partition("=")
        if separator:
            found = next((flag for flag in flags if f"--{flag.name}" == option and flag.kind), None)
            return _of_flag(found)._replace(before=f"{option}=") if found else Possibilities()
        left = [flag for flag in flags if flag.many or flag.name not in given]
        return Possibilities(words=tuple(Proposal(f"--{flag.name}", flag.help) for flag in left))
    return of_operand(name, usage, operands)


def _of_flag(flag: Flag) -> Possibilities:
    name = flag.name.removesuffix("-add").removesuffix("-rm")
    kind = FILES if flag.kind in {"file", "dir"} else _FLAGS.get(name)
    if kind is not None:
        return Possibilities((kind,))
    choices = dict.fromkeys(_CHOICE.findall(_EXAMPLE.sub("", flag.help)))
    return Possibilities(words=tuple(map(Proposal, choices)))


def of_operand(name: str, usage: str, operands: Sequence[str]) -> Possibilities:
    """Tell what may follow the operands of a command; see `possibilities`."""
    form = form_at(usage, len(operands))
    if "_PATH" in form:  # Either side of a copy may be a task, and the other is a file.
        return Possibilities((PLACES, FILES), after=":")
    if ".SLOT" in form:
        return Possibilities((PLACES,))
    plain, separator, _ = form.partition("=")
    parts = [re.split(r"[\[.]", part)[0] for part in plain.strip("[]().").split("|")]
    kinds = tuple(OPERANDS[part] for part in parts if part in OPERANDS)
    if name == "create":
        kinds = tuple(kind for kind in kinds if kind not in _NAMED_BY_USER)
    used = tuple(operand.partition("=")[0] if separator else operand for operand in operands)
    fixed = (part for part in parts if part.islower() and part not in OPERANDS)
    return Possibilities(kinds, tuple(map(Proposal, fixed)), after=separator, used=used)


def form_at(usage: str, index: int) -> str:
    """Return how the usage of a command writes one of its operands; "" if it has none there."""
    forms = usage.partition("\n")[0].removeprefix("[OPTIONS]").split()
    if index < len(forms):
        return forms[index]
    return forms[-1] if forms and "..." in forms[-1] else ""
