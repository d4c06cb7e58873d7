"""The operations on stacks. A deployment or a rollback is one transaction."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, NamedTuple

from msgspec.structs import replace

from manager.access.caller import caller_of
from manager.access.places import is_foreign_private, stack_collections
from manager.control.admission import (
    check_deployment_place,
    describe_former_place,
    finish_admission,
    knows_stack,
    require_on_stack,
)
from manager.control.consequences.change import Change, Pair
from manager.control.consequences.check import admit_change
from manager.control.deployments.drift import history_of, was_reverted
from manager.control.deployments.request import Deployment, Steps, check_deployment, refuse
from manager.control.networks import NetworkControl
from manager.control.stacks import defaults
from manager.control.stacks.apply import apply_deployment, service_named
from manager.control.stacks.projects import (
    describe_project,
    find_project,
    find_split_services,
    read_table,
    remove_unused_parts,
)
from manager.control.stacks.revisions import (
    Origin,
    record,
    record_found,
    restoring,
    revision_numbered,
    trim,
)
from manager.control.stacks.rollouts import begin_rollout, check_on_failure
from manager.control.stacks.specs import SpecChecks
from manager.control.stacks.variables import (
    fill_secrets,
    generate_variables,
    get_variables,
    take_consent,
)
from manager.store import Store, Transaction, View
from manager.store.git_sources import cancel_deployment, get_source, list_all_deployments
from manager.store.stacks.revisions import has_objects, revisions_of
from manager.store.stacks.state import StackState, decode_state, state_of
from manager.store.volumes.replicated.rows import list_stack_volumes, list_users
from proto.access.collections import parse_collection
from proto.deployments.projects import WireStoredProject
from proto.errors import InvalidError, PreconditionError
from proto.ids import NodeID, ServiceID
from proto.objects import RegistryAuth, ReplicatedVolume, StackRevision
from proto.services.consequences import Client, Consent, Consequence
from proto.world import get_world

if TYPE_CHECKING:
    from manager.trust.review import Review
    from proto.volumes.uploads import WireUploadGroup

CHECKED_PER_TURN = 20
"""How many services are validated in one turn of the event loop."""


class Outcome(NamedTuple):
    """What a deployment has done, or in a dry run would do.

    Attributes:
        revision: the number of the stack's newest revision afterwards.
        restores: the number of the revision that a rollback returns to; otherwise 0.
        old_view, new_view: the cluster before and after it; `old` and `new` are the stack.
        services: the names of the deployment's services, in its order.
        followers: the services of other stacks that get new contents of this one's files.
        question: why it needs a confirmation; "" if it needs none.
        obstacles: in the dry run of a client that asks its user, the harm to be accepted.
        missing_paths: the folders that nodes have to create for a project first.
        uploads: in a dry run, where the client has to upload a project's data first.
    """

    revision: int
    restores: int
    old_view: View
    new_view: View
    old: StackState
    new: StackState
    services: tuple[str, ...]
    followers: tuple[ServiceID, ...] = ()
    warnings: tuple[str, ...] = ()
    question: str = ""
    obstacles: tuple[Consequence, ...] = ()
    missing_paths: tuple[tuple[NodeID, tuple[str, ...]], ...] = ()
    uploads: tuple[WireUploadGroup, ...] = ()
    deployment: int = 0
    now: float = 0.0


class Comparison(NamedTuple):
    """A revision's number and state, the stack as it is now, and the view that has both."""

    revision: int
    old: StackState
    new: StackState
    view: View


class StackControl:
    """The operations on stacks."""

    def __init__(self, store: Store, rng: random.Random, networks: NetworkControl) -> None:
        """Change stacks in `store`; `rng` draws IDs."""
        self._store = store
        self._rng = rng
        self._networks = networks

    def history(self, stack: str) -> list[StackRevision]:
        """Return the revisions of a stack, the newest first; none if the caller may not see it."""
        view = self._store.view()
        if not knows_stack(view, stack):
            return []
        require_on_stack(view, stack, "stack.inspect")
        return history_of(view, stack)

    def inspect_project(self, stack: str) -> WireStoredProject:
        """Return a stack's meaning and mounts; those of a new one if the caller may not see it."""
        view = self._store.view()
        if not knows_stack(view, stack):
            return WireStoredProject(feature_level=view.feature_level)
        require_on_stack(view, stack, "stack.inspect")
        return describe_project(view, stack)

    def revision(self, stack: str, number: int) -> tuple[StackRevision, StackState]:
        """Return a revision with its state; 0 means the previous one.

        Raises:
            PreconditionError: the stack has no such revision.
        """
        row = revision_numbered(self._store.view(), stack, number)
        return row, decode_state(row.data)

    def compare(self, stack: str, number: int) -> Comparison:
        """Return a revision and the present; 0 means the previous one, or the only one.

        Raises:
            PreconditionError: the stack has no such revision.
        """
        view = self._store.view()
        if not has_objects(view, stack):
            raise PreconditionError(f"nothing found in stack: {stack}")
        revisions = revisions_of(view, stack)
        number = number or (revisions[0].number if len(revisions) == 1 else 0)
        row = revision_numbered(view, stack, number)
        return Comparison(row.number, decode_state(row.data), state_of(view, stack), view)

    async def deploy(
        self,
        deployment: Deployment,
        origin: Origin,
        *,
        is_dry_run: bool = False,
        review: Review | None = None,
        steps: Steps | None = None,
    ) -> Outcome:
        """Apply a deployment whole, or not at all.

        Raises:
            InvalidError: the message has all problems; nothing was changed.
        """
        view = self._store.view()
        check_deployment(deployment)
        if not is_dry_run and any(wanted.is_unbuilt for wanted in deployment.services):
            raise InvalidError("only a dry run can have services whose images are not built")
        checks = SpecChecks()
        for count, wanted in enumerate(deployment.services, 1):
            service = service_named(view, wanted.spec.name)
            checks.problem(wanted, None if service is None else service.spec)
            if count % CHECKED_PER_TURN == 0:
                await asyncio.sleep(0)
        for network in deployment.networks:
            if not self._store.view().networks.count("name", network.name):
                await self._networks.wait_for_removals(network)
        return await self._run(
            deployment.stack,
            lambda tx: fill_secrets(tx, generate_variables(tx, deployment, get_world().secure_rng)),
            checks,
            origin,
            action="stack.deploy",
            is_dry_run=is_dry_run,
            review=review,
            steps=steps,
        )

    async def roll_back(
        self,
        stack: str,
        number: int,
        auths: Mapping[str, RegistryAuth | None],
        origin: Origin,
        *,
        is_dry_run: bool = False,
        review: Review | None = None,
        restores_volumes: bool = False,
        consent: Consent = Consent(),  # noqa: B008 -- frozen
        steps: Steps | None = None,
    ) -> Outcome:
        """Deploy a revision again, as a new one; 0 means the previous one.

        Raises:
            PreconditionError: the stack has no such revision.
            InvalidError: it cannot be restored; nothing was changed.
        """

        def deployment_in(view: Transaction) -> Deployment:
            deployment = restoring(view, revision_numbered(view, stack, number), auths)
            return replace(deployment, consent=consent)

        return await self._run(
            stack,
            deployment_in,
            SpecChecks(),
            origin,
            action="stack.rollback",
            is_dry_run=is_dry_run,
            review=review,
            steps=steps,
            restores_volumes=restores_volumes,
        )

    async def _run(
        self,
        stack: str,
        deployment_in: Callable[[Transaction], Deployment],
        checks: SpecChecks,
        origin: Origin,
        *,
        action: str,
        is_dry_run: bool,
        review: Review | None,
        steps: Steps | None = None,
        restores_volumes: bool = False,
    ) -> Outcome:
        def change(tx: Transaction) -> Outcome:
            view = self._store.head()
            if earlier := _earlier_attempt(view, stack, origin):
                return earlier
            target = Transaction(view, tx.now) if is_dry_run else tx
            require_on_stack(view, stack, action)
            notes = _place_stack(target, stack, review) if action == "stack.deploy" else []
            if target.change_count:
                view = View(view.version, target.tables, view.caller)
            deployment, named = deployment_in(target), origin
            if steps is not None:
                named = origin._replace(description=steps.admit(target, deployment))
                client = Client.AUTOMATIC_ROLLBACK if deployment.restores else Client.COMMIT
                consent = deployment.consent._replace(client=client)
                deployment = replace(deployment, consent=consent)
            notes += _restore_volumes(target, deployment) if restores_volumes else []
            outcome = _deploy(
                target,
                view,
                deployment,
                checks,
                named,
                rng=self._rng,
                review=review,
                is_dry_run=is_dry_run,
            )
            if restores_volumes:
                _require_nodes(target, stack)
            if steps is None and action == "stack.deploy" and get_source(view, stack):
                notes.append(
                    f"stack {stack} follows a git repository, so its next commit undoes changes "
                    "that are not committed and pushed"
                )
            outcome = outcome._replace(warnings=(*outcome.warnings, *notes))
            if steps is not None:
                steps.record(target, outcome.revision)
            # The commit that is being built may be the fix for what has rolled back by itself.
            if deployment.restores and steps is None:
                cancel_deployment(target, stack, "the stack was rolled back")
            check_on_failure(target, stack, origin.on_failure)
            row = None if is_dry_run else begin_rollout(target, view, deployment, origin)
            outcome = outcome._replace(deployment=row.number if row else 0, now=tx.now)
            require_on_stack(target, stack, action)
            if is_dry_run:
                finish_admission(target)
            return outcome

        return await self._store.update(change)


def _place_stack(tx: Transaction, stack: str, review: Review | None) -> list[str]:
    """Move a stack whose deployment names another collection; say where a new one goes unasked."""
    check_deployment_place(tx, stack)
    caller, present = caller_of(tx), stack_collections(tx, stack)
    if caller is None or not caller.requested:
        return describe_former_place(tx, stack)
    target = parse_collection(caller.requested)
    if set(present) <= {target}:
        return []
    if (source := get_source(tx, stack)) is not None and source.collection != target:
        raise PreconditionError(
            f"stack {stack} follows git in collection {source.collection}: move it with swarm "
            "stack move"
        )
    for path in sorted(set(present) - {target}):
        # Anybody can take a stack's name first, and would then know or choose its passwords.
        if is_foreign_private(tx, caller.rights, path) and get_variables(tx, path, stack).version:
            raise PreconditionError(
                f"stack {stack} has variables in the private collection {path}: choose another "
                "name, or take them over with swarm stack move"
            )
    from manager.control.stacks.moving import people  # noqa: PLC0415 -- only then
    from manager.control.stacks.moving.stack import move_stack  # noqa: PLC0415 -- only then

    report = people.describe_move(tx.to_view(), tx, move_stack(tx, stack, target, review))
    moved = f" with {', '.join(report.moved)}" if report.moved else ""
    gains = ", ".join(report.gains) or "nobody"
    return [f"stack {stack} moves to {target}{moved}; access goes to {gains}", *report.warnings]


def _deploy(
    tx: Transaction,
    view: View,
    deployment: Deployment,
    checks: SpecChecks,
    origin: Origin,
    *,
    rng: random.Random,
    review: Review | None,
    is_dry_run: bool,
) -> Outcome:
    """Apply and record a deployment in a transaction that begins at `view`."""
    stack = deployment.stack
    tx.allow_parts()
    deployment = replace(deployment, consent=take_consent(tx, deployment))
    old = state_of(view, stack)
    applied = apply_deployment(tx, deployment, checks, rng, review)
    if deployment.project is not None and not deployment.restores:
        refuse(stack, list(find_split_services(view, tx, stack)))
    homes = applied.together
    findings, obstacles = admit_change(
        tx,
        _describe_change(view, tx, deployment)._replace(
            found=tuple(homes.consequences if homes else ())
        ),
        f"stack {stack}",
        only_lists=is_dry_run and deployment.consent.asks,
    )
    new = state_of(tx, stack)
    if new != old or was_reverted(view, stack):
        record_found(tx, stack, old, view)
    if new != old and len(view.table(ReplicatedVolume)):
        from manager.control.services.replicated_volumes import snapshot_stack  # noqa: PLC0415 -- only then

        snapshot_stack(tx, view, stack)
    number = record(tx, replace(deployment, project=applied.project), old, new, origin)
    trim(tx, stack)
    remove_unused_parts(tx, stack)
    is_plan = deployment.project is not None and is_dry_run
    notes = defaults.describe_gains(tx, deployment) if is_plan else []
    if deployment.generated:
        names = ", ".join(deployment.generated)
        notes.append(f"{names}: generated once; `swarm stack env show {stack} NAME` prints a value")
    return Outcome(
        *(number, deployment.restores, view, tx.to_view(), old, new),
        services=tuple(wanted.spec.name for wanted in deployment.services),
        followers=tuple(applied.followers),
        warnings=tuple(dict.fromkeys([*findings.warnings, *applied.warnings, *notes])),
        question=applied.question,
        obstacles=tuple(obstacles),
        missing_paths=tuple(homes.missing if homes else ()),
        uploads=_judge_uploads(tx, deployment, is_dry_run=is_dry_run) if deployment.uploads else (),
    )


def _judge_uploads(
    view: View, deployment: Deployment, *, is_dry_run: bool
) -> tuple[WireUploadGroup, ...]:
    from manager.control.stacks import uploads  # noqa: PLC0415 -- only for projects with data

    if is_dry_run:
        return tuple(uploads.plan_uploads(view, deployment))
    uploads.check_uploads(view, deployment)
    return ()


def _describe_change(before: View, after: View, deployment: Deployment) -> Change:
    old, new = (
        {row.spec.name: row for row in view.services.find("stack", deployment.stack)}
        for view in (before, after)
    )
    pairs = tuple(Pair(old.get(name), new.get(name)) for name in sorted(old | new))
    is_project = deployment.project or find_project(before, deployment.stack)
    table = read_table(before, deployment.stack) if is_project else ()
    return Change(
        before, after, pairs, deployment.consent, deployment, bool(deployment.restores), table
    )


def _restore_volumes(tx: Transaction, deployment: Deployment) -> list[str]:
    from manager.control.services.replicated_volumes import restore_stack_volumes  # noqa: PLC0415 -- only then

    return restore_stack_volumes(tx, deployment.stack, deployment.restores)


def _require_nodes(view: View, stack: str) -> None:
    """Refuse to stop tasks for a restore if no node could run the revision's version of them."""
    from manager.store.interruptions import successors  # noqa: PLC0415 -- only then

    for volume in list_stack_volumes(view, stack):
        tasks = successors.list_running(view, list_users(view, volume.name))
        nodes = sorted(view.nodes, key=lambda node: node.id != volume.owner)
        reasons = [successors.find_misfit(view, tasks, node) for node in nodes]
        if reasons and all(reasons):
            raise PreconditionError(
                f"stack {stack} was not changed: the node of volume {volume.name} {reasons[0]}"
            )


def _earlier_attempt(view: View, stack: str, origin: Origin) -> Outcome | None:
    """Return the outcome of a request that a former leader has committed without answering."""
    revisions = revisions_of(view, stack)
    for position, row in enumerate(revisions):
        if origin.request_id and row.request_id == origin.request_id:
            earlier = revisions[position + 1 :]
            old = decode_state(earlier[0].data) if earlier else StackState()
            new = decode_state(row.data)
            rows = list_all_deployments(view, stack)
            number = next((r.number for r in rows if r.rollout and r.revision == row.number), 0)
            services = tuple(sorted(new.services))
            return Outcome(row.number, 0, view, view, old, new, services, deployment=number)
    return None
