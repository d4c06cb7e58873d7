"""Decides what the words of `swarm up` name, and that the found files are those of the stack."""

from __future__ import annotations

import posixpath
from collections.abc import Collection, Sequence

from cli.commands.stacks.files import LoadedStack, survey_files
from cli.commands.stacks.finding import EnvFiles, FoundFiles, name_project
from cli.commands.stacks.objects import fetch_deployed_files, fetch_project, stack_path
from cli.errors import CommandError
from cli.program import Console
from proto.text import did_you_mean, printable
from stack.loading.filenames import find_new_override


def split_words(
    console: Console, found: FoundFiles, words: Sequence[str]
) -> tuple[str, Sequence[str]]:
    """Return the stack and the services that arguments name; "" is the project's own stack.

    Raises:
        CommandError: a single word could mean either.
    """
    if len(words) != 1:
        return "", words
    (word,), own = words, name_project(found)
    if word == own:
        return word, ()
    services = survey_files(console, found, own)["services"]
    if word not in services:
        near = did_you_mean(word, services)
        if near and not _is_known(console, word) and fetch_project(console, own)["Meaning"]:
            raise CommandError(
                f"no such service in the files: {word}{near}\nFor a second stack of this project, "
                f"with empty data, run swarm up -p {word}"
            )
        return word, ()
    if _is_known(console, word):
        raise CommandError(
            f"{word} is a service of this project, and a stack has that name too: for the service, "
            f"run swarm up -p {own} {word}; for the stack, swarm up -p {word}"
        )
    return "", words


def _is_known(console: Console, stack: str) -> bool:
    """Tell whether a stack exists, or has left volumes or variables."""
    stored = fetch_project(console, stack)
    if stored["Meaning"] or stored["Volumes"]:
        return True
    return bool(console.engine.get(stack_path(stack, "variables"))["Variables"])


def check_name(console: Console, found: FoundFiles, stack: str, origin: str) -> None:
    """Refuse a second copy of a project that runs under the name which its own `.env` gives it."""
    env = found.env
    if not (env.named or env.is_off or env.dotenvs[1:]):
        return
    # The last --env-file may well be meant for another stack.
    plain = env._replace(named=env.named[-1:]) if env.is_chosen else EnvFiles((), [found.directory])
    other = name_project(found._replace(env=plain))
    if other in {stack, ""} or fetch_project(console, stack)["Meaning"]:
        return
    if fetch_project(console, other)["Origin"] == origin:
        raise CommandError(
            f"this project runs as stack {other}, but its files of variables now name it {stack}: "
            f"add -p {other} for that stack, or -p {stack} for a second one with empty data"
        )


def check_files(console: Console, found: FoundFiles, stack: str, loaded: LoadedStack) -> None:
    """Refuse files that were found by a search, if the stack was deployed from others."""
    names = [name for name, _ in found.files]
    if found.is_named or not (found.is_in_parent or find_new_override(names, names[:1])):
        return
    if not (former := list(fetch_deployed_files(console, stack))):
        return
    is_other = found.is_in_parent and _list_basenames(former) != _list_basenames(loaded.texts)
    if is_other or find_new_override(names, former):
        remedy = f"run this in {found.directory}" if is_other else "name the files once with -c"
        raise CommandError(
            f"stack {stack} was deployed from {printable(' and '.join(former), 500)}, but "
            f"Compose's rules find {found.describe()}: {remedy}"
        )


def _list_basenames(paths: Collection[str]) -> set[str]:
    return set(map(posixpath.basename, paths))
