"""Promotes and demotes managers until all have the roles that users want. Runs on the leader.

`Node.spec.role` is the wanted role, `Node.role` the role in certificates, and the members of the
replicated log are the voters. The order protects the quorum: a node first gets a manager's
certificate, then joins the group as a learner, and votes when it has caught up. It leaves the group
before it loses the certificate. Source of the rules: swarmkit manager/role_manager.go.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence

import msgspec
import structlog

from manager.control.nodes.control import write_role
from manager.reconciler.loop import Reconciler, Retry
from manager.reconciler.schedule import IDLE, Result
from manager.store import Store, Transaction, View
from manager.store.images.copies import awaited_images, staying_managers
from nodeport.access.revocation import check_candidate
from proto.clock import Clock
from proto.errors import ConflictError, NotLeaderError, SwarmError
from proto.ids import NodeID
from proto.objects import ClusterImage, Node, NodeRole
from proto.system.pacing import rest_after
from raft.node import MemberStatus, RaftNode

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

# The pause before everything is checked again, and failed actions are repeated.
RECONCILE_SECONDS = 5.0


class SetRole(msgspec.Struct, frozen=True):
    """Issue certificates for this role from now on."""

    node_id: NodeID
    role: NodeRole


class Expel(msgspec.Struct, frozen=True):
    """Remove a member from the group."""

    node_id: NodeID


class Admit(msgspec.Struct, frozen=True):
    """Have a learner promoted when it has caught up; this is repeated for each leader."""

    node_id: NodeID
    address: str


Action = SetRole | Expel | Admit


def plan(
    nodes: Iterable[Node], members: Sequence[MemberStatus], needed: Collection[NodeID] = ()
) -> list[Action]:
    """Return the actions that are due, in their order. Pure.

    Args:
        nodes: all nodes of the cluster.
        members: the group's members. One whose node is not (or no more) in the cluster is
            expelled; so is one that shall be a worker, and only then its role changes.
        needed: demoted managers that stay members until others have fetched their images.
    """
    by_id = {node.id: node for node in nodes}
    member_ids = {member.node_id for member in members}
    actions: list[Action] = []
    for node in sorted(by_id.values(), key=lambda node: node.id):
        if node.spec.role is NodeRole.MANAGER:
            if node.role is not NodeRole.MANAGER:
                actions.append(SetRole(node.id, NodeRole.MANAGER))
        elif node.id not in member_ids and (
            node.role is not NodeRole.WORKER or node.manager_status is not None
        ):
            actions.append(SetRole(node.id, NodeRole.WORKER))
    for member in sorted(members, key=lambda member: member.node_id):
        known = by_id.get(NodeID(member.node_id))
        if member.node_id in needed:
            continue
        if known is None or known.spec.role is NodeRole.WORKER:
            actions.append(Expel(NodeID(member.node_id)))
        elif not member.is_voter:
            actions.append(Admit(known.id, member.address))
    return actions


def needed_for_images(view: View, members: Sequence[MemberStatus]) -> frozenset[NodeID]:
    """Return the demoted managers whose copies of images have not been replaced yet. Pure."""
    reachable = {NodeID(member.node_id) for member in members if member.is_reachable}
    return frozenset(
        node.id
        for node in map(view.nodes.get, reachable)
        if node is not None
        and node.spec.role is NodeRole.WORKER
        and awaited_images(view.images, node.id, staying_managers(view, node.id), reachable)
    )


class RoleManager:
    """Carries out the actions of `plan`; each leadership has a new one."""

    def __init__(self, store: Store, raft: RaftNode, clock: Clock) -> None:
        """Keep the store and the log's group."""
        self._store = store
        self._raft = raft
        self._clock = clock
        self._admitted: set[NodeID] = set()

    async def run(self) -> None:
        """Work until cancelled.

        Everything is checked every few seconds, because members may change without a change of any
        node's row. With a single node there is nothing to check.
        """
        loop = Reconciler(self._run_pass, Retry("role_not_changed", RECONCILE_SECONDS))
        await loop.run(self._store.watch(Node, ClusterImage))

    async def _run_pass(self) -> Result:
        await self.reconcile()
        await rest_after(len(self._store.view().nodes))
        is_alone = len(self._store.view().nodes) == len(self._raft.membership.members) == 1
        return IDLE if is_alone else RECONCILE_SECONDS

    async def reconcile(self) -> None:
        """Try each action that is due once; a failure does not prevent the others."""
        tried: set[Action] = set()
        while True:
            view, members = self._store.view(), self._raft.status()
            todo = [
                action
                for action in plan(view.nodes, members, needed_for_images(view, members))
                if action not in tried
                and not (isinstance(action, Admit) and action.node_id in self._admitted)
            ]
            if not todo:
                return
            # Only one at a time, since the next roles depend on the members after this action.
            tried.add(todo[0])
            await self._try(todo[0])

    async def _try(self, action: Action) -> None:
        try:
            match action:
                case SetRole(node_id=node_id, role=role):
                    await self._store.update_without_barrier(
                        lambda tx: _set_role(tx, node_id, role, is_member=self._is_member(node_id))
                    )
                    log.info("node_role_set", node_id=node_id, role=role.name)
                case Expel(node_id=node_id):
                    await self._raft.remove(node_id)
                    self._admitted.discard(node_id)
                    log.info("manager_expelled", node_id=node_id)
                case Admit(node_id=node_id, address=address):
                    # From here on the log promotes the member by itself.
                    await self._raft.add_learner(
                        node_id,
                        address,
                        check=lambda: check_candidate(self._store.head(), node_id),
                    )
                    self._admitted.add(node_id)
        except NotLeaderError as error:
            # The next leader has a role manager, too.
            log.info("role_left_to_leader", action=repr(action), reason=error.message)
        except SwarmError as error:
            log.warning("role_not_changed", action=repr(action), reason=error.message)

    def _is_member(self, node_id: NodeID) -> bool:
        return any(member.node_id == node_id for member in self._raft.membership.members)


def _set_role(tx: Transaction, node_id: NodeID, role: NodeRole, *, is_member: bool) -> None:
    node = tx.nodes.get(node_id)
    if node is None or node.spec.role is not role:
        return
    if role is NodeRole.WORKER and is_member:
        # The node has joined the group again in the meantime. A member must always have the role of
        # a manager, because managers that lag rely on it.
        raise ConflictError(f"node {node_id} is a Raft member again")
    write_role(tx, node, role)
