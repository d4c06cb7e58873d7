"""Moves a stack with all that belongs to it, and replaces no task."""

from __future__ import annotations

from functools import partial

from msgspec.structs import replace

from manager.access.caller import caller_of, rights_in
from manager.access.places import checked_collection, stack_collections
from manager.control.admission import knows_stack, note_use, require_on_stack, with_spec
from manager.control.specs.authorization import check_moved_spec
from manager.control.stacks.holders import require_service_rights
from manager.control.stacks.moving import hosts, images, volumes
from manager.control.stacks.moving.move import Move
from manager.control.stacks.variables import STACKS_COLLECTION, move_variables
from manager.store import Transaction, View
from manager.store.git_sources import is_of_commit, list_all_deployments
from manager.store.stacks.revisions import revisions_of
from manager.store.stacks.state import decode_state, encode_state
from manager.store.tasks.spec_versions import amend_in_place
from manager.trust.review import Review
from proto.access.collections import ROOT, is_within_any, outermost
from proto.errors import NotFoundError, PreconditionError
from proto.objects import (
    Config,
    Network,
    Ownership,
    RetiringService,
    Secret,
    ServiceSpec,
    contents_of,
    ownership_of,
    with_ownership,
)
from proto.parsing.names import NAMESPACE_LABEL


def move_stack(tx: Transaction, stack: str, target: str, review: Review | None = None) -> Move:
    """Move all of a stack but its git source. `target` is the one that the caller has requested.

    Raises:
        SwarmError: a permission is missing on either side, or the stack would not work there.
    """
    move = _begin(tx, stack, target)
    tx.allow_parts()
    note_use(tx, target)
    served = hosts.list_served(tx)
    # A stack in the root collection may have followed git before.
    former = {f"{STACKS_COLLECTION}/{stack}"} if ROOT in move.sources else set()
    for source in sorted((move.sources | former) - {target}):
        if move_variables(tx, stack, source, target):
            move.moved.append("variables")
    _move_objects(tx, move)
    images.move_images(tx, move)
    hosts.assign_hosts(tx, move, hosts.list_hosts(move.services, served))
    kept = volumes.move_volumes(tx, move)
    _move_services(tx, move, kept, review or Review())
    hosts.refuse_stopped(tx, move, served)
    for row in list_all_deployments(tx, stack) if move.sources else ():
        if row.rollout is not None and row.rollout.versions and not is_of_commit(row):
            # Its author may lose the right to roll it back if it fails.
            rollout = replace(row.rollout, account_id=rights_in(tx).account_id)
            tx.update(replace(row, rollout=rollout))
    return move


def _begin(view: View, stack: str, target: str) -> Move:
    present = stack_collections(view, stack)
    if not present or not knows_stack(view, stack):
        raise NotFoundError("stack", stack, f"nothing found in stack: {stack}")
    require_on_stack(view, stack, "stack.deploy")
    checked_collection(view, rights_in(view), target, "stack.deploy")
    require_service_rights(view, stack)
    services = sorted(view.services.find("stack", stack), key=lambda row: row.spec.name)
    services += [run for row in services for run in view.services.find("run_of", row.id)]
    specs = [service.spec for service in services]
    specs += (row.spec for s in services for row in view.spec_versions.find("service_id", s.id))
    for revision in revisions_of(view, stack):
        specs += decode_state(revision.data).services.values()
    return Move(stack, target, frozenset(present) - {target}, services, specs)


def _list_references(spec: ServiceSpec) -> set[str]:
    return {*contents_of(spec), *(attachment.target for attachment in spec.task.networks)}


def _move_objects(tx: Transaction, move: Move) -> None:
    """Move the stack's networks, secrets and configs, and the external ones that only it uses."""
    used = {row_id for service in move.services for row_id in _list_references(service.spec)}
    shared = {row_id for row in move.list_outsiders(tx) for row_id in _list_references(row.spec)}

    def move_all[R: (Network, Secret, Config)](kind: type[R], noun: str) -> None:
        for row_id in sorted({*tx.table(kind).find_ids("stack", move.stack), *used}):
            row: R | None = tx.table(kind).get(row_id)
            if row is None or row.collection not in move.sources:
                continue
            owner = row.spec.labels.get(NAMESPACE_LABEL, "")
            if owner == move.stack or not (owner or row_id in shared):
                tx.update(with_spec(tx, noun, row, row.spec))
                move.moved += [] if owner else [f"{noun} {row.spec.name}"]
            else:
                move.note_shared(noun, row.spec.name, row.collection)

    move_all(Network, "network")
    move_all(Secret, "secret")
    move_all(Config, "config")


def _move_spec(spec: ServiceSpec, target: str, kept: volumes.Kept) -> ServiceSpec:
    """Return a spec in the target. What its author could use at home, it can use there."""
    old = ownership_of(spec.task)

    def extend(paths: tuple[str, ...]) -> tuple[str, ...]:
        return outermost((*paths, target)) if is_within_any(old.collection, paths) else paths

    new = replace(old, collection=target, volumes=extend(old.volumes), images=extend(old.images))
    new = replace(new, kept_volumes=kept.list_for(spec))
    return with_ownership(spec, None if new == Ownership() else new)


def _move_services(tx: Transaction, move: Move, kept: volumes.Kept, review: Review) -> None:
    amend, caller = partial(_move_spec, target=move.target, kept=kept), caller_of(tx)
    assert caller is not None
    for service in move.services:
        moved = amend_in_place(tx, tx.services.get(service.id) or service, amend)
        caller.authored.add(service.spec.name)
        check_moved_spec(tx, moved.spec, service.spec)
        if review.admit(tx, moved.spec, service.spec, service.registry_auth) != moved.spec:
            raise PreconditionError(
                f"collection {move.target} has an image policy, and service {service.spec.name} "
                "names its image without a digest: deploy it with one first"
            )
    for row in list(tx.table(RetiringService)):
        if row.spec.labels.get(NAMESPACE_LABEL) == move.stack:
            tx.update(replace(row, spec=amend(row.spec)))
    for revision in revisions_of(tx, move.stack):
        state = decode_state(revision.data)
        specs = {name: amend(spec) for name, spec in state.services.items()}
        tx.update(replace(revision, data=encode_state(replace(state, services=specs))))
