"""Records the revisions of a stack, and turns one back into a deployment.

All functions are pure apart from their transaction.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import NamedTuple

import msgspec

from manager.control.deployments.drift import (
    FOUND,
    has_failed,
    history_of,
    was_changed,
    was_reverted,
)
from manager.control.deployments.request import Deployment, WantedService, refuse
from manager.control.files.contents import content_of, prune_contents
from manager.control.files.control import KINDS
from manager.control.specs.registry_auth import AuthSource
from manager.store import Transaction, View
from manager.store.stacks.revisions import delete_revisions, revisions_of
from manager.store.stacks.state import (
    ObjectChange,
    StackState,
    changes_between,
    decode_state,
    encode_state,
)
from proto.deployments.outcomes import OnFailure
from proto.deployments.stacks import REVISIONS_KEPT
from proto.errors import PreconditionError
from proto.ids import ConfigID, SecretID
from proto.objects import (
    Config,
    File,
    FileSpec,
    RegistryAuth,
    Secret,
    ServiceSpec,
    StackProject,
    StackRevision,
    contents_of,
)
from proto.parsing.names import NAMESPACE_LABEL

NAMES_SHOWN_MAX = 3
FOUND_FIRST = "state before the first deployment"
replace = msgspec.structs.replace


class Origin(NamedTuple):
    """Who asks for a deployment, the ID of all attempts at the request, and what it deploys.

    `deployment_id` is the row of a commit's deployment.
    """

    user: str = ""
    request_id: str = ""
    description: str = "deployment"
    on_failure: OnFailure = OnFailure.PAUSE
    deployment_id: str = ""


def record_found(tx: Transaction, stack: str, found: StackState, before: View) -> None:
    """Record what a deployment finds: that the newest revision has failed, or a state of its own.

    A state whose tasks are those of no revision becomes one, since a rollback of the deployment
    should lead there.
    """
    newest = next(iter(revisions_of(tx, stack)), None)
    known = StackState() if newest is None else decode_state(newest.data)
    if (
        newest is not None
        and not newest.has_failed
        and has_failed(before, newest, is_replaced=True)
    ):
        tx.update(replace(newest, has_failed=True))
    if was_changed(before, stack, known):
        description, project = (FOUND, newest.project) if newest else (FOUND_FIRST, None)
        _add(tx, stack, found, known, description, origin=Origin(), project=project)


def record(
    tx: Transaction, deployment: Deployment, before: StackState, after: StackState, origin: Origin
) -> int:
    """Record a deployment, unless it has changed nothing; return the newest revision's number."""
    stack = deployment.stack
    state = replace(after, compose_files=deployment.compose_files)
    newest = next(iter(revisions_of(tx, stack)), None)
    if after == StackState():
        # Nothing is left, so the stack is gone as after `stack rm`.
        delete_revisions(tx, stack)
        return 0
    project = deployment.project
    is_same = newest is not None and (newest.project is None) == (project is None)
    is_same = is_same and not any(changes_between(before, after))
    if newest and is_same and was_reverted(tx, stack):
        # The files name the version that is back already, and the revision has the failed one.
        is_same, before = False, decode_state(newest.data)
    if newest and is_same and decode_state(newest.data).compose_files == state.compose_files:
        if tx.change_count:  # A job runs again, and must not once more if the request is retried.
            newest = replace(newest, request_id=origin.request_id)
        tx.update(
            replace(
                newest,
                variables=deployment.variables,
                project=project,
                substitutions=deployment.substitutions,
            )
        )
        return newest.number
    description = f"rollback to {deployment.restores}" if deployment.restores else ""
    description = description or origin.description
    return _add(
        tx,
        stack,
        state,
        before,
        description,
        origin=origin,
        variables=deployment.variables,
        project=project,
        substitutions=deployment.substitutions,
    )


def _add(
    tx: Transaction,
    stack: str,
    state: StackState,
    before: StackState,
    description: str,
    *,
    origin: Origin,
    variables: tuple[str, ...] = (),
    project: StackProject | None = None,
    substitutions: Mapping[str, str] = {},
) -> int:
    revisions = revisions_of(tx, stack)
    number = revisions[0].number + 1 if revisions else 1
    tx.create(
        StackRevision(
            id=f"{stack}/{number}",
            stack=stack,
            number=number,
            description=description,
            user=origin.user,
            request_id=origin.request_id,
            summary=_summary(stack, changes_between(before, state)),
            service_count=len(state.services),
            file_versions=state.file_versions(),
            data=encode_state(state),
            images=state.images(),
            variables=variables,
            project=project,
            substitutions=substitutions,
        )
    )
    return number


def trim(tx: Transaction, stack: str) -> None:
    """Delete the oldest revisions, and the contents that only they have needed."""
    for revision in revisions_of(tx, stack)[REVISIONS_KEPT:]:
        tx.delete(StackRevision, revision.id)
    if tx.change_count:
        prune_contents(tx, [*tx.secrets.find("stack", stack), *tx.configs.find("stack", stack)])


def _summary(stack: str, changes: Iterable[ObjectChange]) -> str:
    names: dict[str, list[str]] = {"create": [], "update": [], "remove": []}
    for change in sorted(changes, key=lambda change: change.kind != "service"):
        name = change.name.removeprefix(f"{stack}_")
        names[change.action].append(name if change.kind == "service" else f"{change.kind} {name}")
    parts = []
    for action, found in names.items():
        more = f" and {len(found) - NAMES_SHOWN_MAX} more" if len(found) > NAMES_SHOWN_MAX else ""
        if found:
            parts.append(f"{action}d {', '.join(found[:NAMES_SHOWN_MAX])}{more}")
    return "; ".join(parts)


def revision_numbered(view: View, stack: str, number: int) -> StackRevision:
    """Return a revision; 0 means the previous one.

    That is the last one before the present state which has not failed. It is the newest one if the
    stack was changed in another way since.

    Raises:
        PreconditionError: the stack has no such revision.
    """
    revisions = history_of(view, stack)
    if not revisions:
        raise PreconditionError(
            f"stack {stack} has no revisions: they are recorded by `swarm stack deploy`"
        )
    if number:
        candidates = [row for row in revisions if row.number == number]
    else:
        first = 0 if was_changed(view, stack, decode_state(revisions[0].data)) else 1
        candidates = [row for row in revisions[first:] if not row.has_failed]
    if not candidates:
        which = f"revision {number}" if number else "previous revision that has not failed"
        raise PreconditionError(f"stack {stack} has no {which}: see `swarm stack history {stack}`")
    return candidates[0]


def restoring(
    view: View, revision: StackRevision, auths: Mapping[str, RegistryAuth | None]
) -> Deployment:
    """Return the deployment that brings a revision back.

    Args:
        view: the state of the cluster.
        revision: the revision.
        auths: new registry credentials by the names of services; others keep theirs.

    Raises:
        InvalidError: a secret or config that its services use was removed.
    """
    state, stack = decode_state(revision.data), revision.stack
    used = {file_id for spec in state.services.values() for file_id in contents_of(spec)}
    specs: dict[type[File], list[FileSpec]] = {Secret: [], Config: []}
    kept, problems, warnings = set(), [], []
    if revision.has_failed:
        warnings.append(f"revision {revision.number} failed when it was deployed")
    for file in (*state.secrets.values(), *state.configs.values()):
        kind, name = type(file), file.spec.name
        present = next((view.secrets if kind is Secret else view.configs).find("name", name), None)
        is_own = present is not None and present.spec.labels.get(NAMESPACE_LABEL) == stack
        if present is not None and is_own and present.id == file.id:
            specs[kind].append(replace(file.spec, data=content_of(view, file.id, file.content)))
            kept.add(file.id)
        elif file.id in used:
            lost = f"{KINDS[kind].noun} {name} of revision {revision.number} was removed"
            if present is None:
                problems.append(f"{lost}: create it again, or deploy the former files")
            else:
                warnings.append(f"{lost}: the present one of that name is used")
    refuse(stack, problems)
    attached = {net.target for spec in state.services.values() for net in spec.task.networks}
    return Deployment(
        stack=stack,
        networks=tuple(spec for name, spec in sorted(state.networks.items()) if name in attached),
        secrets=tuple(specs[Secret]),
        configs=tuple(specs[Config]),
        services=tuple(
            WantedService(_by_name(spec, kept), auths.get(name, AuthSource.SPEC))
            for name, spec in sorted(state.services.items())
        ),
        compose_files=state.compose_files,
        prunes=True,
        restores=revision.number,
        skips_one_offs=not revision.has_failed,
        warnings=tuple(warnings),
        variables=revision.variables,
        project=revision.project,
    )


def _by_name(spec: ServiceSpec, kept: set[str]) -> ServiceSpec:
    """Return a spec whose references to files outside `kept` have neither ID nor content."""
    container = spec.task.container
    secrets = tuple(
        ref if ref.secret_id in kept else replace(ref, secret_id=SecretID(""), version=0)
        for ref in container.secrets
    )
    configs = tuple(
        ref if ref.config_id in kept else replace(ref, config_id=ConfigID(""), version=0)
        for ref in container.configs
    )
    container = replace(container, secrets=secrets, configs=configs)
    return replace(spec, task=replace(spec.task, container=container))
