"""Each cell of the table of replacements, by what it does to the tasks of a slot."""

import itertools
import random

import pytest
from msgspec.structs import replace

from manager.orchestrator.draft import Draft
from manager.orchestrator.modes import mode_of
from manager.orchestrator.nodes import Nodes
from manager.orchestrator.replacing.phases import Replacement
from manager.orchestrator.replacing.procedure import advance
from manager.orchestrator.replacing.table import TRANSITIONS, Action, Method, Phase
from proto.objects import Attempts, TaskStatus
from proto.states import TaskState
from tests.unit.orchestrator.conftest import World

# `old:` and `new:` are stops with their reasons; `+` is a new task with its desired state.
EXPECTED = """
phase       | RESTART      | STOP_FIRST          | PREPARE_FIRST | START_FIRST   | MOVE      | EVICT
DUE         | +ready       | old:updated +ready  | +ready        | +running      | +running  | +running waits
POSTPONED   |              |                     |               |               |           |
BACKING_OFF | waits        | =                   | =             | =             | =         | =
EXHAUSTED   |              |                     |               |               |           | old:constraints
STARTING    | waits        | old:updated accepted | waits        | =             | =         | =
UNPLACEABLE | new:withdrawn | =                  | =             | =             | =         | old:constraints new:withdrawn
BLOCKED     | old:gave-way | =                   | =             | new:withdrawn +ready |    |
PREPARED    | waits        | =                   | old:updated   | waits         | =         | =
STOPPING    | waits        | =                   | =             | =             | =         | =
CLEARED     | started accepted | =               | =             | started       | started accepted | =
MONITORED   | waits        | =                   | =             | =             | =         | =
SERVING     | old:updated accepted | =           | =             | =             | old:moved accepted | old:constraints
SPARE       | old:updated accepted | =           | =             | =             | old:moved accepted | old:constraints accepted
FAILING     | new:failing  | =                   | =             | =             | =         | =
SUPERSEDED  | new:superseded | =                 | =             | =             | =         | =
OBSOLETE    | new:withdrawn | =                  | =             | =             | =         | =
"""  # noqa: E501 -- a table


def _read_expected():
    (_, *methods), *rows = (map(str.strip, row.split("|")) for row in EXPECTED.strip().split("\n"))
    for phase, *cells in rows:
        filled = itertools.accumulate(cells, lambda left, cell: left if cell == "=" else cell)
        for method, cell in zip(methods, filled, strict=True):
            yield Phase[phase], Method[method], cell


def _open_slot():
    """Return a pass over a slot whose running task has a prepared successor."""
    world = World(replicas=1, nodes=2)
    world.settle()
    (old,) = world.running()
    world.change(image="web:2")
    new = replace(
        old,
        id="new",
        spec_version=2,
        desired_state=TaskState.READY,
        status=TaskStatus(state=TaskState.READY),
        attempts=Attempts(number=1),
        is_tentative=True,
    )
    world.tasks[new.id] = new
    draft = Draft(
        world.state(),
        Nodes(world.nodes),
        rules=mode_of(world.service.spec.mode),
        history_limit=5,
        now=world.now,
        rng=random.Random(0),
        is_thorough=True,
    )
    return draft, old, new


def _describe(draft, old, new):
    plan = draft.plan()
    after = {old.id: old, new.id: new} | {task.id: task for _, task in plan.updated}
    old, new = after[old.id], after[new.id]
    effects = (
        old.stop_reason and f"old:{old.stop_reason}",
        new.stop_reason and f"new:{new.stop_reason}",
        new.desired_state is TaskState.RUNNING and "started",
        not new.is_tentative and "accepted",
        *(f"+{task.desired_state.name.lower()}" for task in plan.created),
        draft.waits.met and "waits",
    )
    return " ".join(filter(None, effects))


def test_table_and_its_test_have_every_cell():
    """A pass can meet no phase without a transition."""
    cells = set(itertools.product(Phase, Method))
    assert {(phase, method) for phase, row in TRANSITIONS.items() for method in row} == cells
    assert {(phase, method) for phase, method, _ in _read_expected()} == cells


@pytest.mark.parametrize(("phase", "method", "expected"), list(_read_expected()))
def test_transition(phase, method, expected):
    """A wait also asks for a pass at its end."""
    draft, old, new = _open_slot()
    advance(draft, Replacement(method, phase, old, new, draft.now + 7))
    assert _describe(draft, old, new) == expected
    assert draft.plan().wake_at == (draft.now + 7 if "waits" in expected else None)


@pytest.mark.parametrize("method", [Method.START_FIRST, Method.MOVE])
def test_start_first_stops_no_task_before_its_successor_serves(method):
    """The task of a spare slot has no node itself."""
    stops = {Action.STOP_OLD, Action.GIVE_WAY}
    phases = {phase for phase, row in TRANSITIONS.items() if stops.intersection(row[method])}
    assert phases == {Phase.SERVING, Phase.SPARE}


@pytest.mark.parametrize("method", Method)
def test_successor_has_the_new_version_and_a_way_back_in_updates(method):
    """A move names the node that it leaves, which keeps the old task running."""
    draft, old, _ = _open_slot()
    advance(draft, Replacement(method, Phase.DUE, old))
    (task,) = draft.plan().created
    is_move = method in {Method.MOVE, Method.EVICT}
    assert task.moved_from == (old.node_id if is_move else "")
    assert task.is_tentative == (not is_move and method is not Method.RESTART)
    # While no slot has the new version, a restart or a drain keeps the one that works.
    assert task.spec_version == (1 if method in {Method.RESTART, Method.MOVE} else 2)
