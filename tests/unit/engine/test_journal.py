"""The last events, and those that come."""

from __future__ import annotations

import asyncio
import time
from contextlib import aclosing
from typing import TYPE_CHECKING, Any
from unittest import mock

import msgspec
import pytest

from engine.listing.events import container_event, image_event, matches_event
from engine.listing.journal import AHEAD_MAX, KEPT_MAX, Journal
from proto.clock import SystemClock
from proto.ids import TaskID
from proto.objects import ServiceSpec, Task, TaskStatus
from proto.states import TaskState
from tests.support.containers import container_of
from tests.unit.engine.conftest import FakeBackend
from worker.images.api import Deletion, Image

if TYPE_CHECKING:
    from tests.unit.engine.conftest import Served


def journal(count: int = 0) -> Journal:
    """Make one with so many events, whose time is their number."""
    one = Journal(FakeBackend(), SystemClock())  # type: ignore[arg-type]  # the parts it uses
    for number in range(1, count + 1):
        one.add({"timeNano": number})
    return one


async def read(one: Journal, since_ns: int, **more: Any) -> list[int]:
    """Read what is there."""
    return [event["timeNano"] async for event in one.read(since_ns, end=0.0, **more)]


async def test_the_last_events_are_kept() -> None:
    """Who asks for none of the past gets none."""
    one = journal(KEPT_MAX + 10)
    assert await read(one, 1) == list(range(11, KEPT_MAX + 11))
    assert await read(one, KEPT_MAX) == list(range(KEPT_MAX, KEPT_MAX + 11))
    assert await read(one, 0) == []


async def test_new_events_follow_the_old_ones() -> None:
    """Without a gap, and none twice."""
    one = journal(2)
    async with aclosing(one.read(1)) as events:
        found = [await anext(events)]
        one.add({"timeNano": 3})
        found += [await anext(events), await anext(events)]
        assert [event["timeNano"] for event in found] == [1, 2, 3]


async def test_a_client_that_does_not_read_loses_the_oldest() -> None:
    """It holds nobody up and fills no memory."""
    one = journal()
    async with aclosing(one.read()) as events:
        waiting = asyncio.ensure_future(anext(events))
        await asyncio.sleep(0)
        for number in range(AHEAD_MAX + 5):
            one.add({"timeNano": number})
        first, second = await waiting, await anext(events)
    assert first["timeNano"] <= 5
    assert second["timeNano"] <= 6


async def test_images_have_events(served: Served, monkeypatch: pytest.MonkeyPatch) -> None:
    """A name that goes and an image that goes; a layer is no image."""
    images = served.backend.images
    images.present = (Image(id="sha256:a"),)  # type: ignore[arg-type]  # an ID

    async def remove(*_: Any, **__: Any) -> Any:
        return (
            Deletion(untagged="web:1"),
            Deletion(deleted="sha256:a"),
            Deletion(deleted="sha256:layer"),
        )

    monkeypatch.setattr(images, "remove", remove)
    monkeypatch.setattr(images, "list_ids", lambda: {"sha256:a"}, raising=False)
    monkeypatch.setattr(images, "images", None)  # A removal describes no other image.
    uses = mock.Mock(wraps=dict)
    monkeypatch.setattr(served.backend, "images_in_use", uses, raising=False)
    assert (await served.ask("DELETE", "/images/web:1")).status == 200
    assert uses.call_count == 1
    answer = await served.ask("GET", f"/events?since=1&until={time.time() + 0.1}")
    events = [msgspec.json.decode(line) for line in answer.body.splitlines()]
    assert [(one["Type"], one["Action"], one["Actor"]["ID"]) for one in events] == [
        ("image", "untag", "web:1"),
        ("image", "delete", "sha256:a"),
    ]
    assert (await served.ask("GET", "/events?since=1&until=1700000000")).body == b""


@pytest.mark.parametrize(
    ("filters", "expected"),
    [
        ({"image": ("web",)}, ["pull", "start", "health_status: healthy"]),
        ({"image": ("web:1",)}, ["pull", "start", "health_status: healthy"]),
        ({"image": ("we",)}, []),
        ({"event": ("health_status",)}, ["health_status: healthy"]),
        ({"event": ("star",)}, []),
        ({"container": ("fr",)}, ["start", "health_status: healthy"]),
        ({"container": ("ront",)}, []),
        ({"network": ("front",)}, []),
        ({"type": ("container",), "event": ("start",)}, ["start"]),
    ],
)
def test_events_are_filtered_as_docker_does(
    filters: dict[str, tuple[str, ...]], expected: list[str]
) -> None:
    """By the beginning of an object's name; an image finds its containers, too."""
    task = Task(id=TaskID("t"), status=TaskStatus(state=TaskState.RUNNING))
    container = msgspec.structs.replace(
        container_of(task, ServiceSpec(name="x")), name="front", image="web:1"
    )
    events = [
        image_event("pull", "sha256:a", "web:1", now=1.0),
        container_event("start", container, {}, now=2.0),
        container_event("health_status: healthy", container, {}, now=3.0),
    ]
    assert [one["Action"] for one in events if matches_event(one, filters)] == expected
