"""Deploys a checkout as `swarm stack deploy --build --prune` would, without the environment."""

from __future__ import annotations

import hashlib
import json
from functools import partial

import msgspec

from cli.commands.stacks.files import LoadedStack
from cli.commands.stacks.objects import stack_path
from cli.commands.stacks.preflight import check_before_build
from cli.commands.stacks.request import (
    CHANGED,
    deployment_request,
    is_about_build,
    unresolved_warning,
)
from cli.consent import accept_harms
from cli.files.contentfile import read_content
from cli.formats.stack import applied_lines
from cli.parsing.flags import Flags
from cli.program import Console
from node.git.images import build_changed, find_missing_inputs
from node.git.loading import Notes, read_commit
from proto.deployments.gitwire import CommitJob, CommitResult
from proto.deployments.projects import VOLUME
from proto.services.consequences import Harm
from stack.conversion.deployment import objects_of
from stack.conversion.hostaccess import allowable
from stack.conversion.requests import Body, Conversion
from stack.conversion.warnings import warnings_of
from stack.report import LoadError


def _drop_seeds(objects: Body, loaded: LoadedStack) -> Body:
    """A volume's first content is sent only once, which makes the next commit no change."""
    mounts = loaded.project["Mounts"] if loaded.project else ()
    seeds = {part for mount in mounts if mount["Kind"] == VOLUME for part in mount["Parts"]}
    return objects | {"Secrets": [spec for spec in objects["Secrets"] if spec["Name"] not in seeds]}


def deploy_commit(
    console: Console, job: CommitJob, warnings: list[str] | None = None, notes: Notes | None = None
) -> CommitResult | None:
    """Build and deploy a checkout; return the result only if it is that of the last deployment.

    Each warning is printed, and added to `notes`, or else to `warnings`.

    Raises:
        SwarmError: the files are invalid, a build has failed, or the leader has refused it.
    """
    notes = notes or Notes([] if warnings is None else warnings)
    loaded, builds = read_commit(console, job, notes)
    if not loaded.manifest["services"]:
        raise LoadError(list(loaded.problems))
    loaded = loaded._replace(problems=(*loaded.problems, *find_missing_inputs(job, builds)))
    accept_harms(console, job.accepted)
    if job.is_forced:
        accept_harms(console, [Harm.UNSET_VARIABLE])
    warn = partial(notes.warn, console)
    allowed: list[str] = []
    if allowable(loaded.manifest["services"].values()):
        cluster = console.engine.get("/swarm")["Spec"]
        allowed = (cluster.get("Orchestration") or {}).get("Allowed") or []
    conversion = Conversion(job.stack, loaded.manifest, allowed)
    for warning in warnings_of(loaded.manifest, allowed):
        warn(warning)
    check_before_build(console, Flags(prune=True), job.stack, loaded, conversion, builds)
    objects, specs = objects_of(conversion, loaded.variables, read_content)
    digests, images = build_changed(console, job, builds)
    secrets = [job.secrets.get(name) for name in objects.get("SecretVariables", {}).values()]
    objects = _drop_seeds(objects, loaded)
    described = json.dumps([objects, specs, digests, secrets], sort_keys=True).encode()
    result = CommitResult(fingerprint=hashlib.sha256(described).hexdigest(), images=images)
    if result.fingerprint == job.last.fingerprint:
        console.line("This commit changes nothing of the stack")
        return result
    # A commit does not move the tags that it leaves as they are.
    flags = Flags({"prune": True, **({"resolve-image": CHANGED} if job.last.fingerprint else {})})
    body, unresolved = deployment_request(
        console, flags, job.stack, loaded, conversion, build=lambda: digests
    )
    body |= {"Variables": sorted(loaded.variables.found), "Commit": msgspec.to_builtins(result)}
    plan = console.engine.post(stack_path(job.stack, "deploy"), body)
    for service in plan["Services"]:
        if (name := service["Name"]) in unresolved:
            warn(unresolved_warning(name, unresolved[name], service["Image"]))
    for warning in plan.pop("Warnings", None) or ():
        (console.line if is_about_build(warning, digests.values()) else warn)(warning)
    for line in applied_lines(job.stack, plan, has_unchanged=False):
        console.line(line)
    console.line(f"Deployed as revision {plan['Revision']}")
    return None
