"""Converts deployments from JSON, and describes what they change. Loaded at the first use.

A stack may have thousands of objects, so the event loop gets a turn after every few.
"""

from __future__ import annotations

import asyncio
import difflib
from collections.abc import Callable, Iterable
from typing import Any

import msgspec

from engine.convert.network import network_spec_of
from engine.convert.service import service_spec_of, service_spec_to_json
from engine.convert.stack import WireChange, WireDeployed, WireDeployment, WirePlan, WireService
from engine.convert.wire import decoded
from engine.http.requests import registry_auth_in
from engine.schema.write import to_json
from gotext.timestamps import rfc3339
from manager.access.values import hide_spec
from manager.control import AuthSource
from manager.control.deployments.request import Deployment, WantedService, refuse
from manager.control.stacks.apply import service_named
from manager.control.stacks.control import Outcome
from manager.control.stacks.progress import is_settled
from manager.store import View
from manager.store.stacks.state import ObjectChange, StackState, changes_between
from proto.deployments.projects import MOUNTS_MAX, WireProject
from proto.deployments.stacks import STACK_OBJECTS_MAX
from proto.errors import InvalidError, SwarmError
from proto.objects import (
    Config,
    File,
    FileSpec,
    ProjectMount,
    Service,
    ServiceSpec,
    StackProject,
    contents_of,
    file_version_id,
    is_job,
)
from proto.services.consequencewire import convert_consequences
from proto.services.dependencies import ENDS_ON_EXIT
from proto.text import printable
from scheduler import Difference, difference_of
from stack.plan.changes import changes_of, lines_of
from stack.plan.compose_terms import reword_object_changes, reword_service_changes

CONVERTED_PER_TURN = 20
COMPARED_LINES_MAX = 1_000
"""For a config with more changed lines, only that its content changes is shown."""


async def deployment_of(stack: str, wire: WireDeployment) -> Deployment:
    """Convert the specs of a deployment.

    Raises:
        InvalidError: there are too many, or some are invalid; the message has all problems.
    """
    problems: list[str] = []

    async def converted[T](
        noun: str, items: list[Any], convert: Callable[[Any], T]
    ) -> tuple[T, ...]:
        if len(items) > STACK_OBJECTS_MAX:
            raise InvalidError(
                f"stack {stack} has {len(items)} {noun}s, but the limit is {STACK_OBJECTS_MAX}: "
                "split it into several stacks"
            )
        found = []
        for count, item in enumerate(items, 1):
            try:
                found.append(convert(item))
            except SwarmError as error:
                name = (item.spec if isinstance(item, WireService) else item).get("Name", count)
                problems.append(f"{noun} {printable(str(name), 100)}: {error.message}")
            if count % CONVERTED_PER_TURN == 0 or noun in {"secret", "config"}:
                await asyncio.sleep(0)
        return tuple(found)

    deployment = Deployment(
        stack=stack,
        networks=await converted("network", wire.networks, network_spec_of),
        external_networks=await converted("network", wire.external_networks, str),
        secrets=await converted("secret", wire.secrets, lambda spec: decoded(spec, FileSpec)),
        configs=await converted("config", wire.configs, lambda spec: decoded(spec, FileSpec)),
        services=await converted("service", wire.services, _wanted_service),
        deferred=await converted("service", wire.deferred, service_spec_of),
        compose_files=wire.compose_files,
        prunes=wire.prune,
        variables=tuple(sorted(set(wire.variables))[:STACK_OBJECTS_MAX]),
        secret_variables=wire.secret_variables,
        recipes=wire.generate,
        substitutions=dict(sorted(wire.substitutions.items())[:STACK_OBJECTS_MAX]),
        uploads=tuple(sorted(set(wire.uploads))[:MOUNTS_MAX]),
    )
    refuse(stack, problems)
    return deployment if wire.project is None else _add_project(deployment, wire.project)


def _add_project(deployment: Deployment, wire: WireProject) -> Deployment:
    mounts = tuple(
        ProjectMount(m.source, m.kind, m.volume or m.host_path, m.subpath, tuple(m.parts))
        for m in wire.mounts
    )
    return msgspec.structs.replace(
        deployment,
        project=StackProject(wire.origin, mounts),
        is_confirmed=wire.confirmed,
        replaced_binds=tuple(wire.replaced_binds),
    )


def _wanted_service(wire: WireService) -> WantedService:
    auth = registry_auth_in(wire.registry_auth) if wire.registry_auth else AuthSource.SPEC
    spec, update = service_spec_of(wire.spec), wire.spec.get("UpdateConfig") or {}
    is_named = any(key.lower() == "failureaction" and value for key, value in update.items())
    return WantedService(spec, auth, wire.keep_image, wire.unbuilt, wire.hold_image, is_named)


async def plan_of(outcome: Outcome, *, shows_values: bool) -> WirePlan:
    """Describe what a deployment has done."""
    before, after = outcome.old_view, outcome.new_view
    changes = await described(outcome.old, outcome.new, before, after, shows_values=shows_values)
    changed = {change.name for change in changes if change.kind == "service"}
    services = []
    for name in outcome.services:
        old, new = service_named(before, name), service_named(after, name)
        if new is None:
            continue  # It was removed before a retried request was answered.
        status = old.update_status if old else None
        began = rfc3339(status.started_at) if status and status.started_at else ""
        is_same = old is not None and (old.spec, old.spec_version) == (new.spec, new.spec_version)
        is_done = is_same and is_settled(after, new, outcome.now)
        services.append(WireDeployed(name, new.id, new.spec.task.container.image, began, is_done))
        if len(services) % CONVERTED_PER_TURN == 0:
            await asyncio.sleep(0)
        if old is not None and name not in changed:
            changes += _unseen_changes(old, new)
    for service_id in outcome.followers:
        old, new = before.services.get(service_id), after.services.get(service_id)
        assert old is not None
        assert new is not None
        changes += _service_change(old.spec, new.spec, shows_values=False)
    return WirePlan(
        outcome.revision,
        outcome.restores,
        changes,
        services,
        list(outcome.warnings),
        outcome.question,
        convert_consequences(outcome.obstacles),
        list(outcome.uploads),
        outcome.deployment,
        rfc3339(outcome.now) if outcome.now else "",
    )


def _has_new_run(old: Service, new: Service) -> bool:
    runs_once = is_job(new.spec.mode) or new.is_one_off or ENDS_ON_EXIT in new.spec.labels
    return runs_once and old.spec_version != new.spec_version and not new.is_skipped


def _unseen_changes(old: Service, new: Service) -> Iterable[WireChange]:
    """Yield the change of a service whose spec is the same, if it has one."""
    if old.registry_auth != new.registry_auth:
        details = ["registry credentials: changed"]
        yield WireChange("service", new.spec.name, "update", is_job(new.spec.mode), details=details)
    elif _has_new_run(old, new):
        yield WireChange("service", new.spec.name, "run")


async def described(
    old: StackState, new: StackState, old_view: View, new_view: View, *, shows_values: bool
) -> list[WireChange]:
    """Return the changes between two states; the views have the contents of their configs."""
    found: list[WireChange] = []
    for change in changes_between(old, new):
        if change.action != "update":
            found.append(WireChange(change.kind, change.name, change.action))
            continue
        if isinstance(change.old, ServiceSpec) and isinstance(change.new, ServiceSpec):
            service = service_named(new_view, change.name)
            # A one-off service is forced to run again, which is no change of its spec.
            is_one_off = service is not None and service.is_one_off
            updates = _service_change(change.old, change.new, shows_values=shows_values)
            found += (u for u in updates if u.details or u.new_contents or not is_one_off)
        else:
            details = _details(change, old_view, new_view)
            found.append(WireChange(change.kind, change.name, "update", details=details))
        await asyncio.sleep(0)
    return found


def _service_change(
    old: ServiceSpec, new: ServiceSpec, *, shows_values: bool
) -> Iterable[WireChange]:
    """Yield how a service changes; nothing if two clients only spell the same spec differently."""
    container, before = new.task.container, contents_of(old)
    references = [
        *((ref.secret_id, ref.version, f"secret {ref.secret_name}") for ref in container.secrets),
        *((ref.config_id, ref.version, f"config {ref.config_name}") for ref in container.configs),
    ]
    contents = {
        name for file_id, number, name in references if before.get(file_id, number) != number
    }
    shown = (old, new) if shows_values else (hide_spec(old), hide_spec(new, old))
    changes = changes_of(*map(service_spec_to_json, shown))
    details = list(lines_of(reword_service_changes(changes)))
    replaces_tasks = difference_of(old, new) is Difference.TEMPLATE
    if details or contents or replaces_tasks:
        yield WireChange("service", new.name, "update", replaces_tasks, sorted(contents), details)


def _describe_fields(old: msgspec.Struct, new: msgspec.Struct) -> list[str]:
    return list(lines_of(reword_object_changes(changes_of(to_json(old), to_json(new)))))


def _details(change: ObjectChange, old_view: View, new_view: View) -> list[str]:
    """Return the lines about a changed network, secret or config."""
    old, new = change.old, change.new
    if not isinstance(old, File) or not isinstance(new, File):
        assert old is not None
        assert new is not None
        return _describe_fields(old, new)
    lines = _describe_fields(old.spec, new.spec)
    if (old.id, old.content) == (new.id, new.content):
        return lines
    before = old_view.file_versions.get(file_version_id(old.id, old.content))
    after = new_view.file_versions.get(file_version_id(new.id, new.content))
    lines.append("content changed")
    if isinstance(new, Config) and before and after:
        lines += _text_difference(before.data, after.data)
    return lines


def _text_difference(old: bytes, new: bytes) -> list[str]:
    """Return the removed and added lines of a text; none for binary data or a large change."""
    try:
        before, after = old.decode().splitlines(), new.decode().splitlines()
    except UnicodeDecodeError:
        return []
    start = next(
        (i for i, (a, b) in enumerate(zip(before, after, strict=False)) if a != b),
        min(len(before), len(after)),
    )
    before, after = before[start:], after[start:]
    while before and after and before[-1] == after[-1]:
        del before[-1], after[-1]
    if len(before) + len(after) > COMPARED_LINES_MAX:
        return []
    lines = list(difflib.unified_diff(before, after, n=0, lineterm=""))[2:]
    return [f"  {printable(line, 200)}" for line in lines if not line.startswith("@@")]
