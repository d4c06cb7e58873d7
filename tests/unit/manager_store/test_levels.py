"""Nothing is stored that the cluster's level lacks, and nothing newer is read."""

import msgspec
import pytest

from manager.control.specs.routes import admit_routes
from manager.store import Transaction, View, levels
from manager.store.codec import decode_entry
from manager.store.snapshot import Restorer, snapshot_chunks
from proto.errors import PreconditionError
from proto.levels import FEATURE_LEVEL, PREVIOUS_LEVEL
from proto.objects import (
    Cluster,
    ContainerSpec,
    EngineDescription,
    Mount,
    Node,
    NodeDescription,
    NodeRole,
    NodeSpec,
    NodeState,
    NodeStatus,
    Secret,
    Service,
    ServiceSpec,
    TaskSpec,
)


@pytest.fixture
def _additions(monkeypatch):
    """Pretend that a field, a value and a table come with the present level."""
    monkeypatch.setattr(
        levels, "ADDITIONS", {"Mount.read_only", "NodeState.DISCONNECTED", "Secret"}
    )
    levels._list_additions.cache_clear()
    yield
    levels._list_additions.cache_clear()


def at_level(level):
    """Begin a transaction in a cluster of a level."""
    tx = Transaction(View.empty(), 0.0)
    tx.create(Cluster(id="c", feature_level=level))
    return Transaction(tx.to_view(), 0.0)


def mounting(mount):
    """Return a service with a mount."""
    task = TaskSpec(container=ContainerSpec(mounts=(mount,)))
    return Service(id="s", spec=ServiceSpec(name="s", task=task))


@pytest.mark.usefixtures("_additions")
@pytest.mark.parametrize(
    "row",
    [
        mounting(Mount(read_only=True)),
        Node(id="n", status=NodeStatus(state=NodeState.DISCONNECTED)),
        Secret(id="x"),
    ],
)
def test_what_a_later_level_adds_waits_for_it(row):
    """However deep it lies; a new field with its default may be stored."""
    tx = at_level(PREVIOUS_LEVEL)
    with pytest.raises(PreconditionError, match=f"requires feature level {FEATURE_LEVEL}"):
        tx.create(row)
    assert tx.change_count == 0
    tx.create(mounting(Mount(target="/data")))
    at_level(FEATURE_LEVEL).create(row)


def test_new_route_option_waits_for_the_level():
    """An older leader would drop the routes of its label."""
    spec = ServiceSpec(name="s", labels={"swarm.route": "share-connections.test:80"})
    admit_routes(at_level(PREVIOUS_LEVEL), spec, None)
    spec = ServiceSpec(name="s", labels={"swarm.route": "a.test:80,share-connections"})
    with pytest.raises(PreconditionError, match="finish the upgrade"):
        admit_routes(at_level(PREVIOUS_LEVEL), spec, None)
    admit_routes(at_level(FEATURE_LEVEL), spec, None)


async def test_the_entry_that_raises_the_level_is_the_first_that_is_refused():
    """And so are all snapshots after it."""
    tx = at_level(FEATURE_LEVEL)
    assert decode_entry(tx.to_entry(), 1).base == 1
    tx.update(msgspec.structs.replace(tx.cluster, feature_level=FEATURE_LEVEL + 1))
    with pytest.raises(PreconditionError, match="a downgrade would lose data"):
        decode_entry(tx.to_entry(), 1)
    chunks = [chunk async for chunk in snapshot_chunks(tx.to_view())]
    with pytest.raises(PreconditionError, match="a downgrade would lose data"):
        Restorer().load_snapshot(chunks)


@pytest.mark.parametrize(
    ("role", "level", "state", "holds"),
    [
        (NodeRole.MANAGER, FEATURE_LEVEL, NodeState.READY, False),
        (NodeRole.MANAGER, FEATURE_LEVEL, NodeState.DOWN, True),
        (NodeRole.MANAGER, PREVIOUS_LEVEL, NodeState.READY, True),
        (NodeRole.WORKER, PREVIOUS_LEVEL, NodeState.READY, False),
    ],
)
def test_whom_a_level_waits_for(role, level, state, holds):
    """A node that is only about to become a manager counts as one."""
    node = Node(
        id="n",
        spec=NodeSpec(role=role),
        status=NodeStatus(state=state),
        description=NodeDescription(engine=EngineDescription(feature_level=level)),
    )
    assert bool(levels.list_old_managers([node], lambda _: state is NodeState.READY)) is holds
