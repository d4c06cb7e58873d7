"""Says who gains and loses access by a move, and what the new owners will be denied."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from manager.access.actions import SCHEDULE
from manager.access.places import collection_of_service, private_owner
from manager.access.resolve import rights_of_account, role_of
from manager.access.rights import Rights
from manager.access.servicelist import find_lacking_action
from manager.control.stacks.moving.move import Move
from manager.store import View
from manager.store.volumes.locations import list_data_nodes
from proto.access.collections import ancestors, collection_of_node
from proto.deployments.movewire import WireStackMove
from proto.monitoring.checks import some_of
from proto.objects import Service
from proto.states import TaskState


def describe_move(before: View, after: View, move: Move) -> WireStackMove:
    """Return the report of a move, given the states around it."""
    old = [_list_holders(before, path) for path in sorted(move.sources)]
    new = _list_holders(after, move.target)
    return WireStackMove(
        sources=sorted(move.sources),
        collection=move.target,
        moved=list(dict.fromkeys(move.moved)),
        gains=sorted({holder for holders in old for holder in new - holders}),
        losses=sorted(set[str]().union(*old) - new),
        warnings=list(dict.fromkeys([*move.warnings, *_warn_of_denials(after, move)])),
    )


def _list_holders(view: View, collection: str) -> set[str]:
    """Return each subject with a role on a collection, as `ops/web (view-only)`."""
    found = set()
    for path in ancestors(collection):
        held = [(row.subject_id, row.role_id) for row in view.grants.find("collection", path)]
        for subject_id, role_id in (*held, (private_owner(view, path), "restricted-control")):
            subject = view.accounts.get(subject_id) or view.groups.get(subject_id)
            if subject is not None and (role := role_of(view, role_id)) is not None:
                found.add(f"{subject.name} ({role.name})")
    return found


def _warn_of_denials(view: View, move: Move) -> Iterator[str]:
    everyone = (rights_of_account(view, row) for row in view.accounts if not row.is_disabled)
    owners = [rights for rights in everyone if rights.allows("service.update", move.target)]
    for service in filter(None, (view.services.get(row.id) for row in move.services)):
        lacking: dict[str, list[str]] = {}
        for rights in owners:
            for need in _list_lacking(view, rights, service):
                lacking.setdefault(need, []).append(rights.name)
        for need, names in sorted(lacking.items()):
            yield (
                f"{some_of(sorted(names))} cannot deploy new versions of service "
                f"{service.spec.name} without the permission {need}"
            )
    reach = view.require_cluster().spec.reach
    for path in sorted({path for source in move.sources for path in ancestors(source)}):
        if path in reach and path not in ancestors(move.target) and move.services:
            yield f"its containers may no longer reach what {path} allows: {', '.join(reach[path])}"


def _list_lacking(view: View, rights: Rights, service: Service) -> Iterable[str]:
    tasks = view.tasks.find("service_id", service.id)
    used = {task.node_id for task in tasks if task.desired_state <= TaskState.RUNNING}
    homes = list_data_nodes(view, service)
    found = {find_lacking_action(view, rights, service.spec.task)} - {""}
    for node in filter(None, map(view.nodes.get, used.union(homes))):
        is_kept = any(path == collection_of_service(service) for path, _ in node.kept_volumes)
        # Tasks without data may leave a manager.
        if not (rights.may_schedule(node) or is_kept or (node.role and node.id not in homes)):
            where = collection_of_node(node) if view.shows(node) else "a node of it"
            found.add(f"{SCHEDULE} on {where}")
    return found
