"""The operations on services, a transaction each.

The rules are in `validation`, and `service_changes` computes the rows to store; both are pure.
"""

from __future__ import annotations

import asyncio
import random
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Literal, NamedTuple

import msgspec

from manager.access.caller import caller_of
from manager.control.references import find_service
from manager.control.services.history import KeptVersion, kept_versions, returned_to
from manager.control.services.placement import explain_service
from manager.control.services.rebalance import (
    PlannedMove,
    begun,
    obstacle_of,
    planned,
    refuse_bound,
)
from manager.control.services.submission import (
    Creation,
    Rollback,
    ServiceResult,
    Submission,
    Update,
    is_already_applied,
)
from manager.control.services.task_counts import TaskCounts
from manager.control.services.update_commands import UpdateOrder, ordered
from manager.control.specs import service_changes as changes
from manager.control.specs.authorization import authored, collection_of_spec
from manager.control.specs.disruption import check_disruption
from manager.control.specs.image_pinning import pinned, source_notes
from manager.control.specs.oneoffs import skip_needless_run
from manager.control.specs.registry_auth import AuthSource
from manager.control.specs.unsupported import refuse_unsupported
from manager.control.specs.validation import check_service_spec, check_version
from manager.store import Store, Transaction, View
from manager.store.services.privileges import refuse_disallowed
from manager.store.services.retiring import end_conflicting
from manager.store.stacks.revisions import forget_removed_stack
from manager.store.tasks.spec_versions import find_served_version
from manager.store.volumes.locations import has_volumes, leave_data, leave_paths
from manager.store.volumes.replicated.rows import list_migrations
from proto.access.collections import ROOT
from proto.containers.variables import VARIABLES_LABEL
from proto.errors import InvalidError
from proto.ids import NodeID, ServiceID, new_id
from proto.objects import (
    Listener,
    Node,
    Ownership,
    RegistryAuth,
    ReplicatedVolume,
    Service,
    ServiceSpec,
    is_job,
    spec_version_id,
    with_ownership,
)
from proto.objects.replication import REPLICATED_DRIVER
from proto.system.pacing import Breaks
from scheduler import NodeAnswer

if TYPE_CHECKING:
    from manager.trust.review import Review
    from proto.services.consequences import Consent, Consequence

# How many services a transaction lets begin to move their tasks.
_BEGUN_MAX = 100


def write_update(tx: Transaction, service: Service, *, is_deployment: bool = False) -> list[str]:
    """Store a service that `service_changes` has changed, and its spec version if that is new.

    The warnings and errors are those of `check_disruption`, and warnings about volumes. A stack's
    deployment adds those that depend on other services itself, once all are stored.
    """
    former = tx.services.get(service.id)
    assert former is not None
    _check_urls(tx, service)
    warnings = check_disruption(tx, service, former)
    _admit_volumes(tx, service, former, is_deployment=is_deployment)
    end_conflicting(tx, service, former)
    leave_paths(tx, former.spec, service.spec)
    service = _end_following(tx, _note_versions(tx, service, former), former)
    service = tx.update(service, is_asked_for=True)
    if spec_version_id(service.id, service.spec_version) not in tx.spec_versions:
        tx.create(changes.spec_version_of(service, former.spec))
    warnings += _bind_volumes(tx, service, former, is_deployment=is_deployment)
    return warnings if is_deployment else warnings + warn_of_no_failover(tx, service)


def _check_urls(view: View, service: Service) -> None:
    if VARIABLES_LABEL in service.spec.task.container.labels and not service.run_of:
        from manager.control.specs.urls import check_urls  # noqa: PLC0415 -- only then

        check_urls(view, service)


def _end_following(view: View, service: Service, former: Service) -> Service:
    """Let the check of consequences decide again whether volumes follow other constraints."""
    homing = service.homing
    if homing is None or not homing.moves_along:
        return service
    is_same = service.spec.task.placement.constraints == former.spec.task.placement.constraints
    users = (user for operation in list_migrations(view) for user in operation.users)
    if is_same or any(user.service_id == service.id for user in users):
        return service
    return msgspec.structs.replace(
        service, homing=msgspec.structs.replace(homing, moves_along=False)
    )


def _note_versions(tx: Transaction, service: Service, former: Service) -> Service:
    """Return a changed service with the version that has served, or whose run is skipped."""
    if service.spec_version == former.spec_version:
        return service
    if service.is_one_off:
        return skip_needless_run(tx, service, former)
    if is_job(service.spec.mode):
        return service
    return msgspec.structs.replace(service, served_version=find_served_version(tx, former, tx.now))


def write_creation(tx: Transaction, service: Service, *, is_deployment: bool = False) -> list[str]:
    """Store a new service with its first spec version; the rest is as in `write_update`."""
    _check_urls(tx, service)
    warnings = check_disruption(tx, service, None)
    _admit_volumes(tx, service, None, is_deployment=is_deployment)
    end_conflicting(tx, service, None)
    service = tx.create(service)
    tx.create(changes.spec_version_of(service))
    return warnings + _bind_volumes(tx, service, None, is_deployment=is_deployment)


def _bind_volumes(
    tx: Transaction, service: Service, former: Service | None, *, is_deployment: bool
) -> list[str]:
    if not any(has_volumes(tx, row.spec) for row in (service, former) if row):
        return []
    from manager.store.volumes.specs import deployment  # noqa: PLC0415 -- only then

    warnings = []
    if former is not None:
        warnings += deployment.note_scale_down(tx, former, service)
    if deployment.changes_volumes(tx, service, former):
        deployment.bind_volumes(tx, service)
        warnings += deployment.describe_volumes(tx, service)
        warnings += deployment.warn_of_splits(tx, [] if is_deployment else [service])
    return warnings


def _admit_volumes(
    tx: Transaction, service: Service, former: Service | None, *, is_deployment: bool
) -> None:
    drivers = (mount.volume_driver.name for mount in service.spec.task.container.mounts)
    if len(tx.table(ReplicatedVolume)) or REPLICATED_DRIVER in drivers:
        from manager.control.services import replicated_volumes  # noqa: PLC0415 -- only then

        replicated_volumes.admit_mounts(tx, service, former)
        if not is_deployment:  # A deployment does this once, for all its services.
            replicated_volumes.snapshot_ended_revision(tx, service, former)


def warn_of_no_failover(view: View, service: Service) -> list[str]:
    """Say so if a stored service has replicated volumes, but cannot fail over."""
    if not len(view.table(ReplicatedVolume)):
        return []
    from manager.control.services.failover import warn_of_obstacles  # noqa: PLC0415 -- only then

    return warn_of_obstacles(view, service)


def delete_service(tx: Transaction, service: Service) -> None:
    """Delete a service with its commands of `swarm run`, and remember where its volumes are."""
    for run_id in sorted(tx.services.find_ids("run_of", service.id)):
        tx.delete(Service, run_id)
    leave_data(tx, service)
    tx.delete(Service, service.id)


class ServiceControl:
    """The operations on services.

    The argument `ref` of its methods is an ID, a name, or the beginning of an ID that no other has.
    """

    def __init__(self, store: Store, rng: random.Random) -> None:
        """Change services in `store`; `rng` draws IDs."""
        self._store = store
        self._rng = rng
        self._counts = TaskCounts()

    def all(self) -> list[Service]:
        """Return all services, sorted by name."""
        return sorted(self._store.view().services, key=lambda service: service.spec.name)

    def get(self, ref: str) -> Service:
        """Return one service.

        Raises:
            NotFoundError: there is no such service.
            InvalidError: `ref` fits several services.
        """
        return find_service(self._store.view(), ref)

    def explain(self, ref: str, now: float) -> list[tuple[Node, NodeAnswer]]:
        """Return what each node says to another task of a service; see `explain_service`."""
        return explain_service(self._store.view(), ref, now, Breaks())

    def status(self, service: Service) -> changes.ServiceStatus:
        """Count a service's tasks."""
        return self._counts.count(self._store.view(), service)

    def check(self, spec: ServiceSpec) -> None:
        """Raise what `create` would about a spec itself; other objects are not looked at.

        Values that a stored service of this name already has are accepted, as in an update.
        """
        view = self._store.view()
        stored = next(filter(view.shows, view.services.find("name", spec.name)), None)
        check_service_spec(spec, stored.spec if stored is not None else None)
        refuse_unsupported(spec)
        refuse_disallowed(self._store.view(), spec)

    def check_image(self, spec: ServiceSpec, review: Review, auth: RegistryAuth | None) -> None:
        """Raise what `create` would because of the image policies."""
        view = self._store.view()
        caller = caller_of(view)
        collection = ROOT if caller is None else collection_of_spec(view, caller, spec, None)
        owned = with_ownership(pinned(view, spec), Ownership(collection=collection))
        review.admit(view, owned, None, auth)

    def pinned(self, spec: ServiceSpec, former: ServiceSpec | None) -> ServiceSpec:
        """Return a spec as an update from `former` would pin it to the cluster's image store."""
        return pinned(self._store.view(), spec, former)

    async def submit(
        self,
        change: Submission,
        *,
        review: Review | None = None,
        read_listeners: Callable[[], Mapping[NodeID, Sequence[Listener]]] = dict,
        consent: Consent | None = None,
        is_dry_run: bool = False,
    ) -> ServiceResult:
        """Create, update or roll back a service; the warnings are of the same transaction.

        An image that the cluster's store has is pinned to its digest. Tasks are replaced only if
        their template or a published port changes.

        Args:
            change: what the user asks for.
            review: what is known about the image, if a policy applies.
            read_listeners: returns the ports of this node's programs, since its description may be
                a few seconds old. It is called only for a service with published ports.
            consent: the harm that the author accepts; by default none.
            is_dry_run: whether to give the same answer, and store nothing.

        Raises:
            InvalidError: the spec breaks a rule, or `ref` fits several services.
            ConsequencesError: the change does harm that nobody has accepted.
            NameConflictError: another service has the name.
            NotFoundError: there is no such service, or a network does not exist.
            PreconditionError: another service has published one of the ports, or the spec to
                return to is not kept or not possible any more.
            NotImplementedYetError: the name or the mode would change, or the spec asks for
                something that this version cannot do.
            SequenceConflictError: a user changed the service since `version`.
        """
        from manager.control.dryruns import rehearse  # noqa: PLC0415 -- not idle
        from manager.control.specs import advice  # noqa: PLC0415 -- an idle manager does not need it

        write = self._prepare(change, review, consent)

        def run(tx: Transaction) -> ServiceResult:
            service, former, effects, _ = write(tx)
            warnings, spec = [*(review.warnings if review else ()), *effects], service.spec
            if not isinstance(change, Rollback):
                warnings += source_notes(spec, former)
                spec = msgspec.structs.replace(change.spec, name=spec.name)
            warnings += advice.warn_of_spec(tx, spec)
            if service.endpoint.ports:
                warnings += advice.warn_of_kept_ports(tx, [service], read_listeners()).values()
            return ServiceResult(service.id, warnings)

        return await self._store.update(partial(rehearse, run) if is_dry_run else run)

    def _prepare(
        self, change: Submission, review: Review | None, consent: Consent | None = None
    ) -> Callable[[Transaction], _Written]:
        """Return the transaction of a change, which ends with the check of its consequences."""
        from manager.control.consequences.check import admit_service  # noqa: PLC0415 -- not idle

        write, is_rollback = self._prepare_write(change, review), isinstance(change, Rollback)

        def run(tx: Transaction) -> _Written:
            before = self._store.head()
            written = write(tx)
            warnings = admit_service(
                tx,
                before,
                written.service.id,
                consent,
                is_rollback=is_rollback,
                found=written.found,
            )
            return written._replace(warnings=[*warnings, *written.warnings])

        return run

    def _prepare_write(
        self, change: Submission, review: Review | None
    ) -> Callable[[Transaction], _Written]:
        """Check what does not depend on the cluster's state, and return what stores the change."""
        if isinstance(change, Update):
            return lambda tx: _update_service(tx, change, review)
        if isinstance(change, Rollback):
            return lambda tx: _roll_back_service(tx, change, review)
        check_service_spec(change.spec)
        refuse_unsupported(change.spec)
        service_id = ServiceID(change.service_id or new_id(self._rng))
        return lambda tx: _create_service(tx, service_id, change, review)

    async def create(
        self,
        spec: ServiceSpec,
        *,
        service_id: str = "",
        registry_auth: RegistryAuth | None = None,
        review: Review | None = None,
    ) -> ServiceID:
        """Submit a `Creation`, and return only the service's ID."""
        return (await self.submit(Creation(spec, service_id, registry_auth), review=review)).id

    async def update(
        self,
        ref: str,
        version: int,
        spec: ServiceSpec,
        *,
        rollback: Literal["", "previous"] | bool = "",
        registry_auth: RegistryAuth | AuthSource | None = AuthSource.SPEC,
        review: Review | None = None,
    ) -> list[str]:
        """Make an `Update` or a `Rollback`, and return only the warnings of `write_update`."""
        if rollback not in {"", "previous", True, False}:
            raise InvalidError(
                f"unrecognized rollback option {rollback!r}: only previous is supported"
            )
        change = Rollback(ref, version) if rollback else Update(ref, version, spec, registry_auth)
        return (await self._store.update(self._prepare(change, review))).warnings

    def history(self, ref: str) -> list[KeptVersion]:
        """Return the versions of a service's spec that are kept; see `kept_versions`."""
        view = self._store.view()
        return kept_versions(view, find_service(view, ref))

    async def order(self, ref: str, version: int, order: UpdateOrder) -> None:
        """Pause, resume or cancel the update or the rollback of a service.

        Raises:
            NotFoundError: there is no such service.
            PreconditionError: nothing is in progress, or nothing is paused.
            SequenceConflictError: a user changed the service since `version`.
        """

        def change(tx: Transaction) -> None:
            service = find_service(tx, ref)
            check_version("service", service, version)
            write_update(tx, ordered(service, order, now=tx.now))

        await self._store.update(change)

    def balance(self, ref: str, moves_max: int) -> list[PlannedMove]:
        """Return how tasks of one service, or with "" of all, would move to emptier nodes.

        This counts all tasks, so call it from a thread.

        Raises:
            NotFoundError: there is no such service.
            PreconditionError: the tasks of the service have to stay where they are.
        """
        view = self._store.view()
        if not ref:
            return planned(view, self.all(), moves_max=moves_max, checkpoint=Breaks())
        service = find_service(view, ref)
        refuse_bound(view, service)
        return planned(view, [service], moves_max=moves_max, checkpoint=Breaks())

    async def rebalance(self, ref: str, moves_max: int) -> list[PlannedMove]:
        """Begin the moves that `balance` returns, which has the same arguments and errors."""
        moves = await asyncio.to_thread(self.balance, ref, moves_max)
        counts = Counter(one.service.id for one in moves)
        chosen = tuple(counts)
        for start in range(0, len(chosen), _BEGUN_MAX):
            part = chosen[start : start + _BEGUN_MAX]
            await self._store.update(partial(_begin_moves, counts=counts, chosen=part))
        return moves

    async def remove(self, ref: str) -> None:
        """Remove a service; the orchestrator then removes its tasks and spec versions.

        Raises:
            NotFoundError: there is no such service.
        """

        def change(tx: Transaction) -> None:
            service = find_service(tx, ref)
            delete_service(tx, service)
            forget_removed_stack(tx, service.spec.labels)

        await self._store.update(change)


class _Written(NamedTuple):
    """A changed service, its spec until now, and the warnings about its tasks and data."""

    service: Service
    former: ServiceSpec | None
    warnings: list[str]
    found: Sequence[Consequence] = ()


def _create_service(
    tx: Transaction, service_id: ServiceID, change: Creation, review: Review | None
) -> _Written:
    from manager.control.specs.data import keep_home, name_volumes  # noqa: PLC0415 -- not idle

    if change.service_id and (earlier := tx.services.get(service_id)):
        return _Written(earlier, None, _warn_of_data(tx, earlier))
    spec, auth = change.spec, change.registry_auth
    for name in change.spare_names:
        if any(tx.services.find("name", spec.name)):
            spec = msgspec.structs.replace(spec, name=name)
    spec, notes, found = keep_home(tx, name_volumes(tx, pinned(tx, spec)), None, change.paths)
    owned = authored(tx, spec, review=review, auth_for=lambda _: auth)
    refuse_disallowed(tx, owned)
    service = changes.created(tx, service_id, owned, version=tx.version, registry_auth=auth)
    notes += write_creation(tx, service) + warn_of_no_failover(tx, service)
    return _Written(service, None, notes, found)


def _warn_of_data(view: View, service: Service) -> list[str]:
    """Repeat the warnings about the data of a service that an earlier transaction has created."""
    warnings: list[str] = []
    if has_volumes(view, service.spec):
        from manager.store.volumes.specs import deployment  # noqa: PLC0415 -- only then

        warnings += deployment.describe_volumes(view, service)
        warnings += deployment.warn_of_splits(view, [service])
    return warnings + warn_of_no_failover(view, service)


def _update_service(tx: Transaction, change: Update, review: Review | None) -> _Written:
    from manager.control.specs.data import keep_home, name_volumes  # noqa: PLC0415 -- not idle

    service, spec, auth = find_service(tx, change.ref), change.spec, change.registry_auth
    _check_update(service, spec)
    if is_already_applied(tx, change, service):
        # The store answers only when the earlier attempt is committed.
        return _Written(service, service.spec, [])
    check_version("service", service, change.version)
    named = name_volumes(tx, pinned(tx, spec, service.spec))
    kept, notes, found = keep_home(tx, named, service, change.paths)
    owned = authored(
        *(tx, kept, service.spec),
        review=review,
        auth_for=partial(changes.auth_after, service, auth),
    )
    refuse_disallowed(tx, with_ownership(spec, owned.task.ownership), service.spec)
    updated = changes.updated(tx, service, owned, version=tx.version, registry_auth=auth)
    updated = msgspec.structs.replace(updated, request_id=change.request_id)
    return _Written(updated, service.spec, notes + write_update(tx, updated), found)


def _roll_back_service(tx: Transaction, change: Rollback, review: Review | None) -> _Written:
    service = find_service(tx, change.ref)
    check_version("service", service, change.version)
    if change.number is None:
        returned = changes.rolled_back(tx, service, now=tx.now, version=tx.version)
    else:
        returned = returned_to(tx, service, change.number, now=tx.now, version=tx.version)
    returned = _authored_rollback(tx, returned, service, review)
    return _Written(returned, service.spec, write_update(tx, returned))


def _authored_rollback(
    tx: Transaction, returned: Service, former: Service, review: Review | None
) -> Service:
    """Check a rollback like an update. A template with another ownership is a new version."""
    from manager.control.specs.data import name_volumes  # noqa: PLC0415 -- not idle

    spec = authored(
        *(tx, name_volumes(tx, returned.spec), former.spec),
        is_rollback=True,
        review=review,
        auth_for=lambda _: returned.registry_auth,
    )
    refuse_disallowed(tx, spec, former.spec)
    if spec == returned.spec:
        return returned
    return msgspec.structs.replace(returned, spec=spec, spec_version=tx.version)


def _begin_moves(
    tx: Transaction, *, counts: Counter[ServiceID], chosen: tuple[ServiceID, ...]
) -> None:
    """Let the chosen services move their tasks, unless one was removed or changed meanwhile."""
    for service_id in chosen:
        service = tx.services.get(service_id)
        if service is not None and not obstacle_of(tx, service):
            tx.update(begun(service, moves=counts[service_id]))


def _check_update(service: Service, spec: ServiceSpec) -> None:
    """Refuse a new spec that breaks a rule, and first of all one with another name or mode.

    A user who changes the mode should read that this is impossible, not that the new mode lacks
    something.
    """
    changes.refuse_identity_change(service.spec, spec)
    check_service_spec(spec, service.spec)
    refuse_unsupported(spec)
