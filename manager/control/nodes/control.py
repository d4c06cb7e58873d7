"""The operations on nodes."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial

import msgspec

from manager.control.access.collections import changed_node
from manager.control.nodes.evictions import (
    find_evictions,
    settle_nodes,
    warn_of_first_worker,
    warn_of_removal,
)
from manager.control.references import find_node
from manager.control.services.placement import explain_node
from manager.control.specs.validation import check_node_spec, check_version
from manager.store import Store, Transaction, View
from manager.store.images.copies import awaited_images, staying_managers
from proto.errors import PreconditionError
from proto.ids import NodeID
from proto.levels import check_node_level
from proto.objects import (
    Cluster,
    LocalVolume,
    ManagerStatus,
    Node,
    NodeRole,
    NodeSpec,
    NodeState,
    RemovedNode,
    Service,
)
from proto.services.consequences import Consent, Harm, format_acceptance, read_accepted
from proto.system.pacing import Breaks
from scheduler import NodeAnswer

ObserveManagers = Callable[[], Mapping[NodeID, ManagerStatus]]
"""Returns the present status of each member of the replicated log."""


class NodeControl:
    """The operations on nodes.

    The argument `ref` of its methods is an ID, a name, or the beginning of an ID that no other has.
    """

    def __init__(self, store: Store, observe_managers: ObserveManagers | None = None) -> None:
        """Change nodes in `store`; without `observe_managers` the store has managers' statuses."""
        self._store = store
        self._observe_managers = observe_managers

    def all(self) -> list[Node]:
        """Return all nodes, sorted by ID, with the present status of managers."""
        nodes = sorted(self._store.view().nodes, key=lambda node: node.id)
        if self._observe_managers is None:
            return nodes
        managers = self._observe_managers()
        return [_with_manager_status(node, managers) for node in nodes]

    def warn_of_join(self) -> list[str]:
        """Return warnings about the tasks that a new worker would take off the managers."""
        return warn_of_first_worker(self._store.view())

    def explain(self, ref: str, now: float) -> list[tuple[Service, NodeAnswer]]:
        """Return what a node says to another task of each service; see `explain_node`."""
        return explain_node(self._store.view(), ref, now, Breaks())

    def get(self, ref: str) -> Node:
        """Return one node, with its present status if it is a manager.

        Raises:
            NotFoundError: there is no such node.
            InvalidError: `ref` fits several nodes.
        """
        node = find_node(self._store.view(), ref)
        if self._observe_managers is None:
            return node
        return _with_manager_status(node, self._observe_managers())

    async def update(
        self,
        ref: str,
        version: int,
        spec: NodeSpec,
        consent: Consent = Consent(),  # noqa: B008 -- frozen
        *,
        is_dry_run: bool = False,
    ) -> list[str]:
        """Change a node's name, labels, availability or requested role.

        The leader changes the node's actual role afterwards, and then its certificate.

        Returns:
            Warnings that name the services whose tasks leave a node.

        Raises:
            NotFoundError: there is no such node.
            InvalidError: the spec breaks a rule, or `ref` fits several nodes.
            PreconditionError: the node is the last manager and would be demoted, its swarmd is
                too old for a manager.
            ConsequencesError: tasks with local volumes would stop, and nobody has accepted that.
            SequenceConflictError: a user changed the node since `version`.
        """
        from manager.control.consequences.check import admit_node_change  # noqa: PLC0415 -- late
        from manager.control.dryruns import rehearse  # noqa: PLC0415 -- late

        check_node_spec(spec)

        def change(tx: Transaction) -> list[str]:
            node = find_node(tx, ref)
            check_version("node", node, version)
            changed = check_update(tx, node, spec)
            before = settle_nodes(tx)
            tx.update(changed, is_asked_for=True)
            given = consent.add(read_accepted(spec.labels, node.spec.labels))
            word = format_acceptance(Harm.STOP_TASKS, node.spec.labels)
            found = find_evictions(before, tx)
            return admit_node_change(tx, f"node {node.name}", found, given, word)

        return await self._store.update(partial(rehearse, change) if is_dry_run else change)

    def plan_removal(self, ref: str, now: float) -> list[str]:
        """Return the warnings of `remove`, without a change."""
        draft = Transaction(self._store.view(), now)
        node = find_node(draft, ref)
        _follow_moved_volumes(draft, node)
        return warn_of_removal(draft, node)

    async def remove(self, ref: str, *, force: bool) -> list[str]:
        """Remove a node; other nodes then get its tasks.

        The cluster keeps a record of the removal as long as the node's certificate may be valid.

        Returns:
            Warnings that name the services which lose tasks or data.

        Raises:
            NotFoundError: there is no such node.
            PreconditionError: the node is a manager, or it is up and `force` is not given.
        """

        def change(tx: Transaction) -> list[str]:
            node = find_node(tx, ref)
            self.refuse_manager(tx, node)
            if node.status.state is NodeState.READY and not force:
                raise PreconditionError(
                    f"node {node.id} is not down and can't be removed; stop it first, or use "
                    "--force"
                )
            _follow_moved_volumes(tx, node)
            warnings = warn_of_removal(tx, node)
            tx.delete(Node, node.id)
            cluster = tx.require_cluster()
            removed = with_removed(cluster, node, now=tx.now)
            tx.update(msgspec.structs.replace(cluster, removed_nodes=removed))
            return warnings

        return await self._store.update(change)

    def refuse_manager(self, view: View, node: Node) -> None:
        """Refuse to remove a manager."""
        if self._is_manager(node):
            _refuse_while_copying(view, node)
            raise PreconditionError(
                f"node {node.id} is a cluster manager and is a member of the raft cluster. "
                "It must be demoted to worker before removal"
            )

    def _is_manager(self, node: Node) -> bool:
        """Tell whether a node must not be removed because it is a manager, or is to become one.

        Its actual and its requested role count. Its `manager_status` in the store does not: that
        may be from before the node was demoted. A node that is down and no member of the replicated
        log any more may be removed, whatever its role.
        """
        is_manager = NodeRole.MANAGER in {node.role, node.spec.role}
        if self._observe_managers is None:
            return is_manager
        is_member = node.id in self._observe_managers()
        return is_member or (is_manager and not node.is_lost)


def check_update(view: View, node: Node, spec: NodeSpec) -> Node:
    """Refuse a spec that the caller may not give a node, or return the node with it."""
    changed = changed_node(view, node, spec)
    if node.spec.role is NodeRole.MANAGER and spec.role is NodeRole.WORKER:
        _refuse_last_demotion(view)
    engine = node.description.engine
    # A node that has not described itself yet is checked when it joins the managers.
    if spec.role > node.spec.role and engine.version:
        check_node_level(node.name, engine.feature_level, view.feature_level)
    return changed


def _with_manager_status(node: Node, managers: Mapping[NodeID, ManagerStatus]) -> Node:
    status = managers.get(node.id)
    if status == node.manager_status:
        return node
    return msgspec.structs.replace(node, manager_status=status)


def _refuse_while_copying(view: View, node: Node) -> None:
    """Say so if a demoted manager is still one because others lack its images."""
    if node.spec.role is NodeRole.WORKER:
        ready = {row.id for row in view.nodes if row.status.state is NodeState.READY}
        if awaited := awaited_images(view.images, node.id, staying_managers(view, node.id), ready):
            raise PreconditionError(
                f"node {node.id} stays a manager until the others have fetched {len(awaited)} of "
                "its images: see swarm image ls --cluster, and try again then"
            )


def _refuse_last_demotion(view: View) -> None:
    """Refuse to demote a manager if no other node is to be one.

    Requested roles count, not actual ones. Otherwise two managers could be demoted one right after
    the other, before the first has changed its role.
    """
    managers = sum(other.spec.role is NodeRole.MANAGER for other in view.nodes)
    if managers <= 1:
        raise PreconditionError(
            "attempting to demote the last manager of the swarm: promote another node first"
        )


def demote_others(tx: Transaction, manager_id: NodeID) -> None:
    """Make all managers but one workers, because their group does not exist any more."""
    for node in tx.nodes:
        if node.id != manager_id and NodeRole.MANAGER in {node.role, node.spec.role}:
            spec = msgspec.structs.replace(node.spec, role=NodeRole.WORKER)
            write_role(tx, msgspec.structs.replace(node, spec=spec), NodeRole.WORKER)


def write_role(tx: Transaction, node: Node, role: NodeRole) -> None:
    """Store a node's actual role, and the time of a demotion."""
    manager_status = node.manager_status if role is NodeRole.MANAGER else None
    if role is NodeRole.WORKER and node.role is NodeRole.MANAGER:
        node = msgspec.structs.replace(node, demoted_at=tx.now)
    tx.update(msgspec.structs.replace(node, role=role, manager_status=manager_status))


def with_removed(cluster: Cluster, node: Node, *, now: float) -> tuple[RemovedNode, ...]:
    """Add `node` to the cluster's removed nodes, and drop those whose certificates have expired.

    If the store knows of no certificate of the node, the node may be getting one at this moment, so
    it stays on the list for as long as that could be valid. `now` is in seconds since the epoch.
    """
    longest = now + cluster.spec.node_cert_expiry_ns / 1e9
    kept = tuple(
        one for one in cluster.removed_nodes if one.certificate_until > now and one.id != node.id
    )
    return (*kept, RemovedNode(id=node.id, certificate_until=node.certificate_until or longest))


def forget_states(tx: Transaction) -> None:
    """Mark the nodes of a restored cluster as UNKNOWN, so that their silence is no outage."""
    replace = msgspec.structs.replace
    for node in tx.nodes:
        description = node.description
        if node.is_outdated:  # It may be lost, and must not hold its tasks for ever.
            description = replace(description, engine=replace(description.engine, version=""))
        changed = replace(node, description=description)
        if node.status.state is not NodeState.DOWN:
            status = replace(node.status, state=NodeState.UNKNOWN, message="")
            changed = replace(changed, status=status, absence=None, delay=None)
        tx.update(changed)


def _follow_moved_volumes(tx: Transaction, leaving: Node) -> None:
    """Find the volumes that only a restored state has on a node, before they are given up."""
    rows = tx.table(LocalVolume).find("node_id", leaving.id)
    for name in sorted(row.name for row in rows if row.is_unconfirmed):
        from manager.store.volumes.unconfirmed import follow_moves  # noqa: PLC0415 -- only then

        follow_moves(tx, name, leaving.id)
