"""Loads the stack of a checkout, and collects all of its problems."""

from __future__ import annotations

import contextlib
import os
import re
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any

from cli.commands.stacks.files import LoadedStack, with_builds
from cli.commands.stacks.project import with_project
from cli.errors import CommandError
from cli.program import Console
from node.git import adapt, losses
from node.git.checkout import Checkout
from proto.deployments.gitwire import HOST_VARIABLE, CommitJob
from proto.errors import InvalidError, SwarmError
from proto.text import system_reason
from stack.builds import ServiceBuild
from stack.loading.filenames import DEFAULT_FILES, DOT_ENV, find_default_files, find_new_override
from stack.loading.generated import find_recipes
from stack.loading.manifest import LoadSettings, Manifest, load
from stack.report import LoadError
from stack.schema.keys import BUILD
from stack.schema.values import Spot
from stack.starter.folder import Folder
from stack.starter.proposal import (
    DOCKERFILES,
    IGNORE_FILE,
    complete_ignore_file,
    propose_dockerfile,
)
from stack.variables.dotenv import OptionalDotenv
from stack.variables.interpolation import Variables
from stack.variables.stored import StoredVariables, list_passed_on, list_unset

_DEVELOPMENT = re.compile(r"[._-](override|dev|development|local|debug|test)[._-]", re.IGNORECASE)


@dataclass
class Notes:
    """What is to be said of a commit, also of one that fails.

    Attributes:
        chosen: the compose files that are merged; `files` also has those that they refer to.
    """

    warnings: list[str] = field(default_factory=list)
    chosen: list[str] = field(default_factory=list)
    files: list[str] = field(default_factory=list)
    mounts: list[str] = field(default_factory=list)

    def warn(self, console: Console, message: str) -> None:
        """Print and keep a warning, once."""
        if message not in self.warnings:
            console.warn(f"warning: {message}")
            self.warnings.append(message)


def is_for_development(name: str) -> bool:
    """Tell whether a compose file with this name usually has settings for development."""
    return bool(_DEVELOPMENT.search(f".{Path(name).name}"))


@contextlib.contextmanager
def _collect(problems: list[str]) -> Iterator[None]:
    try:
        yield
    except SwarmError as error:
        problems += error.message.split("\n")


def _read_files(
    job: CommitJob, checkout: Checkout, warn: Callable[[str], None]
) -> tuple[Path, list[tuple[str, str]]]:
    """Return the directory to which relative paths refer, and the names and texts of the files."""
    directory = Path(job.root, job.directory)
    checkout.check("the directory", str(directory))
    if not directory.is_dir():
        raise CommandError(f"the repository has no directory {job.directory}")
    names = job.files or find_default_files(lambda name: os.path.lexists(directory / name))
    if not names:
        has_dockerfile = any(os.path.lexists(directory / name) for name in DOCKERFILES)
        proposed = "" if has_dockerfile else _propose_dockerfile(job, checkout, directory, warn)
        if former := losses.list_former_files(job):
            problem = (
                f"the stack was deployed from {', '.join(former)}, but this commit has no compose "
                "file, so its Dockerfile replaces all services"
            )
            remedy = f"name the file with `swarm stack follow {job.stack} --compose-file FILE`"
            losses.refuse_unless_forced(job, problem, remedy, warn)
        return directory, [(DEFAULT_FILES[0], adapt.write_compose_file(job, proposed))]
    if not job.files and (override := find_new_override(names, losses.list_former_files(job))):
        problem = f"the stack was deployed without {override}, which Compose applies to {names[0]}"
        remedy = f"name the files with `swarm stack follow {job.stack} --compose-file FILE`"
        losses.refuse_unless_forced(job, problem, remedy, warn)
    files = []
    for name in names:
        try:
            files.append((name, checkout.read(str(directory / name))))
        except OSError as error:
            raise CommandError(f"open {name}: {system_reason(error)}") from error
    return (directory / names[0]).parent, files


def _propose_dockerfile(
    job: CommitJob, checkout: Checkout, directory: Path, warn: Callable[[str], None]
) -> str:
    """Return a Dockerfile for a commit without one, and give the checkout its `.dockerignore`."""

    def read(name: str) -> str:
        try:
            return checkout.read(str(directory / name)) if (directory / name).is_file() else ""
        except OSError as error:
            raise CommandError(f"open {name}: {system_reason(error)}") from error

    folder = Folder([path.name for path in directory.iterdir()], read, job.values.keys())
    if not (dockerfile := propose_dockerfile(folder)):
        raise CommandError(
            f"{job.directory or 'the repository'} has neither a {DEFAULT_FILES[0]} nor a "
            "Dockerfile: name the stack's place with --directory or --compose-file"
        )
    own = [text for text in job.last_files.values() if adapt.is_generated_file(text)]
    if own and not any(map(adapt.has_proposed_dockerfile, own)):
        problem = "the stack was deployed from a Dockerfile, which this commit lacks"
        losses.refuse_unless_forced(job, problem, "commit it again", warn)
    if adapt.write_compose_file(job, dockerfile) not in own:
        warn(f"the repository has no Dockerfile, so this one is used:\n{dockerfile.rstrip()}")
    ignored = complete_ignore_file(folder)
    (directory / IGNORE_FILE).unlink(missing_ok=True)  # It may be a link.
    (directory / IGNORE_FILE).write_text(ignored, "utf-8")
    return dockerfile


def _read_dockerfile(checkout: Checkout, directory: Path, build: Any) -> str:
    """Return the text of a build's Dockerfile; "" if it has none, which the build reports."""
    path = Path(directory, build.get("context", "."), build.get("dockerfile", "Dockerfile"))
    try:
        return str(build.get("dockerfile_inline") or checkout.read(str(path)))
    except OSError:
        return ""


def _check_losses(job: CommitJob, loaded: LoadedStack, warn: Callable[[str], None]) -> None:
    for name in losses.list_former_files(job):
        if name in loaded.texts or Path(name).is_absolute():
            continue
        is_renamed = job.last_files[name] in loaded.texts.values()
        is_generated = any(map(adapt.is_generated_file, loaded.texts.values()))
        if name in DEFAULT_FILES and not (job.files or is_renamed or is_generated):
            problem = (
                f"the stack was deployed from {name}, but this commit has another compose file"
            )
            remedy = f"choose one with `swarm stack follow {job.stack} --compose-file FILE`"
            losses.refuse_unless_forced(job, problem, remedy, warn)
        else:
            warn(f"the compose file {name} is no longer read")


def _drop_invalid_builds(manifest: Manifest) -> None:
    """The loader reports these, but leaves them as they are written."""
    for service in manifest["services"].values():
        try:
            BUILD(service.get("build", {}), Spot({}, ("build",)))
        except InvalidError:
            service.clear()


def _load_files(
    job: CommitJob, notes: Notes, warn: Callable[[str], None]
) -> tuple[LoadedStack, set[str]]:
    """Return the stack as it is written, and the variables that its `.env` files refer to."""
    checkout, texts, contents = Checkout(job.root), dict[str, str](), set[str]()

    def read(path: str) -> str:
        contents.add(text := checkout.read(path))
        return text

    directory, files = _read_files(job, checkout, warn)
    host = {HOST_VARIABLE: job.host} if job.host else {}
    stored = StoredVariables(job.values | host, job.secrets, find_recipes(files))
    dotenv = str(directory / DOT_ENV)
    committed = OptionalDotenv(partial(read, dotenv), stored, dotenv, warn)
    settings = LoadSettings(
        directory=str(directory),
        home="/nonexistent",
        # On a laptop, the shell makes `${PWD}/data` a folder of the project.
        variables=Variables(stored, committed, {"PWD": "."} if job.origin else {}),
        read=read,
        note_compose_file=texts.__setitem__,
        warn=warn,
        builds_all=True,
        secret_values=job.secrets,
        is_compose=bool(job.origin),
        stack=job.stack,
    )
    try:
        manifest, problems = load(files, settings), list[str]()
    except LoadError as error:
        manifest, problems = error.manifest, error.problems
        _drop_invalid_builds(manifest)
    if os.path.lexists(Path(job.root, job.directory, files[0][0])):
        notes.chosen, notes.files = [name for name, _ in files], list(texts)
    if not (job.files or job.review) and notes.chosen[1:]:
        warn(
            f"{notes.chosen[1]} is applied, and usually has settings for development: to leave it "
            f"out, run `swarm stack follow {job.stack} --compose-file {notes.chosen[0]}`"
        )
    references = losses.find_references(contents.difference(texts.values()))
    settings.variables.found.update(references.intersection(stored))
    loaded = LoadedStack(manifest, settings.variables, texts, settings, problems=tuple(problems))
    return loaded, references


def _plan_builds(
    job: CommitJob, loaded: LoadedStack, problems: list[str]
) -> tuple[LoadedStack, Mapping[str, ServiceBuild]]:
    checkout = Checkout(job.root)
    builds: Mapping[str, ServiceBuild] = {}
    with _collect(problems):
        loaded, builds = with_builds(job.stack, loaded)
    for name, build in builds.items():
        with _collect(problems):
            checkout.check_build(name, build)
    return loaded, builds


def read_commit(
    console: Console, job: CommitJob, notes: Notes
) -> tuple[LoadedStack, Mapping[str, ServiceBuild]]:
    """Return the stack with its problems, and its builds, which may run only if it has none.

    Raises:
        SwarmError: the commit has no compose file that can be opened.
    """
    checkout, warn = Checkout(job.root), partial(notes.warn, console)
    loaded, references = _load_files(job, notes, warn)
    manifest, problems = loaded.manifest, list[str]()
    assert loaded.settings is not None
    if not manifest["services"]:
        empty = "the compose file has no services: to end a stack, use swarm stack rm"
        return loaded._replace(problems=loaded.problems or (empty,)), {}
    read_dockerfile = partial(_read_dockerfile, checkout, Path(loaded.settings.directory))
    with _collect(problems):
        checkout.check_manifest(manifest)
    adapt.name_images(manifest, job)
    with _collect(problems):
        adapt.add_route(manifest, job, read_dockerfile)
    remarks: list[str] = []
    if not notes.chosen:
        remarks += adapt.pass_variables_to_build(manifest, job, read_dockerfile({}))
    if job.origin:
        remarks += adapt.drop_proxy_ports(manifest) if job.adds_route else ()
        loaded = with_project(
            *(console, job.stack, loaded),
            origin=job.origin,
            root=job.root,
            is_confirmed=job.is_confirmed,
            stored=job.review.project if job.review else None,
        )
        assert loaded.project is not None
        notes.mounts = [f"{row['Source']}: {row['Note']}" for row in loaded.project["Mounts"]]
    remarks += adapt.adapt_preview(loaded.manifest, job) if job.is_preview else ()
    for remark in remarks:
        warn(remark)
    built, builds = _plan_builds(job, loaded, problems)
    with _collect(problems):
        _check_losses(job, loaded, warn)
    required = list_passed_on(loaded.manifest) | references
    unset = list_unset(loaded.variables, job.last_variables, required, loaded.texts.values())
    return built._replace(problems=(*built.problems, *problems), substitutions=unset), builds
