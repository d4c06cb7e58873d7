"""All callers get the same answer to whether two tasks of a slot may run at once."""

import pytest

from manager.control.consequences.writers import _list_overlapped
from manager.store.services import overlap
from proto.objects import (
    ContainerSpec,
    Driver,
    Mount,
    ReplicatedJobMode,
    ServiceSpec,
    TaskSpec,
    UpdateConfig,
)

ROUTE = {"swarm.route": "shop.test:80"}
START_FIRST = UpdateConfig(order="start-first")
FILES = Mount(source="files", target="/files")


def routed(*mounts, **fields):
    """Return the spec of a routed service with one replica."""
    task = TaskSpec(container=ContainerSpec(mounts=mounts))
    return ServiceSpec(labels=ROUTE, task=task, **fields)


@pytest.mark.parametrize(
    "mount",
    [
        Mount(source="db", target="/var/lib/mysql"),
        Mount("bind", "/srv/db", "/var/lib/mysql"),
        Mount(source="data", target="/data", volume_labels={"swarm.volume.writers": "one"}),
        Mount(source="data", target="/data", volume_driver=Driver("replicated")),
        Mount(source="data", target="/data", volume_driver=Driver("replicated"), read_only=True),
    ],
)
def test_exclusive_volume_overrides_start_first(mount):
    """The warnings and the choice of a working copy follow what the orchestrator does."""
    spec = routed(mount, update=START_FIRST)
    assert not overlap.starts_first(spec)
    assert not overlap.has_overlap(spec)
    assert not overlap.may_move_first(spec)
    assert not overlap.may_serve_on(spec)
    assert overlap.has_gap(spec)
    assert "start-first" not in overlap.advise_on_gap(spec)
    assert _list_overlapped(routed(mount, FILES, update=START_FIRST)) == set()


def test_two_writers_need_their_users_consent():
    """A start-first drain is such a consent, and an eviction is not."""
    shared = Mount("bind", "/srv/files", "/files")
    assert overlap.may_move_first(routed(shared))
    assert not overlap.may_evict_first(routed(shared), is_rollback=False)
    assert overlap.may_evict_first(routed(shared, update=START_FIRST), is_rollback=False)
    assert _list_overlapped(routed(FILES, update=START_FIRST)) == {"files"}


def test_job_has_no_default_overlap():
    """Managers agree with the client, which names no order for it."""
    assert overlap.starts_first(routed())
    assert not overlap.starts_first(routed(mode=ReplicatedJobMode()))
