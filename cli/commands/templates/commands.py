"""The commands `swarm template search`, `get` and `update`."""

from __future__ import annotations

import os
import tempfile
from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING

import msgspec

from cli.commands import common
from cli.errors import CommandError
from cli.files.contentfile import given_text
from cli.files.privatefile import write_private
from cli.output.views import Listing
from cli.parsing.flags import Flag, Flags
from cli.program import Console, Spec
from proto.deployments.templatewire import TEMPLATES_PATH, WireTemplate
from proto.deployments.templatewire import WireTemplateProject as Project
from proto.text import system_reason
from stack.loading.filenames import COMPOSE_FILES

if TYPE_CHECKING:
    from stack.templates.catalog import Catalog

# ruff: noqa: PLC0415 -- The completion of a command loads neither YAML nor tar.

_COLUMNS = ("Name", "Description")
_TEMPLATES = Listing({name: name.upper() for name in _COLUMNS}, _COLUMNS)
_CONFLICT = ".conflict"
_CATALOG = Flag("catalog", "url", "The git address of a catalog (default: the cluster's)")


def _open_catalog(address: str, commit: str = "") -> Catalog:
    from stack.templates.catalog import Catalog

    cache = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache", "swarm/catalogs")
    return Catalog(address, cache, commit)


def _search(console: Console, flags: Flags, words: list[str]) -> None:
    if address := flags.text("catalog"):
        templates = _open_catalog(address).list_templates()
    else:
        templates = msgspec.convert(console.engine.get(TEMPLATES_PATH), list[WireTemplate])
    rows = [
        {"Name": row.name, "Description": row.description}
        for row in templates
        if all(w.lower() in f"{row.name} {row.description} {row.keywords}".lower() for w in words)
    ]
    common.show(console, flags, _TEMPLATES, rows)


def _get(console: Console, flags: Flags, arguments: list[str]) -> None:
    name, folder = arguments[0], Path(arguments[-1])
    if not flags.text("host"):
        raise CommandError("specify the application's host name with --host")
    if folder.exists() and not (folder.is_dir() and not any(folder.iterdir())):
        raise CommandError(
            f"{folder} exists: name another folder, or run swarm template update in it"
        )
    if address := flags.text("catalog"):
        project = _open_catalog(address).translate(name, flags.text("host"))
    else:
        query = {"name": name, "host": flags.text("host")}
        project = msgspec.convert(console.engine.get(f"{TEMPLATES_PATH}/project", query), Project)
    _write_files(folder, project.files)
    _report(console, project, None)
    console.line(f"Read {folder / COMPOSE_FILES[0]}, and deploy it: cd {folder} && swarm up")


def _update(console: Console, _flags: Flags, _arguments: list[str]) -> None:
    from stack.document import read_document
    from stack.templates.translating import ORIGIN, Origin

    document = read_document(given_text(COMPOSE_FILES[0]), COMPOSE_FILES[0]).value
    try:
        origin = msgspec.convert(msgspec.convert(document, dict).get(ORIGIN), Origin)
    except msgspec.ValidationError as error:
        raise CommandError(f"{COMPOSE_FILES[0]} has no valid {ORIGIN}: {error}") from None
    old, new = (
        _open_catalog(origin.catalog, commit).translate(origin.name, origin.host)
        for commit in (origin.commit, "")
    )
    merged, conflicts = {}, []
    for path in (path for path, text in new.files.items() if text != old.files.get(path)):
        if path in old.files and not Path(path).exists():
            continue  # Its user has removed it.
        text, is_clean = _merge(path, old.files.get(path, ""), new.files[path])
        # Marks make a compose file invalid, but another file would be deployed with them.
        is_main = path == COMPOSE_FILES[0]
        merged[path if is_clean or is_main else path + _CONFLICT] = text
        conflicts += [path] if is_main and not is_clean else []
    _write_files(Path(), merged)
    conflicts += (path + _CONFLICT for path in new.files if Path(path + _CONFLICT).exists())
    _report(console, new, old)
    for path in sorted(old.files.keys() - new.files.keys()):
        console.line(f"The template no longer has {path}, which you can remove.")
    if conflicts:
        raise CommandError(
            f"resolve the conflicts that are marked in {', '.join(conflicts)}; a file NAME"
            f"{_CONFLICT} then replaces NAME"
        )
    console.line(f"Updated {', '.join(merged)}; nothing was deployed." if merged else "Up to date.")


def _merge(path: str, base: str, new: str) -> tuple[str, bool]:
    """Return the user's file with the template's changes, and whether none conflicts."""
    from stack.templates.catalog import run_git

    if not Path(path).exists():
        return new, True
    texts = {"yours": given_text(path).replace("\r\n", "\n"), "base": base, "template": new}
    with tempfile.TemporaryDirectory() as folder:
        _write_files(Path(folder), texts)
        labels = (word for name in texts for word in ("-L", name))
        done = run_git("merge-file", "-p", *labels, *(f"{folder}/{n}" for n in texts), check=False)
    if done.returncode and not done.stdout:
        raise CommandError(f"cannot merge {path}: {done.stderr.decode(errors='replace').strip()}")
    return done.stdout.decode(), not done.returncode


def _write_files(folder: Path, files: Mapping[str, str]) -> None:
    """Write the compose file last: its commit says that the other files are up to date."""
    for name in sorted(files, key=lambda name: name == COMPOSE_FILES[0]):
        path = folder / name
        if not path.resolve().is_relative_to(folder.resolve()):
            raise CommandError(f"{path} leads out of the project's folder")
        try:
            path.parent.mkdir(parents=True, exist_ok=True)
            is_script = files[name].startswith("#!") or name.endswith(".sh")
            mode = path.stat().st_mode & 0o777 if path.exists() else 0o755 if is_script else 0o644
            write_private(path, files[name].encode(), mode=mode)
        except OSError as error:
            raise CommandError(f"cannot write {path}: {system_reason(error)}") from error


def _report(console: Console, project: Project, former: Project | None) -> None:
    """Print what the user has to know, or after an update what is new of it."""
    for texts, known, sentence in (
        (project.hosts, former and former.hosts, "Point these names at your servers"),
        (project.required, former and former.required, "Set these with swarm stack env set"),
        (project.empty, former and former.empty, "These variables are empty unless you set them"),
    ):
        if new := [text for text in texts if text not in (known or ())]:
            console.line(f"{sentence}: {', '.join(new)}")
    for access in project.accesses:
        if former is None or access not in former.accesses:
            console.warn(f"warning: {access}")


SEARCH = Spec(_search, (_CATALOG, common.FORMAT), "[OPTIONS] [WORD...]", most=None)
GET = Spec(
    _get,
    (_CATALOG, Flag("host", "string", "The host name at which the application is served")),
    "[OPTIONS] TEMPLATE [FOLDER]",
    least=1,
    most=2,
)
UPDATE = Spec(_update, (), "")
