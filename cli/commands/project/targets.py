"""Gives `swarm exec` and `swarm cp` the short names of a project's services."""

from __future__ import annotations

from collections.abc import Callable
from http import HTTPStatus
from typing import Any

from cli.commands.containers.targets import ask_for_task, container_of
from cli.commands.project.locating import FILE, NAME, Project, locate_project, open_project
from cli.connection.transport import quoted
from cli.errors import CommandError, DaemonError, UnreachableError
from cli.parsing.flags import Flag, Flags, unsigned
from cli.plans.selection import container_id, split_place
from cli.program import Console
from proto.errors import SwarmError

INDEX = Flag("index", "uint", "Slot of the service's task", "", unsigned)


def find_container(console: Console, flags: Flags, reference: str) -> str:
    """Return the ID of the container that a user means; a full name wins over a short one."""
    if "index" in flags:
        reference = f"{reference}.{flags['index']}"
    # The --env-file of `exec` is for its command.
    chosen = Flags({key: flags[key] for key in (NAME.name, FILE.name) if key in flags})
    if chosen:
        _, choose_task = _ask_project(console, open_project(console, chosen), reference)
        return container_id(choose_task())
    try:
        project = locate_project(console, chosen)
    except UnreachableError:
        raise
    except SwarmError as obstacle:  # A full name works beside a broken file, and on a worker.
        try:
            return container_of(console, reference)
        except CommandError as error:
            hint = f"short names do not work here: {obstacle.message}"
            raise CommandError(f"{error.message}\n{hint}") from error
    if project is None or project.services.keys().isdisjoint(_list_names(reference)):
        return container_of(console, reference)
    full, choose_task = _ask_project(console, project, reference)
    if full != reference and (kind := _find_namesake(console, reference)):
        console.warn(
            f"warning: {reference} is the {kind} of that name, not this project's {full}: for "
            f"that one, add -p {project.stack}"
        )
        return container_of(console, reference)
    if full != reference:
        project.check(console)
    return container_id(choose_task())


def _list_names(reference: str) -> tuple[str, str]:
    return reference, split_place(reference)[0]


def _ask_project(
    console: Console, project: Project, reference: str
) -> tuple[str, Callable[[], Any]]:
    """Return `SERVICE[.SLOT]` with the full name, and what chooses its task."""
    name, place = (reference, "") if reference in project.services else split_place(reference)
    (service,) = project.select([name]).values()
    full = str(service["Spec"]["Name"]) + reference.removeprefix(name)
    return full, ask_for_task(console, full, service, place)


def _find_namesake(console: Console, reference: str) -> str:
    """Return the kind of object that has this full name. An ID that begins with `db` is none."""
    paths = [("service", name, f"/services/{quoted(name)}") for name in _list_names(reference)]
    paths.append(("container", reference, f"/containers/{quoted(reference)}/json"))
    answers = [(kind, name, console.engine.ask(path)) for kind, name, path in dict.fromkeys(paths)]
    for kind, name, answer in answers:
        try:
            found = answer()
        except DaemonError as error:
            if error.status not in {
                HTTPStatus.NOT_FOUND,
                HTTPStatus.FORBIDDEN,
                HTTPStatus.BAD_REQUEST,
            }:
                raise
        else:
            if found.get("Spec", found)["Name"].removeprefix("/") == name:
                return kind
    return ""
