"""Deploys a checkout as `swarm stack deploy --build --prune` would, without the environment."""

from __future__ import annotations

import hashlib
import json
import os
from collections.abc import Callable, Mapping
from functools import cache, partial
from pathlib import Path
from typing import Any

import msgspec

from cli.commands.stacks.files import DEFAULT_FILES, LoadedStack, find_default_files, with_builds
from cli.commands.stacks.plan import report_plan, stack_path
from cli.commands.stacks.request import ALWAYS, CHANGED, deployment_request, unresolved_warning
from cli.errors import CommandError
from cli.files.contentfile import read_content
from cli.parsing.flags import Flags
from cli.program import Console
from node.git import adapt, losses
from node.git.checkout import Checkout
from node.git.images import build_changed
from proto.deployments.gitwire import HOST_VARIABLE, CommitJob, CommitResult
from proto.text import system_reason
from stack.builds import ServiceBuild
from stack.conversion import Conversion
from stack.deployment import objects_of
from stack.dotenv import OptionalDotenv
from stack.hostaccess import allowable
from stack.loading import DOT_ENV, LoadSettings, load
from stack.stored import StoredVariables
from stack.variables import Variables
from stack.warnings import warnings_of


def _warn(console: Console, warnings: list[str] | None, message: str) -> None:
    console.warn(f"warning: {message}")
    if warnings is not None:
        warnings.append(message)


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
        if not any(os.path.lexists(directory / name) for name in ("Dockerfile", "dockerfile")):
            raise CommandError(
                f"{job.directory or 'the repository'} has neither a {DEFAULT_FILES[0]} nor a "
                "Dockerfile: name the stack's place with --directory or --compose-file"
            )
        if former := losses.list_former_files(job):
            problem = (
                f"the stack was deployed from {', '.join(former)}, but this commit has no compose "
                "file, so its Dockerfile replaces all services"
            )
            remedy = f"name the file with `swarm stack follow {job.stack} --compose-file FILE`"
            losses.refuse_unless_forced(job, problem, remedy, warn)
        return directory, [(DEFAULT_FILES[0], adapt.write_compose_file(job))]
    files = []
    for name in names:
        try:
            files.append((name, checkout.read(str(directory / name))))
        except OSError as error:
            raise CommandError(f"open {name}: {system_reason(error)}") from error
    return (directory / names[0]).parent, files


def _read_dockerfile(checkout: Checkout, directory: Path, build: Any) -> str:
    """Return the text of a build's Dockerfile; "" if it has none, which the build reports."""
    path = Path(directory, build.get("context", "."), build.get("dockerfile", "Dockerfile"))
    try:
        return str(build.get("dockerfile_inline") or checkout.read(str(path)))
    except OSError:
        return ""


def _check_losses(
    job: CommitJob, loaded: LoadedStack, references: set[str], warn: Callable[[str], None]
) -> None:
    if lost := losses.find_lost_variables(job, loaded.manifest, loaded.variables, references):
        problem = f"these variables are still used, but have lost their values: {', '.join(lost)}"
        remedy = f"set them with `swarm stack env set {job.stack}`, give them defaults"
        losses.refuse_unless_forced(job, problem, remedy, warn)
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


def load_commit(
    console: Console, job: CommitJob, warnings: list[str] | None = None
) -> tuple[LoadedStack, Mapping[str, ServiceBuild]]:
    """Return the stack of a checkout and its builds, all of whose files are inside the checkout.

    Raises:
        SwarmError: a file is invalid, missing or outside, or a variable has lost its value.
    """
    checkout, texts = Checkout(job.root), dict[str, str]()
    warn, contents = cache(partial(_warn, console, warnings)), set[str]()

    def read(path: str) -> str:
        contents.add(text := checkout.read(path))
        return text

    directory, files = _read_files(job, checkout, warn)
    host = {HOST_VARIABLE: job.host} if job.host else {}
    stored, dotenv = StoredVariables(job.values | host, job.secrets), str(directory / DOT_ENV)
    settings = LoadSettings(
        directory=str(directory),
        home="/nonexistent",
        variables=Variables(stored, OptionalDotenv(partial(read, dotenv), stored, dotenv, warn)),
        read=read,
        note_compose_file=texts.__setitem__,
        warn=warn,
        builds_all=True,
        secret_values=job.secrets,
    )
    manifest = load(files, settings)
    if not manifest["services"]:
        raise CommandError("the compose file has no services: to end a stack, use swarm stack rm")
    checkout.check_manifest(manifest)
    adapt.name_images(manifest, job)
    adapt.add_route(manifest, job, partial(_read_dockerfile, checkout, directory))
    for note in adapt.adapt_preview(manifest, job) if job.is_preview else ():
        warn(note)
    loaded = LoadedStack(manifest, settings.variables, texts, settings)
    built, builds = with_builds(job.stack, loaded)
    for name, build in builds.items():
        checkout.check_build(name, build)
    references = losses.find_references(contents.difference(texts.values()))
    settings.variables.found.update(references.intersection(stored))
    _check_losses(job, loaded, references, warn)
    return built, builds


def deploy_commit(
    console: Console, job: CommitJob, warnings: list[str] | None = None
) -> CommitResult | None:
    """Build and deploy a checkout; return the result only if it is that of the last deployment.

    Each warning is printed, and added to `warnings`.

    Raises:
        SwarmError: the files are invalid, a build has failed, or the leader has refused it.
    """
    loaded, builds = load_commit(console, job, warnings)
    warn = partial(_warn, console, warnings)
    allowed: list[str] = []
    if allowable(loaded.manifest["services"].values()):
        cluster = console.engine.get("/swarm")["Spec"]
        allowed = (cluster.get("Orchestration") or {}).get("Allowed") or []
    conversion = Conversion(job.stack, loaded.manifest, allowed)
    for warning in warnings_of(loaded.manifest, allowed):
        warn(warning)
    objects, specs = objects_of(conversion, loaded.variables, read_content)
    digests, images = build_changed(console, job, builds)
    secrets = [job.secrets[name] for name in objects.get("SecretVariables", {}).values()]
    described = json.dumps([objects, specs, digests, secrets], sort_keys=True).encode()
    result = CommitResult(fingerprint=hashlib.sha256(described).hexdigest(), images=images)
    if result.fingerprint == job.last.fingerprint:
        console.line("This commit changes nothing of the stack")
        return result
    # A commit does not move the tags that it leaves as they are.
    flags = Flags({"prune": True, "resolve-image": CHANGED if job.last.fingerprint else ALWAYS})
    body, unresolved = deployment_request(
        console, flags, job.stack, loaded, conversion, build=lambda: digests
    )
    body |= {"Variables": sorted(loaded.variables.found), "Commit": msgspec.to_builtins(result)}
    plan = console.engine.post(stack_path(job.stack, "deploy"), body)
    for service in plan["Services"]:
        if (name := service["Name"]) in unresolved:
            warn(unresolved_warning(name, unresolved[name], service["Image"]))
    for warning in plan.pop("Warnings", None) or ():
        # That a built image comes from the store is no news.
        is_expected = warning.endswith(tuple(f"store ({digest})" for digest in digests.values()))
        (console.line if is_expected else warn)(warning)
    report_plan(console, flags, job.stack, plan)
    console.line(f"Deployed as revision {plan['Revision']}")
    return None
