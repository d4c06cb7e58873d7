"""How a running task gets new contents of its secrets."""

import msgspec
import pytest

from proto.ids import SecretID, TaskID, container_id_of
from proto.objects import ContainerSpec, SecretReference, TaskStatus
from proto.services.choices import FILE_SIGNAL
from proto.sessions.assignments import FileContent
from proto.states import TaskState
from tests.support.simruntime import SimScript
from worker.runtime.api import ContainerState, ExitStatus
from worker.task.events import (
    Assigned,
    Exited,
    FilesSwapped,
    Found,
    Prepared,
    PrepareDone,
    Report,
    Started,
    SwapFiles,
)
from worker.task.machine import TaskMachine
from worker.task.swap import SWAPPING

T = TaskID("t1")


@pytest.fixture
def with_content(assigned):
    """Make assignments with a content of a secret."""

    def make(number, **options):
        secret = SecretReference(secret_id=SecretID("s"), secret_name="s", version=number)
        return assigned(container=ContainerSpec(image="web", secrets=(secret,)), **options)

    return make


@pytest.fixture
def running(with_content):
    """Return the machine of a task that runs with the first content."""
    machine = TaskMachine(with_content(1))
    for event in (Found(T), PrepareDone(T, Prepared(address="172.18.0.2")), Started(T, 4)):
        machine.handle(event, 0)
    assert machine.status.files == ("s.1",)
    return machine


def test_a_status_without_contents_comes_before_the_swap(running, with_content):
    """So the next daemon knows that it does not know them."""
    report, swap = running.handle(Assigned(T, with_content(2)), 1)
    assert (report.status.files, report.status.message) == ((), SWAPPING)
    assert swap == SwapFiles(T, with_content(2))
    assert running.handle(Assigned(T, with_content(2)), 2) == []
    (report,) = running.handle(FilesSwapped(T, ("s.2",)), 3)
    assert (report.status.files, report.status.message) == (("s.2",), "started")
    assert report.status.state is TaskState.RUNNING


def test_the_newest_content_counts(running, with_content):
    """The end of an earlier swap says nothing."""
    running.handle(Assigned(T, with_content(2)), 1)
    (_, swap) = running.handle(Assigned(T, with_content(3)), 2)
    assert swap.assignment == with_content(3)
    assert running.handle(FilesSwapped(T, ("s.2",)), 3) == []
    (report,) = running.handle(FilesSwapped(T, ("s.3",)), 4)
    assert report.status.files == ("s.3",)


def test_a_task_that_cannot_have_the_content_says_why(running, with_content):
    """The managers then replace it, and it runs until then."""
    running.handle(Assigned(T, with_content(2)), 1)
    (report,) = running.handle(FilesSwapped(T, ("s.2",), "an old kernel"), 2)
    assert (report.status.is_outdated, report.status.err) == (True, "an old kernel")
    assert report.status.state is TaskState.RUNNING
    assert running.handle(Assigned(T, with_content(3)), 3) == []


def test_a_content_that_no_container_can_have_changes_nothing(running, with_content):
    """Another task would fail, so this one goes on with what it has, until the next content."""
    running.handle(Assigned(T, with_content(3)), 1)
    wrong = FilesSwapped(T, ("s.3",), "wrong template", is_invalid=True)
    (report,) = running.handle(wrong, 2)
    assert (report.status.files, report.status.err) == (("s.1",), "wrong template")
    assert not report.status.is_outdated
    assert running.handle(Assigned(T, with_content(3)), 3) == []
    (report, _) = running.handle(Assigned(T, with_content(4)), 4)
    assert report.status.err == ""


def test_a_process_that_ends_meanwhile_ends_the_task(running, with_content):
    """What comes of the swap does not matter any more."""
    running.handle(Assigned(T, with_content(2)), 1)
    running.handle(Exited(T, ExitStatus(exit_code=0, finished_at=2)), 2)
    assert running.handle(FilesSwapped(T, ("s.2",), "its process has exited"), 3) == []
    assert running.status.state is TaskState.COMPLETE


@pytest.mark.parametrize(
    ("files", "is_swapped"),
    [((), True), (("s.1",), True), (("s.2",), False)],
    ids=["killed in a swap", "killed before it", "killed after it"],
)
def test_the_next_daemon_makes_up_for_a_swap(with_content, files, is_swapped):
    """By the status that the last one has stored."""
    status = TaskStatus(state=TaskState.RUNNING, files=files, timestamp=1.0)
    machine = TaskMachine(with_content(2), status=status)
    state = ContainerState(id=container_id_of(T), name="n", state="running", pid=4)
    out = machine.handle(Found(T, state, Prepared(address="172.18.0.2")), 0)
    assert any(isinstance(one, SwapFiles) for one in out) is is_swapped
    assert any(isinstance(one, Report) for one in out) is is_swapped


@pytest.mark.parametrize("error", ["", "the kernel is too old"])
def test_the_agent_swaps_files_and_signals_the_process(play, with_content, error):
    """A node that cannot do it says why, and the task runs on until the managers replace it."""

    async def scenario(world):
        world.scripts[T] = SimScript(swap_seconds=1, swap_error=error, term_seconds=None)
        world.manager.contents = tuple(FileContent(f"s.{n}", b"%d" % n) for n in (1, 2))
        world.manager.tasks[T] = with_content(1)
        agent = await world.start()
        await world.until(T, TaskState.RUNNING)
        one = with_content(2, spec_version=2)
        spec = msgspec.structs.replace(one.spec, labels={FILE_SIGNAL.label: "HUP"})
        world.manager.assign(msgspec.structs.replace(one, spec=spec))
        await world.eventually(lambda: world.manager.reported[T].message == SWAPPING)
        await world.eventually(lambda: world.manager.reported[T].message != SWAPPING)
        status = world.manager.reported[T]
        container_id = container_id_of(T)
        (file,) = world.runtime.files[container_id]
        if error:
            assert (status.is_outdated, file.data) == (True, b"1")
            assert status.err.endswith(f"the task is replaced: {error}")
            assert world.runtime.signals(container_id) == ()
        else:
            assert (status.files, status.err, file.data) == (("s.2",), "", b"2")
            assert world.runtime.signals(container_id) == ("HUP",)
        await world.stop(agent)

    play(scenario)
