"""A task is replaced although another service has got the address that it had."""

from msgspec.structs import replace

from manager.orchestrator.plan import ServicePlan
from manager.orchestrator.storing import write
from manager.store import Transaction
from proto.objects import NetworkAddresses
from proto.states import TaskState
from tests.unit.alerts.conftest import Story

PLACES = (NetworkAddresses(network_id="net", addresses=("10.0.1.5/24",)),)


def store_shutdown(state):
    """Try to store a plan that gives up a task in a state; tell whether that has worked."""
    story = Story()
    for name in ("first", "second"):
        story.deploy(name)
        story.put(replace(story.newest(name), networks=PLACES))
    story.report("first", state=state)
    old = story.newest("first")
    plan = ServicePlan(updated=((old, replace(old, desired_state=TaskState.SHUTDOWN)),))
    return write(Transaction(story.view, story.now), plan)


def test_plan_for_an_ended_task_is_stored():
    """After a power cut all tasks of a node end, and the first successors take addresses."""
    assert store_shutdown(TaskState.FAILED)


def test_two_tasks_that_may_run_never_share_an_address():
    """Such a plan is dropped."""
    assert not store_shutdown(TaskState.RUNNING)
