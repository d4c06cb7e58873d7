"""What `swarm top` asks for, and what it shows of the answers."""

from __future__ import annotations

from typing import Any

import pytest

from cli.errors import CommandError
from cli.parsing.flags import Flags
from cli.program import Console
from cli.top.board import (
    IDLE_SHARE,
    PERIOD_SECONDS,
    ROWS_MAX,
    SERVICES_AT_ONCE,
    Answers,
    Board,
    Selection,
)
from cli.top.command import TOP


def service(number: int, name: str = "", running: int = 1) -> dict[str, Any]:
    """Return a service as the Engine API describes it."""
    return {
        "ID": f"s{number}",
        "Spec": {
            "Name": name or f"web{number}",
            "Mode": {"Replicated": {"Replicas": 1}},
            "TaskTemplate": {"ContainerSpec": {"Image": "bb:1"}},
        },
        "ServiceStatus": {"RunningTasks": running, "DesiredTasks": 1},
    }


NODE = {
    "ID": "n1",
    "Spec": {"Availability": "active"},
    "Status": {"State": "ready"},
    "Description": {"Hostname": "m1"},
}


def board_with(*services: dict[str, Any]) -> Board:
    """Return a board that has asked for everything once."""
    board = Board()
    board.answer(board.questions(), Answers(services, [NODE], (), seconds=0.1), now=0.0)
    return board


def test_the_whole_list_is_asked_for_once() -> None:
    """Afterwards only what is on the screen, and what events name."""
    board = Board()
    assert board.questions().services is None
    board = board_with(*map(service, range(10_000)))
    board.look(["s1", "s2"], Selection("service", "s1"), now=1.0)
    board.hear({"Type": "service", "Actor": {"ID": "s77"}})
    asked = board.questions()
    assert asked.services == ("s1", "s2", "s77")
    assert not asked.nodes
    assert board.questions().services == ("s1", "s2")


def test_many_changes_are_one_question() -> None:
    """A list costs less than a hundred names; a lost connection may have hidden any change."""
    board = board_with(service(1))
    for number in range(SERVICES_AT_ONCE + 1):
        board.hear({"Type": "service", "Actor": {"ID": f"s{number}"}})
    assert board.questions().services is None
    board.restart(5.0)
    assert board.questions() == (None, True, Selection())


def test_slow_answers_are_asked_for_rarely() -> None:
    """The daemon works for this program a tenth of the time at most."""
    board = Board()
    board.answer(board.questions(), Answers([], [], (), seconds=0.001), now=10.0)
    assert board.due == 10.0 + PERIOD_SECONDS
    board.answer(board.questions(), Answers([], [], (), seconds=3.0), now=20.0)
    assert board.due == 20.0 + PERIOD_SECONDS, "a single stall does not freeze the screen"
    board.answer(board.questions(), Answers([], [], (), seconds=3.0), now=30.0)
    assert board.due == 30.0 + 3.0 * IDLE_SHARE


def test_what_is_removed_disappears() -> None:
    """A service that was asked for by name and is not in the answer does not exist any more."""
    board = board_with(service(1), service(2))
    board.hear({"Type": "service", "Actor": {"ID": "s1"}})
    board.answer(board.questions(), Answers([], None, (), seconds=0.1), now=1.0)
    assert [key for key, _ in board.service_table()] == ["s2"]


def test_another_selection_drops_old_answers() -> None:
    """The tasks of the former service are not shown for the new one."""
    board = board_with(service(1), service(2))
    board.look((), Selection("service", "s1"), now=1.0)
    asked = board.questions()
    board.look((), Selection("service", "s2"), now=2.0)
    assert board.due == 2.0
    task = {"ID": "t1", "ServiceID": "s1", "Slot": 1, "Spec": {}, "Status": {"State": "running"}}
    board.answer(asked, Answers(None, None, [task], seconds=0.1), now=3.0)
    assert board.task_table(0.0) == []
    assert board.due == 2.0


def test_tables_are_short_and_harmless() -> None:
    """A name cannot steer the terminal, and the rows end somewhere."""
    board = board_with(service(0, "a\x1b[2Jb\nc"), *map(service, range(1, ROWS_MAX + 5)))
    rows = board.service_table()
    assert rows[0][1][0].text == "a\\x1b[2Jb c"
    assert len(rows) == ROWS_MAX
    assert [key for key, _ in board.service_table("b504")] == ["s504"]


def test_the_summary_counts_what_is_wrong() -> None:
    """One line says whether to look further."""
    assert board_with(service(1), service(2, running=0)).summary() == (
        "1 of 1 nodes ready, 2 services, 1 with missing tasks"
    )


def test_without_the_library_the_remedy_is_told(monkeypatch: pytest.MonkeyPatch) -> None:
    """The interface is an optional extra."""
    monkeypatch.setattr("sys.stdin.isatty", lambda: True)
    monkeypatch.setattr("sys.stdout.isatty", lambda: True)
    monkeypatch.setitem(__import__("sys").modules, "textual", None)
    with pytest.raises(CommandError, match=r"pip install 'swarm-orchestrator\[top\]'"):
        TOP.run(Console("unix:///x"), Flags(), [])


def test_names_are_sorted_as_people_count() -> None:
    """Also after a service came in between."""
    board = board_with(service(10), service(9), service(2))
    board.hear({"Type": "service", "Actor": {"ID": "s3"}})
    board.answer(board.questions(), Answers([service(3)], None, (), seconds=0.1), now=1.0)
    assert [key for key, _ in board.service_table()] == ["s2", "s3", "s9", "s10"]
    assert board.name_of(Selection("service", "s10")) == "web10"


def test_a_job_that_has_completed_lacks_no_task() -> None:
    """Its counts say 0 of 1, as those of a service whose task is missing."""
    job = service(1, running=0) | {"JobStatus": {}}
    assert board_with(job, service(2, running=0)).summary().endswith("1 with missing tasks")


def test_an_answer_from_before_a_restart_of_the_events_is_not_final():
    """A service that was created between that answer and the restart has no event."""
    board = Board()
    asked = board.questions()
    board.restart(1.0)
    board.answer(asked, Answers([], [], []), 2.0)
    assert board.questions() == asked
    board.answer(asked, Answers([], [], []), 3.0)
    assert board.questions() != asked


def test_routes_are_asked_for_only_if_a_shown_service_has_any() -> None:
    """Their traffic is shown as text."""
    routed = service(2)
    routed["Spec"]["Labels"] = {"swarm.route": "a.test:80"}
    board = board_with(service(1), routed)
    board.look(["s1"], Selection(), now=1.0)
    assert board.routed() == ()
    board.look(["s1", "s2"], Selection(), now=1.0)
    asked = board.questions()
    assert board.routed() == ("s2",)
    traffic = {"RequestsPerSecond": 12.5, "ErrorRatio": 0.02, "LatencySeconds": 0.031}
    route = {"Host": "a.test", "Path": "", "ServiceID": "s2", "ServiceName": "web2"}
    board.answer(asked, Answers(None, None, (), routes=[route | {"Traffic": traffic}]), now=2.0)
    [(_, cells)] = board.route_table()
    assert [cell.text for cell in cells] == ["a.test", "web2", "12.5", "2.0%", "31 ms"]
