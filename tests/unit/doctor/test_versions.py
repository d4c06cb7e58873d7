"""What `swarm doctor` says about an upgrade."""

from types import SimpleNamespace

import pytest

from manager.doctor.cluster import version_checks
from proto.levels import FEATURE_LEVEL
from proto.objects import EngineDescription, Node, NodeDescription, NodeRole

OLD = FEATURE_LEVEL - 1


def list_checks(level, known, absent=()):
    """Check managers that support the levels in `known`; return each grade, text and nodes."""
    nodes = [
        Node(
            id=name,
            role=NodeRole.MANAGER,
            description=NodeDescription(
                hostname=name, engine=EngineDescription(version=f"0.{own}", feature_level=own)
            ),
        )
        for name, own in known.items()
    ]
    view = SimpleNamespace(feature_level=level, nodes=nodes)
    checks = version_checks(view, lambda node_id: node_id not in absent)
    return [(check.grade, check.what, tuple(check.nodes)) for check in checks]


@pytest.mark.parametrize("absent", [(), ("m2",)])
def test_finished_upgrade_is_ok(absent):
    """There is no further level that an absent manager could hold back."""
    checks = list_checks(FEATURE_LEVEL, {"m1": FEATURE_LEVEL, "m2": FEATURE_LEVEL}, absent)
    assert [grade for grade, _, _ in checks] == ["ok"]


def test_level_that_nothing_holds_back_is_about_to_rise():
    """The leader raises it a moment after the last node has reported."""
    grade, what, nodes = list_checks(OLD, {"m1": FEATURE_LEVEL, "m2": FEATURE_LEVEL})[0]
    assert (grade, what.endswith("is about to raise it."), nodes) == ("warning", True, ())


@pytest.mark.parametrize(("own", "absent"), [(OLD, ()), (FEATURE_LEVEL, ("m2",))])
def test_old_or_absent_manager_is_named(own, absent):
    """An absent one may come back with the older version."""
    grade, what, nodes = list_checks(OLD, {"m1": FEATURE_LEVEL, "m2": own}, absent)[0]
    assert (grade, f"stays at feature level {OLD}" in what, nodes) == ("warning", True, ("m2",))
