"""What a watched service shows, step by step."""

from __future__ import annotations

from typing import Any

from cli.output.convergence import Convergence, Line, ServiceSnapshot, latest_by
from cli.output.progress import ProgressDisplay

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


def test_replicas_are_shown_as_they_start() -> None:
    """Each has a line, below the total."""
    watch = Convergence()
    asked = service({"Replicated": {"Replicas": 2}})
    step = watch.describe(ServiceSnapshot(asked, [], NODES))
    assert texts(step.lines) == ["overall progress: 0 out of 2 tasks", "1/2:", "2/2:"]
    one = [task(1, "running"), task(2, "preparing")]
    step = watch.describe(ServiceSnapshot(asked, one, NODES))
    assert step.lines[0].text == "1 out of 2 tasks"
    assert step.lines[2].text.startswith("preparing [")
    both = [task(1, "running"), task(2, "running")]
    step = watch.describe(ServiceSnapshot(asked, both, NODES))
    assert step.is_done


def test_the_wait_for_the_first_batch_is_explained_once() -> None:
    """What an update says of itself is shown when it changes."""
    watch = Convergence()
    shown = []
    for message in ("update in progress", "observed", "observed", "update in progress"):
        update = {"State": "updating", "Message": message}
        asked = service({"Replicated": {"Replicas": 2}}, update)
        shown.append(texts(watch.describe(ServiceSnapshot(asked, [], NODES)).lines)[0])
    progress = "overall progress: 0 out of 2 tasks"
    assert shown == [progress, "update: observed", progress, "update: update in progress"]


def test_errors_of_tasks_are_shown() -> None:
    """A task that cannot be placed says why on its line, which is cut only on a terminal."""
    watch = Convergence()
    pending = task(1, "pending", error="no suitable node\n(x)" + "y" * 80)
    asked = service({"Replicated": {"Replicas": 1}})
    line = watch.describe(ServiceSnapshot(asked, [pending], NODES)).lines[1]
    text = "no suitable node (x)" + "y" * 80
    assert ProgressDisplay(is_terminal=False).show(line) == f"1/1: {text}\n"
    assert f"1/1: {text[:74]}…\n" in ProgressDisplay(is_terminal=True).show(line)


def test_the_last_error_stays_until_a_task_runs() -> None:
    """Else it would only be seen between two attempts."""
    watch = Convergence()
    asked = service({"Replicated": {"Replicas": 1}})
    former = [
        task(1, "rejected", "shutdown", error="no image", CreatedAt="2026-01-02"),
        task(1, "failed", "shutdown", error="exit 1", CreatedAt="2026-01-01"),
    ]
    step = watch.describe(ServiceSnapshot(asked, [*former, task(1, "preparing")], NODES))
    assert texts(step.lines)[1] == "1/1: no image"
    step = watch.describe(ServiceSnapshot(asked, [*former, task(1, "running")], NODES))
    assert step.lines[1].text.startswith("running")

    many = service({"Replicated": {"Replicas": 30}})
    step = Convergence().describe(ServiceSnapshot(many, former, NODES))
    assert texts(step.lines) == ["overall progress: 0 out of 30 tasks", "last error: no image"]


def test_many_replicas_show_one_line() -> None:
    """Above twenty tasks there are no lines of their own."""
    watch = Convergence()
    asked = service({"Replicated": {"Replicas": 21}})
    assert len(watch.describe(ServiceSnapshot(asked, [], NODES)).lines) == 1


def test_a_global_service_waits_for_its_tasks() -> None:
    """How many nodes are eligible is known from the tasks alone."""
    watch = Convergence()
    asked = service({"Global": {}})
    step = watch.describe(ServiceSnapshot(asked, [], NODES))
    assert texts(step.lines) == ["overall progress: waiting for new tasks"]
    tasks = [task(0, "running", NodeID="n1"), task(0, "starting", NodeID="n2", ID="b")]
    step = watch.describe(ServiceSnapshot(asked, tasks, NODES))
    assert step.lines[0].text == "1 out of 2 tasks"


def test_a_job_ends_when_all_is_done() -> None:
    """A job's watch needs no monitoring."""
    watch = Convergence()
    asked = service({"ReplicatedJob": {"TotalCompletions": 2}}, JobStatus={})
    done = [task(1, "complete", "complete"), task(2, "complete", "complete")]
    step = watch.describe(ServiceSnapshot(asked, done[:1], NODES))
    assert step.lines[0].text == "1 out of 2 tasks"
    step = watch.describe(ServiceSnapshot(asked, done, NODES))
    assert step.is_done
    assert step.lines[-1] == Line("", "job complete")


def test_a_rollback_is_told() -> None:
    """While rolling back the overall line says so."""
    watch = Convergence()
    mode = {"Replicated": {"Replicas": 1}}
    started = service(mode, {"State": "rollback_started", "Message": "update failed"})
    step = watch.describe(ServiceSnapshot(started, [], NODES))
    assert texts(step.lines)[:2] == [
        "rollback: update failed",
        "overall progress: rolling back update: 0 out of 1 tasks",
    ]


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
    step = Convergence().describe(ServiceSnapshot(service(mode, JobStatus=due), [], NODES))
    assert step.is_done
    assert texts(step.lines) == [": the job runs next at 2026-12-24T02:00:00Z"]
    due["Runs"].append({"Outcome": "running"})
    step = Convergence().describe(ServiceSnapshot(service(mode, JobStatus=due), [], NODES))
    assert not step.is_done
