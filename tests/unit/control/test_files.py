"""Secrets and configs in the control API."""

from __future__ import annotations

import asyncio
from typing import Any

import msgspec
import pytest

from manager.control import Control
from manager.control.files.control import CONFIG_BYTES_MAX, SECRET_BYTES_MAX
from manager.store import Store, Transaction
from proto.errors import (
    InvalidError,
    NameConflictError,
    NotFoundError,
    NotImplementedYetError,
    PreconditionError,
)
from proto.ids import TaskID
from proto.objects import (
    Driver,
    FileSpec,
    FileTarget,
    ReplicatedJobMode,
    SecretReference,
    ServiceSpec,
    Task,
    TaskStatus,
    UpdateState,
    UpdateStatus,
)
from proto.states import TaskState

SECRET = FileSpec(name="key", data=b"hunter2")
replace = msgspec.structs.replace
VERSIONS = "swarm.versions.kept"


def service(make_spec: Any, *secrets: SecretReference) -> ServiceSpec:
    """Make a service that names secrets."""
    spec = make_spec("web")
    container = replace(spec.task.container, secrets=secrets)
    return replace(spec, task=replace(spec.task, container=container))


@pytest.mark.parametrize(
    ("changes", "error", "sentence"),
    [
        ({"name": ""}, InvalidError, "invalid name of a secret"),
        ({"name": "-a"}, InvalidError, "invalid name of a secret"),
        ({"name": "a" * 65}, InvalidError, "only 64"),
        ({"name": "a\n"}, InvalidError, "invalid name of a secret"),
        # This took hours, and nobody else had an answer of the manager meanwhile.
        ({"name": "a" * 1_000_000 + "!"}, InvalidError, "invalid name of a secret"),
        ({"data": b""}, InvalidError, "must be larger than 0 and less than 512000 bytes"),
        ({"data": bytes(SECRET_BYTES_MAX)}, InvalidError, "less than 512000 bytes"),
        ({"driver": Driver(name="vault")}, NotImplementedYetError, "driver 'vault'"),
        ({"templating": Driver(name="jinja")}, InvalidError, "only golang is supported"),
    ],
)
async def test_a_wrong_secret_is_refused(control: Control, changes, error, sentence):
    """With what it may be, never with its content."""
    with pytest.raises(error, match=sentence) as caught:
        await control.secrets.create(replace(SECRET, **changes))
    assert "hunter2" not in str(caught.value)
    assert control.secrets.all() == []


async def test_names_are_unique_for_each_kind(control: Control):
    """A config may be larger, and may have a secret's name."""
    await control.secrets.create(SECRET)
    with pytest.raises(NameConflictError, match="secret KEY already exists"):
        await control.secrets.create(replace(SECRET, name="KEY"))
    await control.configs.create(replace(SECRET, data=bytes(CONFIG_BYTES_MAX - 1)))


async def test_a_second_attempt_finds_what_the_first_one_made(control: Control):
    """A creation that is repeated with the same ID changes nothing."""
    for _ in range(2):
        assert await control.secrets.create(SECRET, file_id="one") == "one"


async def test_a_name_stays(control: Control):
    """Labels and content change; the sentence has neither the name nor the content."""
    await control.secrets.create(SECRET)
    labelled = FileSpec(name="key", labels={"a": "b"})
    await control.secrets.update("key", control.secrets.get("key").version, labelled)
    found = control.secrets.get("key")
    assert (found.spec.labels, found.content) == ({"a": "b"}, 1)
    assert control.secrets.data(found) == b"hunter2"
    with pytest.raises(InvalidError, match="only updates to Labels and Data are allowed"):
        await control.secrets.update("key", found.version, replace(SECRET, name="other"))


async def test_a_new_content_updates_the_services_that_have_it(control: Control, make_spec: Any):
    """And no others; the same content changes nothing. A roll-back of either side works."""

    async def give(data: bytes) -> None:
        await control.secrets.update(
            "key", control.secrets.get("key").version, replace(SECRET, data=data)
        )

    def used() -> tuple[int, int]:
        service = control.services.get("web")
        return service.spec_version, service.spec.task.container.secrets[0].version

    await control.secrets.create(SECRET)
    await control.services.create(service(make_spec, SecretReference(secret_name="key")))
    await control.services.create(make_spec("other"))
    other, (first, _) = control.services.get("other"), used()
    await give(b"hunter2")
    assert used() == (first, 1)
    await give(b"new")
    second, content = used()
    assert (second > first, content) == (True, 2)
    assert control.services.get("other") == other

    # What a user changes otherwise leaves the content alone.
    found = control.services.get("web")
    sent = service(make_spec, SecretReference(secret_name="key"))
    await control.services.update("web", found.version, replace(sent, labels={"a": "b"}))
    assert used() == (second, 2)

    await control.secrets.roll_back("key")
    assert control.secrets.data(control.secrets.get("key")) == b"hunter2"
    assert used()[1] == 1
    with pytest.raises(PreconditionError, match="has no previous version"):
        await control.secrets.roll_back("key")
    for number in range(10):
        await give(str(number).encode())
    assert used()[1] == 12
    await control.secrets.roll_back("key")
    await control.secrets.roll_back("key")
    assert used()[1] == 10
    # The tasks of a service that was rolled back alone stay when the secret follows.
    await give(b"9")
    found = control.services.get("web")
    await control.services.update("web", found.version, found.spec, rollback="previous")
    before = used()
    await give(b"7")
    assert used() == before
    assert control.secrets.get("key").content == before[1] == 10


async def test_a_new_content_does_not_run_a_job_again(control: Control, make_spec: Any):
    """A new password is no reason for another migration; the next run has it."""
    await control.secrets.create(SECRET)
    spec = service(make_spec, SecretReference(secret_name="key"))
    await control.services.create(replace(spec, mode=ReplicatedJobMode()))
    before = control.services.get("web")
    await control.secrets.update(
        "key", control.secrets.get("key").version, replace(SECRET, data=b"new")
    )
    after = control.services.get("web")
    assert after.spec_version == before.spec_version
    assert after.spec.task.container.secrets[0].version == 2
    await control.services.update("web", after.version, after.spec)
    assert control.services.get("web").spec_version > after.spec_version


async def test_a_rollback_of_a_service_keeps_contents_that_were_swapped(
    control: Control, make_spec: Any
):
    """Who wants the former image would else get the former password with it."""

    async def give(data: bytes) -> None:
        version = control.secrets.get("key").version
        await control.secrets.update("key", version, replace(SECRET, data=data))

    async def roll_back() -> tuple[str, int]:
        found = control.services.get("web")
        await control.services.update("web", found.version, found.spec, rollback="previous")
        container = control.services.get("web").spec.task.container
        return container.image, container.secrets[0].version

    await control.secrets.create(SECRET)
    spec = service(make_spec, SecretReference(secret_name="key"))
    spec = replace(spec, labels={"swarm.file.update": "swap"})
    await control.services.create(spec)
    image = spec.task.container.image
    await give(b"two")
    await give(b"three")
    assert await roll_back() == (image, 2)
    assert await roll_back() == (image, 3)

    found = control.services.get("web")
    container = replace(found.spec.task.container, image="web:new")
    task = replace(found.spec.task, container=container)
    await control.services.update("web", found.version, replace(found.spec, task=task))
    await give(b"four")
    await give(b"five")
    assert await roll_back() == (image, 5)
    assert await roll_back() == ("web:new", 5)


@pytest.mark.parametrize(
    ("state", "is_kept"),
    [
        (UpdateState.UPDATING, True),
        (UpdateState.ROLLBACK_STARTED, True),
        (UpdateState.PAUSED, True),
        (UpdateState.ROLLBACK_PAUSED, True),
        (UpdateState.COMPLETED, False),
        (UpdateState.ROLLBACK_COMPLETED, False),
    ],
)
@pytest.mark.parametrize("choice", ["swap", "roll"])
async def test_a_swapped_content_leaves_an_update_alone(
    control: Control,
    store: Store,
    make_spec: Any,
    state: UpdateState,
    choice: str,
    *,
    is_kept: bool,
):
    """Who waits for the update hears how it ends, and a failed version does not go on.

    Where contents are not swapped, a new one begins another update, unless the update is paused.
    """
    await control.secrets.create(SECRET)
    spec = service(make_spec, SecretReference(secret_name="key"))
    service_id = await control.services.create(replace(spec, labels={"swarm.file.update": choice}))
    status = UpdateStatus(state, message="as it was")

    def note(tx: Transaction) -> None:
        found = tx.services.get(service_id)
        assert found is not None
        tx.update(replace(found, update_status=status))

    await store.update(note)
    version = control.secrets.get("key").version
    await control.secrets.update("key", version, replace(SECRET, data=b"two"))
    after = control.services.get("web")
    assert after.spec.task.container.secrets[0].version == 2
    is_kept = is_kept and (choice == "swap" or state.is_paused)
    assert after.update_status == (status if is_kept else None)


@pytest.mark.parametrize("state", [UpdateState.UPDATING, UpdateState.PAUSED])
async def test_a_new_content_in_an_update_leaves_the_way_back(
    control: Control, store: Store, make_spec: Any, state: UpdateState
):
    """It leads past the version that may fail, to the former image, with the new password."""
    await control.secrets.create(SECRET)
    spec = service(make_spec, SecretReference(secret_name="key"))
    service_id = await control.services.create(spec)
    found = control.services.get("web")
    container = replace(found.spec.task.container, image="web:new")
    await control.services.update(
        "web",
        found.version,
        replace(found.spec, task=replace(found.spec.task, container=container)),
    )

    def note(tx: Transaction) -> None:
        stored = tx.services.get(service_id)
        assert stored is not None
        tx.update(replace(stored, update_status=UpdateStatus(state)))

    await store.update(note)
    version = control.secrets.get("key").version
    await control.secrets.update("key", version, replace(SECRET, data=b"two"))
    found = control.services.get("web")
    await control.services.update("web", found.version, found.spec, rollback="previous")
    container = control.services.get("web").spec.task.container
    assert (container.image, container.secrets[0].version) == (spec.task.container.image, 2)


@pytest.mark.parametrize("is_paused", [True, False])
async def test_a_task_says_that_a_paused_update_keeps_its_old_content(
    control: Control, store: Store, make_spec: Any, *, is_paused: bool
):
    """And how to go on; nothing is stored about it."""
    await control.secrets.create(SECRET)
    service_id = await control.services.create(
        service(make_spec, SecretReference(secret_name="key"))
    )
    state = UpdateState.PAUSED if is_paused else UpdateState.COMPLETED

    def run(tx: Transaction) -> None:
        stored = tx.services.get(service_id)
        assert stored is not None
        tx.update(replace(stored, update_status=UpdateStatus(state)))
        status = TaskStatus(state=TaskState.RUNNING)
        tx.create(
            Task(
                id=TaskID("t"),
                service_id=service_id,
                spec_version=stored.spec_version,
                slot=1,
                desired_state=TaskState.RUNNING,
                status=status,
            )
        )

    await store.update(run)
    assert control.tasks.explained(control.tasks.get("t")).status.err == ""
    version = control.secrets.get("key").version
    await control.secrets.update("key", version, replace(SECRET, data=b"two"))
    said = control.tasks.explained(control.tasks.get("t")).status.err
    expected = "still has version 1 of key because the update of web is paused: `service update"
    assert said.startswith(expected) == is_paused
    assert bool(said) == is_paused
    assert control.tasks.get("t").status.err == ""


async def test_a_new_content_reaches_more_services_than_fit_in_a_transaction(
    control: Control, make_spec: Any
):
    """If that is interrupted, the next update does the rest, also one with the same content."""
    await control.secrets.create(SECRET)
    names = [f"web{number}" for number in range(250)]
    for name in names:
        spec = service(make_spec, SecretReference(secret_name="key"))
        await control.services.create(replace(spec, name=name))

    async def give(data: bytes) -> None:
        version = control.secrets.get("key").version
        await control.secrets.update("key", version, replace(SECRET, data=data))

    def used() -> set[int]:
        specs = [control.services.get(name).spec for name in names]
        return {spec.task.container.secrets[0].version for spec in specs}

    await give(b"two")
    assert (used(), control.secrets.get("key").is_unfinished) == ({2}, False)
    update = asyncio.create_task(give(b"three"))
    for _ in range(1_000):
        if control.secrets.get("key").is_unfinished:
            break
        await asyncio.sleep(0)
    update.cancel()
    await asyncio.wait([update])
    assert 2 in used()
    await give(b"three")
    assert (used(), control.secrets.get("key").is_unfinished) == ({3}, False)


async def test_as_many_contents_are_kept_as_the_label_says(control: Control):
    """The default is five; the newest is always kept."""
    await control.secrets.create(SECRET)
    for kept, labels in ((5, {}), (2, {VERSIONS: "2"}), (1, {VERSIONS: "1"})):
        for number in range(7):
            found = control.secrets.get("key")
            new = replace(SECRET, data=f"{kept} {number}".encode(), labels=labels)
            await control.secrets.update("key", found.version, new)
        found = control.secrets.get("key")
        numbers = [one.number for one in control.secrets.versions(found.id)]
        assert numbers == list(range(found.content, found.content - kept, -1))
    with pytest.raises(PreconditionError, match="has no previous version"):
        await control.secrets.roll_back("key")
    with pytest.raises(InvalidError, match="use a number from 1 to 100"):
        await control.secrets.create(replace(SECRET, name="x", labels={VERSIONS: "0"}))


async def test_a_service_names_secrets_that_exist(control: Control, make_spec: Any):
    """By ID or by name; the spec keeps both. While it does, the secret stays."""
    one = await control.secrets.create(SECRET)
    two = await control.secrets.create(replace(SECRET, name="two"))
    with pytest.raises(InvalidError, match="secret not found: three"):
        await control.services.create(service(make_spec, SecretReference(secret_name="three")))
    clash = (SecretReference(one, "", FileTarget("x")), SecretReference(two, "", FileTarget("x")))
    with pytest.raises(InvalidError, match="'key' and 'two' have a conflicting target: 'x'"):
        await control.services.create(service(make_spec, *clash))
    with pytest.raises(InvalidError, match="is named key, not two"):
        await control.services.create(service(make_spec, SecretReference(one, "two")))

    await control.services.create(service(make_spec, SecretReference(secret_name="key")))
    (kept,) = control.services.get("web").spec.task.container.secrets
    assert (kept.secret_id, kept.secret_name) == (one, "key")
    sentence = "^secret 'key' is in use by the following service: web$"
    with pytest.raises(PreconditionError, match=sentence):
        await control.secrets.remove("key")
    await control.services.remove("web")
    await control.secrets.remove("key")
    with pytest.raises(NotFoundError, match="secret key not found"):
        control.secrets.get("key")
