"""Specs that mean the same replace no task."""

import pytest

from proto.containers.archives import WRITABLE_LABEL
from proto.objects import (
    ConfigReference,
    ContainerSpec,
    FileTarget,
    Mount,
    SecretReference,
    ServiceSpec,
    TaskSpec,
)
from scheduler import Difference, difference_of


def configs(*targets):
    """Return the field for configs with these targets."""
    return {"configs": tuple(ConfigReference(file=FileTarget(name=name)) for name in targets)}


def secrets(target):
    """Return the field for a secret with this target."""
    return {"secrets": (SecretReference(file=FileTarget(name=target)),)}


def mounts(*targets):
    """Return the field for volumes with these targets."""
    return {"mounts": tuple(Mount(source="data", target=target) for target in targets)}


@pytest.mark.parametrize(
    ("old", "new", "is_same"),
    [
        (configs("/page"), configs("page"), True),
        (configs("a", "b"), configs("b", "a"), True),
        (configs("/page"), configs("/other"), False),
        (secrets("key"), secrets("/run/secrets/key"), True),
        (secrets("key"), secrets("/key"), False),
        (mounts("/a/", "/b"), mounts("/b", "/a"), True),
        ({"env": ("A=1", "B=2")}, {"env": ("B=2", "A=1")}, True),
        ({"env": ("A=1", "A=2")}, {"env": ("A=2", "A=1")}, False),
        ({"capability_add": ("kill", "CHOWN")}, {"capability_add": ("CAP_CHOWN", "KILL")}, True),
        ({"args": ("a", "b")}, {"args": ("b", "a")}, False),
        ({}, {"labels": {WRITABLE_LABEL: "/a.key"}}, True),
        ({"labels": {WRITABLE_LABEL: ""}}, {"labels": {WRITABLE_LABEL: "/a.key"}}, False),
    ],
)
def test_spellings(old, new, is_same):
    """Order counts only where it changes the container."""
    specs = (ServiceSpec(task=TaskSpec(container=ContainerSpec(**fields))) for fields in (old, new))
    assert difference_of(*specs) is (Difference.NONE if is_same else Difference.TEMPLATE)
