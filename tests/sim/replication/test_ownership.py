"""The promises about a volume's owner hold under faults, and the simulation notices mistakes."""

import math

import pytest

from manager.replication import moves, observations, promotions
from proto.objects.replication import MOVE, PROMOTE
from proto.volumes.replication import leases
from tests.sim.replication.world import BrokenPromiseError, World, run_faults
from tests.support.repetitions import choose_seeds

pytestmark = pytest.mark.long

SEEDS = choose_seeds(30)
SEARCHED_SEEDS_MAX = 300


@pytest.mark.repeated
def test_promises_hold():
    """The runs have many changes of both kinds."""
    changes = []
    for seed in SEEDS:
        try:
            changes += run_faults(seed).changes
        except BrokenPromiseError as error:
            error.add_note(f"seed {seed}")
            raise
    assert min(changes.count(MOVE), changes.count(PROMOTE)) >= len(SEEDS) // 2


@pytest.mark.parametrize(
    "event",
    [
        lambda world, _owner, _standby: world.lose_quorum(120),
        lambda world, owner, _standby: world.restart_daemon(owner, 2),
        lambda world, _owner, standby: world.stop_daemon(standby, 120),
        lambda world, owner, standby: world.cut([(owner.name, standby.name)], 120),
        lambda world, owner, _standby: (world.lose_quorum(120), world.restart_daemon(owner, 50)),
    ],
    ids=["quorum", "restart", "standby", "link", "restart without quorum"],
)
def test_healthy_task_goes_on(event):
    """It answers at every step."""
    world = World(1)
    world.run(15)
    owner, standby = (world.nodes[name] for name in world.leader.row.members[:2])
    world.silent_seconds = 0
    event(world, owner, standby)
    world.run(150)
    assert (world.silent_seconds, world.changes) == (0, [])


def wrap(owner, name, change):
    """Return a mistake that changes a function's result."""
    original = getattr(owner, name)
    return owner, name, lambda *arguments: change(original(*arguments), *arguments)


def wait_only_for_leader(found, _node, rows, _reports, seen):
    """Forget the standby's promise."""
    return found._replace(fenced_at=seen.get_promise(rows[0]).until)


def wait_only_for_standby(found, node, _rows, reports, seen):
    """Forget the leader's promise."""
    return found._replace(fenced_at=seen.heard[node].received_at + reports[0].lease_seconds)


def count_only_age(found, _node, _rows, reports, _seen):
    """Let the loss end with the copy's age, and not with the lease."""
    return found._replace(losses=(min(found.loss_seconds, reports[0].age_seconds - 4),))


def count_any_standby(end, lease, standbys):
    """Take one standby's grant for that of all."""
    return max([end, *(lease._until.get(node, -math.inf) for node in standbys)])


def assume_no_lease(seen, row):
    """Begin a term as if no leader had granted anything."""
    return seen._promises.setdefault(row.id, leases.Promise(-math.inf, str(seen.began)))


def take_any_head(_final, row, operation, seen):
    """Switch without the last snapshot."""
    report = seen.find_report(row, operation.destination)
    return report.head if report else ""


MISTAKES = {
    "the standby's promise": (wrap(promotions, "_assess", wait_only_for_leader), "two writers"),
    "the leader's promise": (wrap(promotions, "_assess", wait_only_for_standby), "two writers"),
    "the lease in the loss": (wrap(promotions, "_assess", count_only_age), "loss in a promotion"),
    "all standbys": (wrap(leases.Lease, "find_end", count_any_standby), "two writers|loss in"),
    "a former leader": (
        (observations.Observations, "get_promise", assume_no_lease),
        "two writers|loss in",
    ),
    "the final snapshot": (wrap(moves, "find_final", take_any_head), "loss in a move|two writers"),
}


@pytest.mark.parametrize("forgotten", MISTAKES)
def test_planted_mistake_is_noticed(forgotten, monkeypatch):
    """Some seed breaks the promise that the forgotten rule protects."""
    mistake, broken = MISTAKES[forgotten]
    monkeypatch.setattr(*mistake)
    with pytest.raises(BrokenPromiseError, match=broken):
        [run_faults(seed) for seed in range(SEARCHED_SEEDS_MAX)]
