"""Device files that a container gets."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any, cast

import pytest

from proto.errors import RuntimeFailedError
from worker.runtime.api import DeviceMapping
from worker.runtime.spec.devices import devices_of


def config(path: str) -> Any:
    """Ask for the device files at a path."""
    mapping = DeviceMapping(source=path, target="/x", access="r")
    return cast("Any", SimpleNamespace(is_privileged=False, devices=(mapping,)))


def test_a_device_is_found() -> None:
    """With its numbers."""
    (found,) = devices_of(config("/dev/null"))
    assert (found.path, found.kind, found.major, found.minor) == ("/x", "c", 1, 3)


@pytest.mark.parametrize("path", ["", "/", "/proc", "relative"])
def test_directories_without_devices_are_not_searched(path: str) -> None:
    """A whole file system would take minutes, in which the container can neither start nor go."""
    with pytest.raises(RuntimeFailedError, match="error gathering device information"):
        devices_of(config(path))


def test_only_a_privileged_container_has_all_devices_listed(monkeypatch) -> None:
    """A machine may have thousands, and each start would wait for them."""
    monkeypatch.setattr("os.walk", lambda _top: pytest.fail("all devices are listed"))
    assert [one.path for one in devices_of(config("/dev/null"))] == ["/x"]
