"""Jobs with a schedule: what is due runs once, whatever happens to leaders, clocks and tasks."""

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from manager.orchestrator.jobs.runs import RUNS_AT_ONCE_MAX, follow_schedule, next_due
from manager.orchestrator.nodes import Nodes
from proto.objects import (
    GlobalJobMode,
    NodeState,
    ReplicatedJobMode,
    RestartCondition,
    RestartPolicy,
    RunOutcome,
)
from proto.states import TaskState
from scheduler import eligible

from .conftest import World

MINUTE = 60.0
START = 1_780_000_000.0 // 3600 * 3600  # a full hour
ONCE = RestartPolicy(condition=RestartCondition.NONE)


def tick(world, seconds=0.0):
    """Let time pass, and do what the leader's loop does then."""
    world.now += seconds
    changed = _followed(world)
    if changed is not None:
        world.service = changed
        world.specs[changed.spec_version] = changed.spec
        # A run for which there is no node ends at once.
        again = _followed(world)
        assert again is None or (world.is_global and not _slots(world)), "it is not stable"
    due = next_due(world.service)
    assert due is None or due > world.now, "the leader would not come to rest"
    world.step()
    world.obey()
    world.step()


def _followed(world):
    return follow_schedule(
        world.service,
        world.tasks.values(),
        world.specs,
        Nodes(world.nodes),
        now=world.now,
        version=max(world.specs) + 1,
    )


def _slots(world):
    """Return the slots of a job on each node, as the leader's loop does."""
    task = world.service.spec.task
    return [(0, node) for node in eligible(task, Nodes(world.nodes).all)] if world.is_global else []


def scheduled(line="* * * * *", *, total=1, concurrent=1, restart=ONCE, **labels):
    """Make a job with a schedule that a leader has seen a minute ago."""
    world = World(nodes=2, is_global=not total)
    world.now = START
    mode = ReplicatedJobMode(total_completions=total, max_concurrent=concurrent)
    names = {f"swarm.job.{name}": value for name, value in labels.items()}
    world.ask(mode=mode if total else GlobalJobMode(), labels={"swarm.job.schedule": line, **names})
    world.change(restart=restart)
    tick(world)
    return world


def outcomes(world):
    """Return how the runs so far went."""
    return [str(run.outcome) for run in world.service.job_schedule.runs]


def end(world, state=TaskState.COMPLETE, count=100):
    """Let running tasks end, and the leader see it."""
    for task in world.running()[:count]:
        world.report(task, state)
    tick(world)


def test_nothing_runs_before_it_is_due():
    """Then as many tasks as the job has, and each run is another one."""
    world = scheduled("*/5 * * * *", total=2, concurrent=2)
    tick(world, 4 * MINUTE)
    assert world.tasks == {}
    assert next_due(world.service) == START + 5 * MINUTE
    tick(world, MINUTE)
    assert len(world.running()) == 2
    end(world)
    assert outcomes(world) == ["complete"]
    tick(world, MINUTE)
    assert world.running() == []
    tick(world, 4 * MINUTE)
    assert len(world.running()) == 2
    assert outcomes(world) == ["complete", "running"]


def test_a_run_that_fails_is_noted_and_the_next_one_comes():
    """The restart policy counts within a run."""
    world = scheduled()
    tick(world, MINUTE)
    end(world, TaskState.FAILED)
    tick(world, MINUTE / 2)
    assert outcomes(world) == ["failed"]
    assert world.running() == []
    tick(world, MINUTE / 2)
    assert len(world.running()) == 1
    again = scheduled(restart=RestartPolicy(delay_ns=0))
    tick(again, MINUTE)
    end(again, TaskState.FAILED)
    assert outcomes(again) == ["running"]
    assert len(again.running()) == 1


@pytest.mark.parametrize(
    ("overlap", "running", "expected"),
    [
        ("forbid", 2, ["running", "left out"]),
        ("replace", 2, ["replaced", "running"]),
        ("allow", 4, ["running", "running"]),
    ],
)
def test_a_run_that_takes_longer_than_the_period(overlap, running, expected):
    """It stays alone, is replaced, or goes on beside the next one."""
    world = scheduled(total=2, concurrent=2, overlap=overlap)
    tick(world, MINUTE)
    first = {task.id for task in world.running()}
    tick(world, MINUTE)
    for _ in range(3):
        tick(world)
    assert outcomes(world) == expected
    assert len(world.running()) == running
    stays = first <= {task.id for task in world.running()}
    assert stays is (overlap != "replace")
    end(world)
    assert "running" not in outcomes(world)
    tick(world, MINUTE)
    assert {task.slot for task in world.running()} == {1, 2}


def test_overlapping_runs_fill_their_own_slots():
    """Also if each has one task at a time."""
    world = scheduled(total=3, concurrent=1, overlap="allow")
    tick(world, MINUTE)
    tick(world, MINUTE)
    assert sorted(task.slot for task in world.running()) == [1, 4]
    for _ in range(3):
        end(world)
    assert outcomes(world) == ["complete", "complete"]


def test_runs_that_never_end_do_not_pile_up():
    """Even if runs may overlap, there is a limit, and the history says why a run was left out."""
    world = scheduled(overlap="allow")
    for _ in range(RUNS_AT_ONCE_MAX + 3):
        tick(world, MINUTE)
        tick(world)
    assert len(world.running()) == RUNS_AT_ONCE_MAX
    last = world.service.job_schedule.runs[-1]
    assert (last.outcome, last.reason) == (RunOutcome.LEFT_OUT, "20 runs were still active")
    end(world, count=1)
    tick(world, MINUTE)
    tick(world)
    assert len(world.running()) == RUNS_AT_ONCE_MAX


def test_what_was_due_while_no_manager_was_there():
    """The last run is made up for, once, unless it would begin too late."""
    world = scheduled("0 * * * *")
    tick(world, 5.5 * 3600)
    assert [run.due_at for run in world.service.job_schedule.runs] == [START + 5 * 3600]
    assert len(world.running()) == 1
    late = scheduled("0 * * * *", deadline="10m")
    tick(late, 5.5 * 3600)
    assert outcomes(late) == ["missed"]
    assert late.running() == []
    tick(late, 0.5 * 3600)
    assert len(late.running()) == 1


def test_a_deadline_of_nothing_does_not_leave_out_every_run():
    """No leader wakes at the very moment."""
    world = scheduled(deadline="0s")
    tick(world, MINUTE + 0.01)
    assert outcomes(world) == ["running"]


def test_a_clock_that_goes_back_repeats_nothing():
    """Unless it was wrong by hours, which does not put off the next run for as long."""
    world = scheduled()
    tick(world, MINUTE)
    end(world)
    tick(world, -30)
    tick(world, 29)
    assert outcomes(world) == ["complete"]
    wrong = scheduled("0 0 * * *")
    tick(wrong, 400 * 86_400)
    end(wrong)
    wrong.now = START
    tick(wrong)
    assert next_due(wrong.service) <= START + 86_400


def test_a_new_spec_counts_for_the_next_tasks():
    """A task of a run goes on, and nothing begins before its time; `--force` begins one now."""
    world = scheduled("0 * * * *", total=2)
    tick(world, 3600)
    before = world.running()
    world.change(image="new")
    tick(world)
    assert world.running() == before
    end(world)
    assert [world.image(task) for task in world.running()] == ["new"]
    end(world)
    assert outcomes(world) == ["complete"]
    world.change(image="newer")
    tick(world)
    assert world.running() == []
    world.ask(task=msgspec.structs.replace(world.service.spec.task, force_update=1))
    tick(world)
    assert len(world.running()) == 1


def test_another_schedule_makes_up_for_nothing():
    """What would have been due by it in the past is past."""
    world = scheduled("0 0 * * *")
    tick(world, 1800)
    labels = {"swarm.job.schedule": "* * * * *"}
    world.ask(labels=labels)
    tick(world)
    assert world.running() == []
    tick(world, MINUTE)
    assert len(world.running()) == 1
    world.ask(labels={})
    tick(world)
    assert world.service.job_schedule is None


def test_a_job_on_each_node():
    """It has ended when each node has completed it; later nodes wait for the next run."""
    world = scheduled(total=0)
    tick(world, MINUTE)
    assert len(world.running()) == 2
    end(world, count=1)
    assert outcomes(world) == ["running"]
    end(world)
    assert outcomes(world) == ["complete"]
    world.add_node("node9")
    tick(world)
    assert world.running() == []
    tick(world, MINUTE)
    assert len(world.running()) == 3


def test_the_history_is_limited():
    """The last runs are kept, and all that have not ended."""
    world = scheduled(overlap="allow")
    tick(world, MINUTE)
    kept = world.running()[0]
    for _ in range(20):
        tick(world, MINUTE)
        for task in world.running():
            if task.id != kept.id:
                world.report(task, TaskState.COMPLETE)
        tick(world)
    assert outcomes(world) == ["running", *["complete"] * 10]
    assert world.service.job_schedule.runs[0].outcome is RunOutcome.RUNNING
    assert {task.slot for task in world.tasks.values()} <= {1, 2}


@pytest.mark.parametrize("total", [0, 2])
def test_a_run_ends_though_a_node_was_drained_meanwhile(total):
    """A job on each node has failed there; other tasks begin again elsewhere."""
    world = scheduled(total=total, concurrent=2, restart=RestartPolicy(delay_ns=0))
    tick(world, MINUTE)
    world.drain(0)
    tick(world)
    tick(world)
    end(world)
    assert outcomes(world) == ["complete" if total else "failed"]
    tick(world, MINUTE)
    end(world)
    assert outcomes(world)[1:] == ["complete"]


def test_a_run_whose_only_attempt_has_lost_its_node_has_failed():
    """The next run does not wait for the day after which the node's tasks are given up."""
    world = scheduled()
    tick(world, MINUTE)
    world.set_node(0, state=NodeState.DOWN)
    tick(world)
    tick(world, MINUTE)
    assert outcomes(world) == ["failed", "running"]


def test_a_run_on_no_node_is_not_complete():
    """Whoever looks at the list of runs must not believe that the work was done."""
    world = scheduled(total=0)
    for node in range(2):
        world.drain(node)
    tick(world, MINUTE)
    tick(world)
    (run,) = world.service.job_schedule.runs
    assert (run.outcome, run.reason) == (RunOutcome.FAILED, "no node could take a task")


def test_a_job_that_is_scaled_to_0_has_no_runs():
    """It goes on when it is scaled again."""
    world = scheduled(total=2)
    world.ask(mode=ReplicatedJobMode(total_completions=0, max_concurrent=1))
    tick(world, MINUTE)
    assert (outcomes(world), world.tasks) == (["left out"], {})
    world.ask(mode=ReplicatedJobMode(total_completions=1, max_concurrent=1))
    tick(world, MINUTE)
    assert len(world.running()) == 1


def test_a_rollback_begins_no_run():
    """It is a change of the spec like any other, also if the last one was forced."""
    world = scheduled("0 0 * * *")
    for counter in (1, 2):
        task = msgspec.structs.replace(world.service.spec.task, force_update=counter)
        world.ask(task=task)
        tick(world)
        end(world)
        world.roll_back()
        tick(world)
        assert outcomes(world) == ["complete"] * counter


def test_a_schedule_that_this_leader_does_not_know_is_never_due():
    """Its list of time zones may be older than that of the manager that allowed it."""
    world = scheduled()
    for labels in ({"swarm.job.schedule": "soon"}, {"swarm.job.zone": "Europe/Atlantis"}):
        world.ask(labels={"swarm.job.schedule": "* * * * *", **labels})
        tick(world)
        tick(world, MINUTE)
        assert world.tasks == {}


_minutes = st.sampled_from([-90, -1, 0, 1, 7, 60, 1440])
_node = st.integers(0, 1)
_actions = st.lists(
    st.one_of(
        st.tuples(st.just("wait"), _minutes),
        st.tuples(st.sampled_from(["COMPLETE", "FAILED"]), _node),
        st.tuples(st.sampled_from(["drain", "active", "pause", "DOWN", "READY"]), _node),
        st.tuples(st.sampled_from(["force", "line", "back", "total"]), st.integers(0, 2)),
    ),
    max_size=20,
)


def _act(world, kind, value):
    spec = world.service.spec
    match kind:
        case "COMPLETE" | "FAILED":
            for task in [one for one in world.running() if world.reachable(one)][value:]:
                world.report(task, TaskState[kind])
        case "DOWN" | "READY":
            world.set_node(value, state=NodeState[kind])
        case "drain" | "active" | "pause":
            world.drain(value, availability=kind)
        case "force":
            world.ask(task=msgspec.structs.replace(spec.task, force_update=value))
        case "line":
            line = ["*/5 * * * *", "@hourly", "30 2 * * *"][value]
            world.ask(labels={**spec.labels, "swarm.job.schedule": line})
        case "total" if not world.is_global:
            world.ask(mode=ReplicatedJobMode(total_completions=value, max_concurrent=2))
        case "back" if world.service.previous_spec is not None:
            world.roll_back()
    tick(world, MINUTE * value if kind == "wait" else 1)


@pytest.mark.parametrize("total", [0, 2])
@settings(max_examples=60, deadline=None)
@given(actions=_actions, overlap=st.sampled_from(["forbid", "replace"]))
def test_whatever_happened_the_next_runs_complete(total, actions, overlap):
    """With good nodes again, no former run stands in their way."""
    world = scheduled(total=total, overlap=overlap, restart=RestartPolicy(delay_ns=0))
    for kind, value in actions:
        _act(world, kind, value)
    for node in range(2):
        world.set_node(node, state=NodeState.READY)
        world.drain(node, availability="active")
    if total:
        world.ask(mode=ReplicatedJobMode(total_completions=2, max_concurrent=1))
    for _ in range(3):
        tick(world, 86_400)
        for _ in range(4):
            end(world)
    assert outcomes(world)[-2:] == ["complete"] * 2
    assert world.running() == []
