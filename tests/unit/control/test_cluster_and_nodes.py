"""The cluster's settings and secrets; nodes changed and removed."""

from __future__ import annotations

from typing import Any

import msgspec
import pytest

from manager.control import Control
from manager.store import Store, Transaction
from proto.errors import (
    ConflictError,
    InvalidError,
    NotFoundError,
    NotImplementedYetError,
    SequenceConflictError,
    UnavailableError,
)
from proto.ids import NodeID
from proto.objects import (
    Cluster,
    ClusterSpec,
    Driver,
    ExternalCA,
    ManagerStatus,
    NodeAvailability,
    NodeRole,
    NodeSpec,
    NodeState,
    NodeStatus,
    RemovedNode,
)

replace = msgspec.structs.replace
HOUR_NS = 3600 * 10**9


async def test_settings_change_and_secrets_stay(control: Control):
    """Without rotation, tokens stay as they are."""
    old = control.cluster.get()
    spec = replace(old.spec, task_history_retention_limit=1)
    await control.cluster.update(old.version, spec)
    new = control.cluster.get()
    assert new.spec == spec
    assert new.join_tokens == old.join_tokens
    with pytest.raises(SequenceConflictError, match="update out of sequence: cluster cluster1"):
        await control.cluster.update(old.version, spec)


async def test_what_managers_note_does_not_overtake_a_client(control: Control, store: Store):
    """Who read the settings, or a node, before that may still change them; a second one may not."""
    cluster = control.cluster.get()
    node = control.nodes.get("db")

    def note(tx: Transaction) -> None:
        tx.update(replace(cluster, has_had_ingress=not cluster.has_had_ingress))
        tx.update(replace(node, status=NodeStatus(state=NodeState.DOWN)))

    await store.update(note)
    drained = replace(node.spec, availability=NodeAvailability.DRAIN)
    await control.nodes.update(node.id, node.version, drained)
    await control.cluster.update(cluster.version, cluster.spec, rotate_worker_token=True)
    with pytest.raises(SequenceConflictError):
        await control.nodes.update(node.id, node.version, node.spec)
    with pytest.raises(SequenceConflictError):
        await control.cluster.update(cluster.version, cluster.spec, rotate_worker_token=True)


@pytest.mark.parametrize("role", ["worker", "manager"])
async def test_one_token_is_rotated_at_a_time(control: Control, role: str):
    """The rotated token is new and of the same cluster; the other stays."""
    old = control.cluster.get()
    other = "manager" if role == "worker" else "worker"
    flag: Any = {f"rotate_{role}_token": True}
    await control.cluster.update(old.version, old.spec, **flag)
    new = control.cluster.get()
    assert getattr(new.join_tokens, role) != getattr(old.join_tokens, role)
    assert getattr(new.join_tokens, role)[:59] == getattr(old.join_tokens, role)[:59]
    assert getattr(new.join_tokens, other) == getattr(old.join_tokens, other)


async def test_the_unlock_key_comes_and_goes_with_autolock(control: Control):
    """Turning autolock on draws a key, rotating draws another, turning it off drops it."""

    async def change(*, autolock: bool, rotate: bool) -> str:
        cluster = control.cluster.get()
        spec = replace(cluster.spec, auto_lock_managers=autolock)
        await control.cluster.update(cluster.version, spec, rotate_unlock_key=rotate)
        return control.cluster.get().unlock_key

    first = await change(autolock=True, rotate=False)
    assert first.startswith("SWMKEY-1-")
    assert len(first) == len("SWMKEY-1-") + 43
    assert await change(autolock=True, rotate=False) == first
    assert await change(autolock=True, rotate=True) not in {first, ""}
    assert await change(autolock=False, rotate=True) == ""


@pytest.mark.parametrize(
    ("changes", "sentence"),
    [
        ({"name": "other"}, "the cluster's name is default and cannot be changed"),
        ({"task_history_retention_limit": -1}, "task history limit is -1: it cannot be negative"),
        ({"raft_snapshot_interval": 0}, "snapshot interval is 0: it must be at least 1 log entry"),
        ({"raft_keep_old_snapshots": -1}, "number of old snapshots is -1"),
        ({"raft_log_entries_for_slow_followers": -1}, "slow followers is -1"),
        (
            {"raft_election_tick": 1},
            "election tick is 1, heartbeat tick 1: the election tick must be",
        ),
        ({"raft_heartbeat_tick": 0}, "which must be at least 1"),
        ({"dispatcher_heartbeat_ns": 0}, r"heartbeat period is 0 s: it must be at least 0\.1 s"),
        ({"dispatcher_heartbeat_ns": 2**63 - 1}, "must be at least 0.1 s and at most 1h"),
        (
            {"node_cert_expiry_ns": HOUR_NS - 1},
            r"certificate expiry is 3600 s: minimum certificate expiry time is 1h",
        ),
        ({"external_cas": (ExternalCA(url="http://ca"),)}, "it must begin with https://"),
    ],
)
async def test_settings_that_are_refused(control: Control, changes: dict[str, Any], sentence: str):
    """Each sentence names the setting, its value and what it must be."""
    old = control.cluster.get()
    with pytest.raises(InvalidError, match=sentence):
        await control.cluster.update(old.version, replace(old.spec, **changes))
    assert control.cluster.get() == old


@pytest.mark.parametrize(
    ("changes", "sentence"),
    [
        ({"task_log_driver": Driver(name="syslog")}, "a default log driver for all tasks"),
    ],
)
async def test_settings_that_cannot_be_served_yet(
    control: Control, changes: dict[str, Any], sentence: str
):
    """They are refused, never ignored."""
    old = control.cluster.get()
    with pytest.raises(NotImplementedYetError, match=sentence):
        await control.cluster.update(old.version, replace(old.spec, **changes))


async def test_the_least_settings_are_good(control: Control):
    """Each bound itself is allowed."""
    old = control.cluster.get()
    spec = replace(
        old.spec,
        task_history_retention_limit=0,
        raft_snapshot_interval=1,
        raft_log_entries_for_slow_followers=0,
        raft_election_tick=2,
        dispatcher_heartbeat_ns=100_000_000,
        node_cert_expiry_ns=HOUR_NS,
    )
    await control.cluster.update(old.version, spec)
    assert control.cluster.get().spec == spec


async def test_a_store_without_a_cluster_says_so(control: Control, store: Store):
    """Before a cluster begins there is nothing to show."""
    await store.update(lambda tx: tx.delete(Cluster, "cluster1"))
    with pytest.raises(UnavailableError, match="create one with: swarm init"):
        control.cluster.get()
    with pytest.raises(UnavailableError):
        await control.cluster.update(1, ClusterSpec())


async def test_nodes_change(control: Control):
    """Labels, availability and a name; the version must match."""
    old = control.nodes.get("node1a")
    spec = replace(old.spec, name="one", labels={"zone": "a"}, availability=NodeAvailability.DRAIN)
    await control.nodes.update("node1a", old.version, spec)
    assert control.nodes.get("one").spec == spec
    assert [node.id for node in control.nodes.all()] == ["node1a", "node1b", "node2"]
    with pytest.raises(SequenceConflictError, match="update out of sequence: node node1a"):
        await control.nodes.update("one", old.version, spec)
    with pytest.raises(InvalidError, match="invalid node name 'a b'"):
        await control.nodes.update("one", old.version + 1, replace(spec, name="a b"))
    with pytest.raises(NotFoundError, match="node none not found"):
        await control.nodes.update("none", 1, spec)


async def test_a_change_of_role_is_a_wish(control: Control):
    """The wanted role changes at once; the role in effect is left to the role manager."""
    node = control.nodes.get("node2")
    wanted = replace(node.spec, role=NodeRole.MANAGER)
    await control.nodes.update("node2", node.version, wanted)
    node = control.nodes.get("node2")
    assert (node.spec.role, node.role) == (NodeRole.MANAGER, NodeRole.WORKER)


async def test_the_last_manager_is_not_demoted(control: Control, store: Store):
    """Of two managers one may go, though both still act; another setting of the last may change."""
    for ref in ("node1a", "node2"):
        node = control.nodes.get(ref)
        manager = replace(node.spec, role=NodeRole.MANAGER)
        await store.update(
            lambda tx, node=node, spec=manager: tx.update(
                replace(node, spec=spec, role=NodeRole.MANAGER)
            )
        )
    node = control.nodes.get("node2")
    await control.nodes.update("node2", node.version, replace(node.spec, role=NodeRole.WORKER))
    assert control.nodes.get("node2").role is NodeRole.MANAGER
    last = control.nodes.get("node1a")
    with pytest.raises(ConflictError, match="attempting to demote the last manager of the swarm"):
        await control.nodes.update("node1a", last.version, replace(last.spec, role=NodeRole.WORKER))
    await control.nodes.update("node1a", last.version, replace(last.spec, labels={"a": "b"}))
    assert control.nodes.get("node1a").spec.role is NodeRole.MANAGER


async def test_removed_nodes_are_remembered(control: Control, store: Store):
    """As long as their certificates last; the ones that ended are dropped."""
    now = 1_000_000.0
    await store.update(
        lambda tx: tx.update(
            replace(
                control.cluster.get(),
                removed_nodes=(
                    RemovedNode(id=NodeID("ended"), certificate_until=now),
                    RemovedNode(id=NodeID("lasts"), certificate_until=now + 1),
                ),
            )
        )
    )
    node = replace(control.nodes.get("node2"), certificate_until=now + 50)
    await store.update(lambda tx: tx.update(node))
    await control.nodes.remove("node2", force=True)
    await control.nodes.remove("node1b", force=True)
    expiry = control.cluster.get().spec.node_cert_expiry_ns / 1e9
    assert control.cluster.get().removed_nodes == (
        RemovedNode(id=NodeID("lasts"), certificate_until=now + 1),
        RemovedNode(id=NodeID("node2"), certificate_until=now + 50),
        RemovedNode(id=NodeID("node1b"), certificate_until=now + expiry),
    )


async def test_a_node_that_is_up_is_removed_only_by_force(control: Control, store: Store):
    """A node that is down goes; one that is up needs force."""
    with pytest.raises(ConflictError, match="node node2 is not down and can't be removed"):
        await control.nodes.remove("db", force=False)
    await control.nodes.remove("db", force=True)
    down = replace(control.nodes.get("node1b"), status=NodeStatus(state=NodeState.DOWN))
    await store.update(lambda tx: tx.update(down))
    await control.nodes.remove("node1b", force=False)
    assert [node.id for node in control.nodes.all()] == ["node1a"]
    with pytest.raises(NotFoundError):
        await control.nodes.remove("node2", force=True)


@pytest.mark.parametrize(
    "changes",
    [
        {"role": NodeRole.MANAGER},
        {"spec": NodeSpec(role=NodeRole.MANAGER)},
    ],
)
async def test_a_manager_is_not_removed(control: Control, store: Store, changes: dict[str, Any]):
    """Not even by force."""
    node = replace(control.nodes.get("node2"), **changes)
    await store.update(lambda tx: tx.update(node))
    with pytest.raises(ConflictError, match="It must be demoted to worker before removal"):
        await control.nodes.remove("node2", force=True)


async def test_a_worker_that_was_a_manager_is_removed(control: Control, store: Store):
    """What was noted of it as a manager does not keep it."""
    node = replace(control.nodes.get("node2"), manager_status=ManagerStatus(addr="a:2377"))
    await store.update(lambda tx: tx.update(node))
    await control.nodes.remove("node2", force=True)
    with pytest.raises(NotFoundError):
        control.nodes.get("node2")
