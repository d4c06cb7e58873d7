"""Gives the commands for backups a project's paths, and the short names of its volumes."""

from __future__ import annotations

import os

from cli.commands.project.locating import FILE, NAME, Project, may_have_files, open_project
from cli.commands.stacks.objects import fetch_project
from cli.errors import CommandError
from cli.parsing.flags import Flags
from cli.program import Console
from proto.deployments.projects import HOST, contains_path
from proto.text import printable
from proto.volumes.backupwire import VOLUMES_PATH
from proto.volumes.copies import find_family
from stack.project.sources import Source, name_path


def list_names(console: Console, flags: Flags, reference: str) -> list[str]:
    """Return the volumes that a user means.

    A path can have several, since each new working copy has another name. A full name wins over a
    short one, unless a flag names the project.

    Raises:
        CommandError: it is a path without a volume of its own, or there is no project.
    """
    is_path, is_named = (
        reference.partition("/")[0] in {".", ".."},
        flags.has_any(NAME.name, FILE.name),
    )
    if not is_path and ("/" in reference or not (reference and (is_named or may_have_files()))):
        return [reference]
    names = {row["Name"] for row in console.engine.get(VOLUMES_PATH)}
    if not is_path:
        has_short = any(name.endswith(f"_{reference}") for name in names)
        if not is_named and (reference in names or not has_short):
            return [reference]
        short = f"{open_project(console, flags).stack}_{reference}"
        return [short if short in names or reference not in names else reference]
    volume = _find_volume(console, open_project(console, flags), reference)
    own = sorted(name for name in names if _name_base(name) == _name_base(volume))
    return own or [volume]


def name_present(console: Console, flags: Flags, reference: str) -> str:
    """Return the volume that a path or a short name has now; raises as `list_names`."""
    if reference.partition("/")[0] not in {".", ".."}:
        return list_names(console, flags, reference)[0]
    return _find_volume(console, open_project(console, flags), reference)


def _name_base(volume: str) -> str:
    return find_family(volume) or volume


def _find_volume(console: Console, project: Project, reference: str) -> str:
    """Look a path up in the stack's table; without a row, its volume is named after it."""
    if project.folder is None:
        name = name_path(reference, "/project")
    else:
        name = name_path(os.path.abspath(reference), project.folder.found.directory)  # noqa: PTH100 -- links stay
    stored = fetch_project(console, project.stack)
    rows = [row for row in stored["Mounts"] if contains_path(row["Source"], name)]
    rows = sorted((r for r in rows if r["Volume"] or r["HostPath"]), key=lambda r: r["Source"])
    if not rows:
        if any(row["Source"] == name for row in stored["Mounts"]):
            raise CommandError(
                f"{printable(name, 300)} has read-only files and no volume: swarm up sends them"
            )
        return f"{project.stack}_{Source('', name).name_object(project.stack)}"
    nearest = rows[-1]
    top = next(row for row in rows if row["Volume"] == nearest["Volume"])
    if top["Source"] != name:
        raise CommandError(
            f"{printable(name, 300)} is a part of {printable(top['Source'], 300)}, which is backed "
            "up and restored as a whole: name that"
        )
    if top["Kind"] == HOST:
        return str(top["HostPath"])
    copy = stored["Copies"].get(find_family(top["Volume"]))
    return str(copy["Volume"] if copy else top["Volume"])
