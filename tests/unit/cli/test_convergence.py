"""What a watched service shows, step by step."""

from __future__ import annotations

from typing import Any

import pytest

from cli.output.convergence import Convergence, Line, ServiceSnapshot, UpdateStoppedError, latest_by
from cli.output.progress import ProgressDisplay
from proto.errors import SwarmError
from proto.services.updates import UPDATE_PAUSED_AS_ASKED

NODES = frozenset({"n1", "n2"})


def service(mode: dict[str, Any], update: dict[str, Any] | None = None, **more: Any) -> Any:
    """Make a service."""
    return {"ID": "s", "Spec": {"Mode": mode}, "UpdateStatus": update, **more}


def task(slot: int, state: str, desired: str = "running", **more: Any) -> Any:
    """Make a task."""
    status = {"State": state, "Err": more.pop("error", "")}
    base = {"ID": f"t{slot}{state}", "Slot": slot, "NodeID": "n1", "DesiredState": desired}
    return {**base, "Status": status, **more}


def texts(lines: list[Line]) -> list[str]:
    """Write lines as they are shown."""
    return [f"{line.name}: {line.text}".strip() for line in lines]


def test_replicas_start_and_are_watched_for_the_monitoring_period() -> None:
    """A replicated service converges when its tasks have run for five seconds."""
    watch = Convergence("web")
    asked = service({"Replicated": {"Replicas": 2}})
    step = watch.observe(ServiceSnapshot(asked, [], NODES), 0)
    assert texts(step.lines) == ["overall progress: 0 out of 2 tasks", "1/2:", "2/2:"]
    one = [task(1, "running"), task(2, "preparing")]
    step = watch.observe(ServiceSnapshot(asked, one, NODES), 1)
    assert step.lines[0].text == "1 out of 2 tasks"
    assert step.lines[2].text.startswith("preparing [")
    both = [task(1, "running"), task(2, "running")]
    step = watch.observe(ServiceSnapshot(asked, both, NODES), 2)
    assert step.lines[-1].text == "Waiting 6 seconds to verify that tasks are stable..."
    assert not watch.observe(ServiceSnapshot(asked, both, NODES), 6.9).is_done
    step = watch.observe(ServiceSnapshot(asked, both, NODES), 7)
    assert step.is_done
    assert texts(step.lines) == ["verify: Service web converged"]


def test_the_wait_for_the_first_batch_is_explained_once() -> None:
    """What an update says of itself is shown when it changes."""
    watch = Convergence("web")
    shown = []
    for message in ("update in progress", "observed", "observed", "update in progress"):
        update = {"State": "updating", "Message": message}
        asked = service({"Replicated": {"Replicas": 2}}, update)
        shown.append(texts(watch.observe(ServiceSnapshot(asked, [], NODES), 0).lines)[0])
    progress = "overall progress: 0 out of 2 tasks"
    assert shown == [progress, "update: observed", progress, "update: update in progress"]


@pytest.mark.parametrize(
    ("active", "ended"), [("updating", "completed"), ("rollback_started", "rollback_completed")]
)
def test_only_the_leader_ends_an_update(active, ended):
    """A new leader shows a task as running until its node reports the crash."""
    watch, tasks = Convergence("web"), [task(1, "running")]
    for now, state in ((0, active), (9, active), (10, ended)):
        asked = service({"Replicated": {"Replicas": 1}}, {"State": state})
        assert watch.observe(ServiceSnapshot(asked, tasks, NODES), now).is_done == (state == ended)


def test_a_stale_state_proves_nothing():
    """A manager that is cut from the leader goes on showing a crashed task as running."""
    watch = Convergence("web")
    view = ServiceSnapshot(service({"Replicated": {"Replicas": 1}}), [task(1, "running")], NODES)
    stale = view._replace(is_stale=True)
    looks = ((view, 0), (stale, 1), (stale, 60), (view, 61), (view, 65))
    assert [watch.observe(*look).is_done for look in looks] == [False] * 4 + [True]

    watch = Convergence("web")
    watch.observe(stale, 0)
    with pytest.raises(SwarmError, match="cannot tell whether service web runs"):
        watch.observe(stale, 60)


def test_a_failure_while_verifying_starts_the_wait_again() -> None:
    """The monitoring period counts from the last time that all tasks ran."""
    watch = Convergence("web")
    asked = service({"Replicated": {"Replicas": 1}})
    watch.observe(ServiceSnapshot(asked, [task(1, "running")], NODES), 0)
    failed = [task(1, "failed", "shutdown"), task(1, "preparing")]
    step = watch.observe(ServiceSnapshot(asked, failed, NODES), 4)
    assert "verify: Detected task failure" in texts(step.lines)
    assert not watch.is_converged
    watch.observe(ServiceSnapshot(asked, [task(1, "running")], NODES), 5)
    assert not watch.observe(ServiceSnapshot(asked, [task(1, "running")], NODES), 9.9).is_done
    assert watch.observe(ServiceSnapshot(asked, [task(1, "running")], NODES), 10).is_done


def test_errors_of_tasks_are_shown() -> None:
    """A task that cannot be placed says why on its line, which is cut only on a terminal."""
    watch = Convergence("web")
    pending = task(1, "pending", error="no suitable node\n(x)" + "y" * 80)
    asked = service({"Replicated": {"Replicas": 1}})
    line = watch.observe(ServiceSnapshot(asked, [pending], NODES), 0).lines[1]
    text = "no suitable node (x)" + "y" * 80
    assert ProgressDisplay(is_terminal=False).show(line) == f"1/1: {text}\n"
    assert f"1/1: {text[:74]}…\n" in ProgressDisplay(is_terminal=True).show(line)


def test_the_last_error_stays_until_a_task_runs() -> None:
    """Else it would only be seen between two attempts."""
    watch = Convergence("web")
    asked = service({"Replicated": {"Replicas": 1}})
    former = [
        task(1, "rejected", "shutdown", error="no image", CreatedAt="2026-01-02"),
        task(1, "failed", "shutdown", error="exit 1", CreatedAt="2026-01-01"),
    ]
    step = watch.observe(ServiceSnapshot(asked, [*former, task(1, "preparing")], NODES), 0)
    assert texts(step.lines)[1] == "1/1: no image"
    step = watch.observe(ServiceSnapshot(asked, [*former, task(1, "running")], NODES), 1)
    assert step.lines[1].text.startswith("running")

    many = service({"Replicated": {"Replicas": 30}})
    step = Convergence("web").observe(ServiceSnapshot(many, former, NODES), 0)
    assert texts(step.lines) == ["overall progress: 0 out of 30 tasks", "last error: no image"]


def test_many_replicas_show_one_line() -> None:
    """Above twenty tasks there are no lines of their own."""
    watch = Convergence("web")
    asked = service({"Replicated": {"Replicas": 21}})
    assert len(watch.observe(ServiceSnapshot(asked, [], NODES), 0).lines) == 1


def test_a_global_service_waits_for_its_tasks() -> None:
    """How many nodes are eligible is known from the tasks alone."""
    watch = Convergence("g")
    asked = service({"Global": {}})
    step = watch.observe(ServiceSnapshot(asked, [], NODES), 0)
    assert texts(step.lines) == ["overall progress: waiting for new tasks"]
    tasks = [task(0, "running", NodeID="n1"), task(0, "starting", NodeID="n2", ID="b")]
    step = watch.observe(ServiceSnapshot(asked, tasks, NODES), 1)
    assert step.lines[0].text == "1 out of 2 tasks"


def test_a_job_ends_when_all_is_done() -> None:
    """A job's watch needs no monitoring."""
    watch = Convergence("job")
    asked = service({"ReplicatedJob": {"TotalCompletions": 2}}, JobStatus={})
    done = [task(1, "complete", "complete"), task(2, "complete", "complete")]
    step = watch.observe(ServiceSnapshot(asked, done[:1], NODES), 0)
    assert step.lines[0].text == "1 out of 2 tasks"
    step = watch.observe(ServiceSnapshot(asked, done, NODES), 1)
    assert step.is_done
    assert step.lines[-1] == Line("", "job complete")


@pytest.mark.parametrize(
    ("state", "message"),
    [
        ("paused", "service update paused: why"),
        ("rollback_paused", "service rollback paused: why"),
    ],
)
def test_a_paused_update_ends_the_watch(state: str, message: str) -> None:
    """Somebody must decide, so the command fails."""
    watch = Convergence("web")
    asked = service({"Replicated": {"Replicas": 1}}, {"State": state, "Message": "why"})
    with pytest.raises(UpdateStoppedError, match=message):
        watch.observe(ServiceSnapshot(asked, [], NODES), 0)


def test_a_pause_that_was_asked_for_is_no_error() -> None:
    """The step of an update that ends with a pause has been reached."""
    message = f"{UPDATE_PAUSED_AS_ASKED}, 1 of 3 tasks are updated"
    status = {"State": "paused", "Message": message, "Cause": "step-pause"}
    asked = service({"Replicated": {"Replicas": 3}}, status)
    step = Convergence("web").observe(ServiceSnapshot(asked, [], NODES), 0)
    assert step.is_done
    assert texts(step.lines) == [f"update: {message}"]


def test_a_rollback_is_told() -> None:
    """While rolling back the overall line says so, and the end says why."""
    watch = Convergence("web")
    mode = {"Replicated": {"Replicas": 1}}
    started = service(mode, {"State": "rollback_started", "Message": "update failed"})
    step = watch.observe(ServiceSnapshot(started, [], NODES), 0)
    assert texts(step.lines)[:2] == [
        "rollback: update failed",
        "overall progress: rolling back update: 0 out of 1 tasks",
    ]
    ended = service(mode, {"State": "rollback_completed", "Message": "rollback completed"})
    running = [task(1, "running")]
    watch.observe(ServiceSnapshot(ended, running, NODES), 1)
    step = watch.observe(ServiceSnapshot(ended, running, NODES), 6)
    assert texts(step.lines) == ["verify: Service web converged", "rollback: rollback completed"]


def test_tasks_on_dead_nodes_do_not_count() -> None:
    """A task that runs on a node that is down is waited for elsewhere."""
    tasks = [task(1, "running", NodeID="dead"), task(1, "preparing")]
    chosen = latest_by(tasks, "Slot", NODES, 9)
    assert chosen[1]["Status"]["State"] == "preparing"


def test_lines_replace_each_other_on_a_terminal() -> None:
    """The cursor goes up to a line's place and back."""
    display = ProgressDisplay(is_terminal=True)
    assert display.show(Line("a", "1")) == "\x1b[2K\ra: 1\n"
    assert display.show(Line("b", "1")) == "\x1b[2K\rb: 1\n"
    assert display.show(Line("a", "2")) == "\x1b[2A\x1b[2K\ra: 2\x1b[2B\r"


def test_a_log_file_gets_each_line_once() -> None:
    """Elsewhere than on a terminal nothing is repeated and no bar is drawn."""
    display = ProgressDisplay(is_terminal=False)
    shown = [Line("a", "1"), Line("a", "1"), Line("a", "2"), Line("b", "[=>]", is_bar=True)]
    shown += [Line("c", " "), Line("", "end")]
    assert "".join(map(display.show, shown)) == "a: 1\na: 2\nend\n"


def test_a_job_with_a_schedule_is_waited_for_only_while_it_runs() -> None:
    """Otherwise a command would wait until the night."""
    due = {"NextExecution": "2026-12-24T02:00:00Z", "Runs": [{"Outcome": "complete"}]}
    mode = {"ReplicatedJob": {"TotalCompletions": 1}}
    step = Convergence("job").observe(ServiceSnapshot(service(mode, JobStatus=due), [], NODES), 0)
    assert step.is_done
    assert texts(step.lines) == [": the job runs next at 2026-12-24T02:00:00Z"]
    due["Runs"].append({"Outcome": "running"})
    step = Convergence("job").observe(ServiceSnapshot(service(mode, JobStatus=due), [], NODES), 0)
    assert not step.is_done


@pytest.mark.parametrize(
    ("policy", "attempts"), [({"Condition": "none"}, 1), ({"MaxAttempts": 1}, 2)]
)
def test_a_job_that_has_failed_for_good_ends_the_watch(policy: Any, attempts: int) -> None:
    """A script that runs a migration gets its error, and does not wait for ever."""
    asked = service({"ReplicatedJob": {"TotalCompletions": 1}}, JobStatus={})
    asked["Spec"]["TaskTemplate"] = {"RestartPolicy": policy}
    failed = [task(1, "failed", "shutdown", error="exit 3", ID=str(n)) for n in range(attempts)]
    watch = Convergence("job")
    assert not watch.observe(ServiceSnapshot(asked, failed[1:], NODES), 0).is_done
    with pytest.raises(UpdateStoppedError, match="allows no more attempts: exit 3"):
        watch.observe(ServiceSnapshot(asked, failed, NODES), 1)


def test_a_job_has_failed_for_good_although_one_of_its_tasks_has_completed() -> None:
    """That task keeps the desired state Complete."""
    asked = service({"ReplicatedJob": {"TotalCompletions": 2}}, JobStatus={})
    asked["Spec"]["TaskTemplate"] = {"RestartPolicy": {"Condition": "none"}}
    tasks = [task(1, "complete", "complete"), task(2, "failed", "shutdown", error="exit 3")]
    with pytest.raises(UpdateStoppedError, match="exit 3"):
        Convergence("job").observe(ServiceSnapshot(asked, tasks, NODES), 0)
