"""Reads the files of a stack, and the command `swarm stack config`."""

from __future__ import annotations

import codecs
import os
import sys
from collections.abc import Callable, Mapping, Sequence
from functools import cache, partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

from cli.commands.stacks.inputs import Inputs
from cli.commands.stacks.objects import checked_name
from cli.commands.stacks.plan import fetch_project
from cli.commands.stacks.variables import ClusterVariables
from cli.errors import CommandError
from cli.files.contentfile import STDIN, given_text, read_text
from cli.parsing.flags import Flags
from cli.program import Console
from proto.containers.hostaccess import ALLOWABLE
from proto.deployments.stacks import Substitution, check_stack_name
from proto.errors import InvalidError, SwarmError
from stack.compose.projectname import find_project_name
from stack.conversion.requests import Conversion
from stack.conversion.warnings import warnings_of
from stack.document import read_document
from stack.loading.manifest import DOT_ENV, LoadSettings, Manifest, load
from stack.report import LoadError, Report
from stack.schema.used_names import undefined_names
from stack.variables.dotenv import OptionalDotenv, read_dotenv
from stack.variables.interpolation import Variables, expand
from stack.variables.stored import StoredVariables, list_overridden, list_passed_on, list_unset

if TYPE_CHECKING:
    from stack.builds import ServiceBuild
    from stack.project.data import Upload

DEFAULT_FILES = (
    *("compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml"),
    *("stack.yml", "stack.yaml", "docker-stack.yml", "docker-stack.yaml"),
)
"""Without --compose-file, the first of these is read. The first four are Docker Compose's."""


class NoFilesError(CommandError):
    """No compose file was named, and the current directory has none."""


class LoadedStack(NamedTuple):
    """What the files amount to; `texts` has the compose files as they are written, by name.

    With Compose's meaning, `project` is the JSON of a `WireProject`, and `problems` are collected
    so that they can be reported together with the leader's. `unset` has a commit's lost variables.
    """

    manifest: Manifest
    variables: Variables
    texts: Mapping[str, str]
    settings: LoadSettings | None = None
    stored: ClusterVariables | None = None
    project: dict[str, Any] | None = None
    problems: tuple[str, ...] = ()
    uploads: tuple[Upload, ...] = ()
    unset: Mapping[str, Substitution] = {}


def _variables(
    console: Console, flags: Flags, directory: str, inputs: Inputs, stored: Mapping[str, str]
) -> Variables:
    """Return the environment, then the file of --env-file or `.env`, then the stack's own."""
    wanted = flags.text("env-file")
    if wanted == "none":
        return Variables(os.environ, stored)
    inputs.add_file(wanted or str(Path(directory) / DOT_ENV))
    if wanted:
        return Variables(
            os.environ, read_dotenv(given_text(wanted), os.environ, wanted, stored), stored
        )
    path = str(Path(directory) / DOT_ENV)
    read = partial(read_text, path, "surrogateescape")
    first: Mapping[str, str] = os.environ
    if secrets := [row["Name"] for row in _list_stored(stored, path) if row["Secret"]]:
        # A laptop's passwords are for the laptop, also where other lines of the file use them.
        first = Variables(os.environ, StoredVariables({}, secrets))
    dotenv = OptionalDotenv(read, first, path, cache(_warner(console)), stored)
    return Variables(first, dotenv, stored)


def _list_stored(stored: Mapping[str, str], dotenv: str) -> list[Any]:
    """Return the JSON of the stack's variables, if a `.env` exists that must not replace them."""
    if not isinstance(stored, ClusterVariables) or not Path(dotenv).is_file():
        return []
    return list(stored.answer["Variables"]) if stored.answer else []


def find_substitutions(flags: Flags, loaded: LoadedStack) -> dict[str, Substitution]:
    """Return the variables that do not get their stored or last values."""
    variables, stored = loaded.variables, loaded.stored
    if stored is None or not (variables.found or variables.missing) or not stored.answer:
        return dict(loaded.unset)
    passed_on = list_passed_on(loaded.manifest)
    return {
        **list_overridden(variables, stored, lambda n: n in os.environ or "env-file" in flags),
        **list_unset(variables, stored.answer["LastUsed"], passed_on, loaded.texts.values()),
    }


def _find_name(files: Sequence[tuple[str, str]], variables: Mapping[str, str]) -> str:
    """Return the key `name` of some files; "" if it is missing or invalid, which a load reports."""
    try:
        documents = [read_document(text, path, Report()).value for path, text in files]
        names = [
            found["name"] for found in documents if isinstance(found, dict) and "name" in found
        ]
        name = expand(str(names[-1]), variables) if names else ""
        check_stack_name(name)
    except InvalidError:
        return ""
    return name


def _has_compose_meaning(console: Console, stack: str) -> bool:
    try:
        return bool(stack) and fetch_project(console, stack)["Meaning"] == "compose"
    except SwarmError:
        # Errors of the files come first. The leader refuses a deployment with the wrong meaning.
        return False


def _warner(console: Console) -> Callable[[str], None]:
    return lambda message: console.warn(f"warning: {message}")


def find_default_files(exists: Callable[[str], bool]) -> list[str]:
    """Return the first of `DEFAULT_FILES` that a directory has, and its override file."""
    first = next(filter(exists, DEFAULT_FILES), None)
    if first is None:
        return []
    overrides = (f"{first.rpartition('.')[0]}.override.{ending}" for ending in ("yml", "yaml"))
    return [first, *list(filter(exists, overrides))[:1]]


def _paths(console: Console, flags: Flags) -> list[str]:
    """Return the files that the flags name, or else those in the current directory."""
    paths = [path for given in flags.many("compose-file") for path in given.split(",")]
    if paths:
        return paths
    if flags.is_on("compose") and flags.text("env-file") != STDIN:
        variables = _variables(console, flags, working_directory(), Inputs(), {})
        paths = list(filter(None, variables.get("COMPOSE_FILE", "").split(os.pathsep)))
    paths = paths or find_default_files(lambda name: Path(name).exists())
    if not paths:
        raise NoFilesError(
            "specify a Compose file (with --compose-file): the current directory has no "
            f"{DEFAULT_FILES[0]}"
        )
    console.warn(f"Using {' and '.join(paths)}")
    return paths


def working_directory() -> str:
    """Return the current directory.

    Raises:
        CommandError: it was removed.
    """
    try:
        return str(Path.cwd())
    except FileNotFoundError:
        raise CommandError("the current directory was removed") from None


def _find_directory(path: str) -> str:
    first = Path(path)
    return str((first if first.is_absolute() else Path(working_directory(), first)).parent)


def name_project(console: Console, flags: Flags) -> tuple[str, str]:
    """Return the stack that `swarm up` would deploy, and the project's folder."""
    paths = _paths(console, flags)
    directory, files = _find_directory(paths[0]), [(path, given_text(path)) for path in paths]
    variables = _variables(console, flags, directory, Inputs(), {})
    return find_project_name(files, variables, os.path.normpath(directory)), directory


def load_stack(
    console: Console, flags: Flags, inputs: Inputs | None = None, stack: str | None = None
) -> LoadedStack:
    """Read the files of a stack, and print the warnings about them; `inputs` is told of each file.

    With `stack`, the cluster's variables of it count too; "" stands for the name in the files.

    Raises:
        SwarmError: the message has all errors.
    """
    noted = inputs or Inputs()

    def read(path: str) -> str:
        noted.add_file(path)
        return read_text(path)

    paths = _paths(console, flags)
    for path in paths:
        noted.add_file(path)
    directory = _find_directory(paths[0])
    files = [(path, given_text(path)) for path in paths]

    @cache
    def find_name() -> str:
        if stack != "" or flags.text("env-file") == STDIN:
            return stack or ""
        local = _variables(console, flags, directory, noted, {})
        if flags.is_on("compose"):
            return find_project_name(files, local, os.path.normpath(directory))
        return _find_name(files, local)

    stored = ClusterVariables(console, find_name)
    variables = _variables(console, flags, directory, noted, stored)
    texts: dict[str, str] = {}
    settings = LoadSettings(
        directory=directory,
        home=str(Path.home()),
        variables=variables,
        read=read,
        profiles=frozenset(flags.many("profile")),
        expands=not flags.is_on("skip-interpolation"),
        has_dotenv=flags.text("env-file") != "none",
        is_dotenv_partial=bool(_list_stored(stored, str(Path(directory) / DOT_ENV))),
        note_compose_file=texts.__setitem__,
        warn=_warner(console),
        builds_all=flags.is_on("build") or flags.is_on("watch"),
        stack=find_name(),
        is_compose=flags.is_on("compose") or _has_compose_meaning(console, find_name()),
    )
    manifest, problems = _load_manifest(files, settings, find_name() if settings.is_compose else "")
    if variables.used:
        _report_variables(console, variables, stored, flags.text("env-file") or DOT_ENV)
    for section in ("secrets", "configs"):
        for item in manifest.get(section, {}).values():
            if "file" in item:
                noted.add_file(item["file"])
    return LoadedStack(manifest, variables, texts, settings, stored, problems=problems)


def _load_manifest(
    files: Sequence[tuple[str, str]], settings: LoadSettings, project: str
) -> tuple[Manifest, tuple[str, ...]]:
    """Raise the problems of the files, or for the deployment of a project return them."""
    problems: tuple[str, ...] = ()
    try:
        manifest = load(files, settings)
    except LoadError as error:
        names = (
            f"service {name}: {reason}"
            for name, service in error.manifest["services"].items()
            for reason in undefined_names(error.manifest, service)
        )
        manifest, problems = error.manifest, (*error.problems, *names)
        if not (project and manifest["services"]):
            raise CommandError("\n".join(problems)) from None
    return manifest | ({"name": project} if project else {}), problems


def _report_variables(
    console: Console, variables: Variables, stored: ClusterVariables, file: str
) -> None:
    """Say which variables have not come from the shell."""
    own = {name for name in variables.used if variables.find_file(name) is stored}
    for source, names in ((file, variables.used - own), ("the stack", own)):
        if names:
            console.warn(f"Variables from {source}: {', '.join(sorted(names))}\n")


def with_builds(stack: str, loaded: LoadedStack) -> tuple[LoadedStack, Mapping[str, ServiceBuild]]:
    """Return the stack with an image in place of each `build` that is built, and those builds."""
    services = loaded.manifest["services"].values()
    if loaded.settings is None or not any("build" in service for service in services):
        return loaded, {}
    from stack.builds import plan_builds  # noqa: PLC0415 -- most stacks build nothing

    try:
        builds, manifest = plan_builds(stack, loaded.manifest, loaded.settings)
    except InvalidError as error:
        raise LoadError([*loaded.problems, error.message], loaded.manifest) from None
    return loaded._replace(manifest=manifest), builds


def config(console: Console, flags: Flags) -> None:
    """Write what the files amount to, and warn about what `deploy` would ignore or refuse."""
    from stack.printing import to_yaml  # noqa: PLC0415 -- a deployment does not need it

    loaded = load_stack(console, flags)
    manifest = loaded.manifest
    is_expanded = not flags.is_on("skip-interpolation")
    is_ascii = codecs.lookup(sys.stdout.encoding).name != "utf-8"
    console.write(to_yaml(manifest, is_expanded=is_expanded, is_ascii=is_ascii))
    if is_expanded:
        try:
            manifest = with_builds("stack", loaded)[0].manifest
        except InvalidError as error:
            console.warn(error.message)
            return
        faults = list(Conversion("stack", manifest, ALLOWABLE).faults())
        for warning in faults or warnings_of(manifest, ALLOWABLE):
            console.warn(warning)


def check(console: Console, flags: Flags, stack: str) -> None:
    """Refuse files that no cluster would take, without asking one."""
    manifest = with_builds(stack, load_stack(console, flags))[0].manifest
    if faults := list(Conversion(checked_name(stack), manifest).faults()):
        raise CommandError("\n".join(faults))
