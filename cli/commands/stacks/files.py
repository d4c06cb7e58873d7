"""Reads the files of a stack, and the command `swarm stack config`."""

from __future__ import annotations

import codecs
import os
import sys
from collections.abc import Callable, Collection, Mapping, Sequence
from functools import cache, partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

from msgspec.structs import replace

from cli.commands.stacks.finding import EnvFiles, FoundFiles, find_files, name_project
from cli.commands.stacks.inputs import Inputs
from cli.commands.stacks.objects import checked_name, fetch_project
from cli.commands.stacks.variables import ClusterVariables
from cli.errors import CommandError
from cli.files.contentfile import read_text
from cli.parsing.flags import Flags
from cli.plans.partial import Part
from cli.program import Console
from proto.containers.hostaccess import ALLOWABLE
from proto.deployments.stacks import Substitution, check_stack_name
from proto.errors import InvalidError, SwarmError
from stack.conversion.requests import Conversion
from stack.conversion.warnings import warnings_of
from stack.document import read_document
from stack.loading.filenames import DOT_ENV
from stack.loading.manifest import LoadSettings, Manifest, load
from stack.report import LoadError, Report
from stack.schema.used_names import undefined_names
from stack.variables.dotenv import OptionalDotenv
from stack.variables.interpolation import Variables, expand
from stack.variables.stored import is_delivered, list_overridden, list_passed_on, list_unset

if TYPE_CHECKING:
    from stack.builds import ServiceBuild
    from stack.project.data import Upload


class LoadedStack(NamedTuple):
    """What the files amount to; `texts` has the compose files as they are written, by name.

    With Compose's meaning, `project` is the JSON of a `WireProject`, and `problems` are collected
    so that they can be reported together with the leader's. `substitutions` has those that
    `variables` does not show, and `part` says which services are deployed.
    """

    manifest: Manifest
    variables: Variables
    texts: Mapping[str, str]
    settings: LoadSettings | None = None
    stored: ClusterVariables | None = None
    project: dict[str, Any] | None = None
    problems: tuple[str, ...] = ()
    uploads: tuple[Upload, ...] = ()
    substitutions: Mapping[str, Substitution] = {}
    found: FoundFiles | None = None
    part: Part = Part()


def _read_variables(console: Console, env: EnvFiles, stored: ClusterVariables) -> Variables:
    rows = () if env.named or env.is_off else _list_stored(stored, env)
    secrets = [row["Name"] for row in rows if row["Secret"]]
    return env.read_variables(stored, secrets, cache(_warner(console)))


def _list_stored(stored: ClusterVariables, env: EnvFiles) -> list[Any]:
    """Return the JSON of the stack's variables, if a `.env` exists that must not replace them."""
    if not any(Path(path).is_file() for path in env.dotenvs):
        return []
    return list(stored.answer["Variables"]) if stored.answer else []


def find_substitutions(loaded: LoadedStack) -> dict[str, Substitution]:
    """Return the variables that do not get their stored or last values."""
    variables, stored = loaded.variables, loaded.stored
    if stored is None or not (variables.found or variables.missing) or not stored.answer:
        return dict(loaded.substitutions)
    passed_on, is_named = list_passed_on(loaded.manifest), loaded.found and loaded.found.env.named
    return {
        **list_overridden(variables, stored, lambda name: name in os.environ or bool(is_named)),
        **list_unset(variables, stored.answer["LastUsed"], passed_on, loaded.texts.values()),
        **loaded.substitutions,
    }


def _find_delivered_values(
    manifest: Manifest, env: EnvFiles, stored: ClusterVariables
) -> dict[str, Substitution]:
    """Return the stored variables that have other values in a `.env` which tasks get as a file."""
    paths = [path for path in env.dotenvs if is_delivered(manifest, path)]
    found = {}
    for row in _list_stored(stored, env) if paths else ():
        for path in paths:
            read = partial(read_text, path, "surrogateescape")
            dotenv = OptionalDotenv(read, {}, path, lambda _message: None)
            name = row["Name"]
            if name in dotenv and (row["Secret"] or dotenv[name] != row["Value"]):
                found[name] = Substitution.FILE
    return found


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


def _build_settings(found: FoundFiles, variables: Variables, stack: str) -> LoadSettings:
    return LoadSettings(
        directory=found.directory,
        home=str(Path.home()),
        variables=variables,
        read=read_text,
        has_dotenv=not found.env.is_off,
        is_compose=True,
        stack=stack,
    )


def survey_files(console: Console, found: FoundFiles, stack: str) -> Manifest:
    """Return a project's manifest with all profiles, whatever faults its values have.

    Raises:
        LoadError: not even its services can be read.
    """
    variables = found.env.read_variables(ClusterVariables(console, stack, found.files))
    settings = replace(_build_settings(found, variables, stack), profiles=frozenset("*"))
    try:
        return load(found.files, settings)
    except LoadError as error:
        if not error.manifest["services"]:
            raise
        return error.manifest


def load_stack(
    console: Console,
    flags: Flags,
    inputs: Inputs | None = None,
    stack: str | None = None,
    *,
    found: FoundFiles | None = None,
    services: Collection[str] = (),
) -> LoadedStack:
    """Read the files of a stack, and print the warnings about them; `inputs` is told of each file.

    With `stack`, the cluster's variables of it count too; "" stands for the name in the files.
    The profiles of `services` are active.

    Raises:
        SwarmError: the message has all errors.
    """
    noted = inputs or Inputs()

    def read(path: str) -> str:
        noted.add_file(path)
        return read_text(path)

    found = found or find_files(flags, noted)
    if not found.is_named:
        console.warn(f"Using {found.describe()}")
    name = stack or ""
    if stack == "" and flags.is_on("compose"):
        name = name_project(found)
    elif stack == "":
        name = _find_name(found.files, found.env.read_variables())
    stored, texts = ClusterVariables(console, name, found.files), dict[str, str]()
    variables = _read_variables(console, found.env, stored)
    settings = replace(
        _build_settings(found, variables, name),
        read=read,
        profiles=frozenset(flags.many("profile")),
        services=frozenset(services),
        expands=not flags.is_on("skip-interpolation"),
        partial_dotenvs=found.env.dotenvs if _list_stored(stored, found.env) else (),
        note_compose_file=texts.__setitem__,
        warn=_warner(console),
        builds_all=flags.is_on("build") or flags.is_on("watch"),
        is_compose=flags.is_on("compose") or _has_compose_meaning(console, name),
    )
    manifest, problems = _load_manifest(found.files, settings, name if settings.is_compose else "")
    if variables.used:
        files = " and ".join(path for path, _ in found.env.named) or DOT_ENV
        _report_variables(console, variables, stored, files)
    for section in ("secrets", "configs"):
        for item in manifest.get(section, {}).values():
            if "file" in item:
                noted.add_file(item["file"])
    return LoadedStack(
        *(manifest, variables, texts, settings, stored),
        problems=problems,
        substitutions=_find_delivered_values(manifest, found.env, stored),
        found=found,
    )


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
