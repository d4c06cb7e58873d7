"""Warnings about services that will not do what their users expect."""

import pytest

from manager.control import warnings_about
from proto.objects import (
    NANOSECONDS,
    ContainerSpec,
    Mount,
    RestartPolicy,
    ServiceSpec,
    TaskSpec,
    UpdateConfig,
)


@pytest.mark.parametrize(
    ("attempts", "delay", "window", "expected"),
    [
        (
            3,
            5,
            10,
            "with the restart delay, 3 restarts take at least 15 s, but only restarts within 10 s",
        ),
        (1, 5, 3, "restarted indefinitely"),
        (3, 5, 15, ""),
        (0, 5, 3, ""),
        (3, 5, 0, ""),
    ],
)
def test_a_window_in_which_the_restarts_have_no_room(attempts, delay, window, expected):
    """The limit of attempts is never reached then."""
    policy = RestartPolicy(
        max_attempts=attempts, delay_ns=delay * NANOSECONDS, window_ns=window * NANOSECONDS
    )
    found = warnings_about(ServiceSpec(task=TaskSpec(restart=policy)))
    assert bool(expected) == bool(found)
    assert expected in "".join(found)


@pytest.mark.parametrize("is_read_only", [False, True])
def test_overlapping_tasks_are_not_advised_for_a_writable_volume(is_read_only):
    """They could corrupt its data."""
    mount = Mount(type="volume", source="data", target="/data", read_only=is_read_only)
    task = TaskSpec(container=ContainerSpec(mounts=(mount,)))
    spec = ServiceSpec(labels={"swarm.route": "shop.test:80"}, task=task, update=UpdateConfig())
    (warning,) = warnings_about(spec)
    assert "will fail requests during updates" in warning
    assert ("start-first, or more replicas" in warning) == is_read_only
