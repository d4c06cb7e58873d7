"""Which task a user means by a service, a slot or a node."""

from __future__ import annotations

from typing import Any

import pytest

from cli.errors import CommandError
from cli.plans.selection import container_id, running_task, split_place


def task(slot: int, created: str, state: str = "running", **more: object) -> dict[str, Any]:
    """Describe a task whose container has the ID `<slot>-<created>`."""
    status = {"State": state, "ContainerStatus": {"ContainerID": f"{slot}-{created}"}, **more}
    return {"Slot": slot, "NodeID": f"n{slot}", "CreatedAt": created, "Status": status}


@pytest.mark.parametrize(
    ("reference", "parts"),
    [("web", ("web", "")), ("web.2", ("web", "2")), ("my.app.2", ("my.app", "2"))],
)
def test_the_slot_is_behind_the_last_dot(reference: str, parts: tuple[str, str]) -> None:
    """Names of services may have dots."""
    assert split_place(reference) == parts


def test_the_newest_running_task_of_the_lowest_slot_is_meant() -> None:
    """A task that replaces another one may not run yet."""
    tasks = [task(2, "1"), task(1, "1"), task(1, "2"), task(1, "3", "starting")]
    assert container_id(running_task("web", tasks)) == "1-2"
    assert container_id(running_task("web.2", tasks, "2")) == "2-1"


def test_a_container_that_is_not_healthy_can_be_looked_into() -> None:
    """Unless another task runs; one that has no process yet cannot."""
    checked = task(1, "1", "starting", ContainerStatus={"ContainerID": "c", "PID": 7})
    assert container_id(running_task("web", [checked, task(1, "2", "starting")])) == "c"
    assert container_id(running_task("web", [checked, task(2, "1")])) == "2-1"


@pytest.mark.parametrize("place", ["n7", "worker"])
def test_a_global_service_has_a_task_for_each_node(place: str) -> None:
    """Named by the node's ID or its name."""
    tasks = [{**task(0, "1"), "NodeID": "n6"}, {**task(0, "2"), "NodeID": "n7"}]
    found = running_task("web." + place, tasks, place, {"n7": "worker"})
    assert found["NodeID"] == "n7"


def test_without_a_running_task_the_reason_is_told() -> None:
    """That of the newest one."""
    tasks = [task(1, "1", "failed", Err="old"), task(1, "2", "pending", Err="no suitable node")]
    with pytest.raises(CommandError, match=r"web has .*: the newest one is pending \(no suitable"):
        running_task("web", tasks)
    with pytest.raises(CommandError, match=r"web\.3 has no task"):
        running_task("web.3", tasks, "3")


def test_task_that_is_to_run_goes_before_a_removed_one():
    """The removed one has the lower slot, and its node may be down."""
    status = {"State": "running", "ContainerStatus": {"ContainerID": "c"}}
    tasks = [
        {"Slot": slot, "DesiredState": desired, "CreatedAt": "", "Status": status}
        for slot, desired in ((1, "remove"), (2, "running"))
    ]
    assert running_task("web", tasks) == tasks[1]
