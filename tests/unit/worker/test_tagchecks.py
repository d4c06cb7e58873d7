"""Which tasks share the check of a tag, and how long a check waits."""

import pytest

from proto.objects import Attempts, Task
from worker.images.api import Image
from worker.images.transfer.tagchecks import (
    CONNECT_SECONDS,
    RECONNECT_SECONDS,
    SHARED_SECONDS_MAX,
    SILENT_SECONDS,
    TagChecks,
    is_pulled_tag,
)


def task(name, **fields):
    """Return a task of one service."""
    return Task(**{"id": name, "service_id": "web", "spec_version": 1, "slot": 2, **fields})


@pytest.mark.parametrize(
    ("later", "expected"),
    [
        (task("created together"), "error"),
        (task("same update", created_at=900, attempts=Attempts(number=1)), "error"),
        (task("next update", spec_version=2, attempts=Attempts(number=1)), None),
        (task("new replica", created_at=900), None),
        (task("restart", created_at=900, attempts=Attempts(number=1, restarts=1)), None),
        (task("next run of a job", slot=1, attempts=Attempts(number=1)), None),
        (task("other service", service_id="db"), None),
    ],
    ids=lambda value: getattr(value, "id", None),
)
def test_who_shares_a_result(later, expected):
    """Nobody does after a long pause."""
    checks = TagChecks()
    checks.record(task("first", slot=1), "error", now=0)
    assert checks.shared_result(later, now=900) == expected
    assert checks.shared_result(later, now=901 + SHARED_SECONDS_MAX) is None


def test_a_silent_registry_gets_less_time():
    """Short attempts do not extend that, and a response ends it."""
    checks = TagChecks()
    checks.note_registry("refusing", is_available=False, began=0, now=0.01)
    checks.note_registry("silent", is_available=False, began=-CONNECT_SECONDS, now=0)
    checks.note_registry("silent", is_available=False, began=99, now=99 + RECONNECT_SECONDS)
    assert checks.connect_seconds("refusing", 100) == CONNECT_SECONDS
    assert checks.connect_seconds("silent", 100) == RECONNECT_SECONDS
    assert checks.connect_seconds("silent", SILENT_SECONDS) == CONNECT_SECONDS
    checks.note_registry("silent", is_available=True, began=100, now=101)
    assert checks.connect_seconds("silent", 102) == CONNECT_SECONDS


def test_only_pulled_tags_are_checked():
    """Digests, IDs and their prefixes name one image for ever."""
    digest = "sha256:" + "a" * 64
    image = Image(id=digest, pulled_tags=("web:latest",))
    pulled = ["web", "docker.io/library/web:latest"]
    others = ["web:mine", f"web:latest@{digest}", digest, digest[7:], digest[:19], "aaaa"]
    assert [ref for ref in pulled + others if is_pulled_tag(ref, image)] == pulled
