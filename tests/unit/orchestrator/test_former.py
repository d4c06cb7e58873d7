"""New contents of secrets and configs for tasks from former templates, on a real store."""

from functools import partial

import msgspec
import pytest

from manager.orchestrator.updates.former import RENEWED_MAX, has_former_contents, renew_former
from manager.store import Store, Transaction
from proto.ids import SecretID, ServiceID, TaskID
from proto.objects import (
    ContainerSpec,
    SecretReference,
    Service,
    ServiceSpec,
    ServiceSpecVersion,
    Task,
    TaskSpec,
    TaskStatus,
    UpdateState,
    UpdateStatus,
    spec_version_id,
)
from proto.states import TaskState
from tests.unit.orchestrator.heldlog import HeldLog
from tests.unit.orchestrator.test_loop import StandingClock

WEB = ServiceID("web")


def spec(image, secret, *, choice="swap"):
    """Make a version of the spec."""
    reference = SecretReference(secret_id=SecretID("s"), secret_name="s", version=secret)
    container = ContainerSpec(image=image, secrets=(reference,))
    labels = {"swarm.file.update": choice}
    return ServiceSpec(name="web", labels=labels, task=TaskSpec(container=container))


def task(name, version, **changes):
    """Make a task that runs."""
    status = msgspec.structs.replace(TaskStatus(state=TaskState.RUNNING), **changes)
    return Task(
        id=TaskID(name),
        service_id=WEB,
        spec_version=version,
        desired_state=TaskState.RUNNING,
        status=status,
    )


async def make(*tasks, choice="swap", state=UpdateState.PAUSED):
    """Make a service that was updated from `old` to `new`, and got the content 2 then."""
    store = Store.open(HeldLog(), StandingClock())
    versions = {
        1: spec("old", 1, choice=choice),
        2: spec("new", 1, choice=choice),
        3: spec("new", 2, choice=choice),
    }

    for number, one in versions.items():
        row = ServiceSpecVersion(
            id=spec_version_id(WEB, number), service_id=WEB, spec_version=number, spec=one
        )
        await store.update(partial(Transaction.create, row=row))

    def write(tx):
        service = Service(
            id=WEB,
            spec=versions[3],
            spec_version=3,
            previous_spec=versions[1],
            previous_spec_version=1,
            update_status=UpdateStatus(state),
        )
        tx.create(service)
        for one in tasks:
            tx.create(one)

    await store.update(write)
    return store


async def renew(store):
    """Renew until nothing is left; return how many transactions it took."""
    count = 0
    while has_former_contents(store.view(), WEB):
        await store.update(lambda tx: renew_former(tx, WEB))
        count += 1
        assert count < 10
    return count


def container_of(store, name):
    """Return the image and the content that a task has to have."""
    view = store.view()
    version = view.tasks.get(TaskID(name)).spec_version
    container = view.spec_versions.get(spec_version_id(WEB, version)).spec.task.container
    return container.image, container.secrets[0].version


async def test_tasks_of_the_former_image_get_the_new_content():
    """They keep their image; so does the spec to which the update may be rolled back."""
    ready = task("ready", 1, state=TaskState.READY)
    store = await make(task("a", 1), task("b", 2), ready, task("unable", 1, is_outdated=True))
    await renew(store)
    assert container_of(store, "a") == ("old", 2)
    # `swap` gives it the present version, which has the same template.
    assert container_of(store, "b") == ("new", 1)
    assert container_of(store, "ready") == ("old", 1)
    assert container_of(store, "unable") == ("old", 1)
    service = store.view().services.get(WEB)
    assert service.previous_spec == spec("old", 2)
    assert service.spec_version == 3


async def test_many_tasks_share_one_version_of_the_spec():
    """However many transactions they take."""
    store = await make(*(task(f"t{number}", 1) for number in range(RENEWED_MAX + 1)))
    assert await renew(store) == 3
    assert len({one.spec_version for one in store.view().tasks}) == 1


@pytest.mark.parametrize("state", [UpdateState.PAUSED, UpdateState.UPDATING])
async def test_contents_that_are_not_swapped_stay(state):
    """Then tasks are replaced, and say so while they wait."""
    store = await make(task("a", 1), choice="roll", state=state)
    assert await renew(store) == 0
    assert container_of(store, "a") == ("old", 1)
