"""For which platforms a service's image is built, and on which nodes."""

import pytest

from engine.build.platforms import plan_platforms
from proto.errors import InvalidError
from proto.objects import (
    Node,
    NodeAvailability,
    NodeDescription,
    NodeSpec,
    NodeState,
    NodeStatus,
    Platform,
)

DEFAULT, AMD64 = ("", ""), ("linux/amd64", "")


def make_node(name, architecture="aarch64", state=NodeState.READY, **spec):
    """Return a node whose ID is its name."""
    description = NodeDescription(platform=Platform(os="linux", architecture=architecture))
    return Node(
        id=name, spec=NodeSpec(**spec), description=description, status=NodeStatus(state=state)
    )


MANAGER = make_node("m", "x86_64")


def plan(*nodes, wanted=(), constraints=()):
    """Return the builds as pairs, and the warnings."""
    result = plan_platforms([MANAGER, *nodes], MANAGER, wanted, constraints)
    return [(build.platform, build.builder) for build in result.builds], " ".join(result.warnings)


def test_cluster_of_one_platform_builds_once_as_usual():
    """A node that has not described itself yet has no platform."""
    assert plan(make_node("w", "x86_64"), make_node("new", "")) == ([DEFAULT], "")


def test_each_platform_is_built_on_a_node_that_has_it():
    """A labelled node is preferred, then an active one."""
    drained = make_node("a", availability=NodeAvailability.DRAIN)
    labelled = make_node("c", labels={"swarm.builder": "true"})
    assert plan(drained)[0] == [AMD64, ("linux/arm64", "a")]
    assert plan(drained, make_node("b"))[0] == [AMD64, ("linux/arm64", "b")]
    assert plan(drained, make_node("b"), labelled)[0] == [AMD64, ("linux/arm64", "c")]


@pytest.mark.parametrize(
    ("constraint", "expected"),
    [
        ("node.platform.arch==amd64", [DEFAULT]),
        ("node.id==w", [("linux/arm64", "w")]),
        ("node.id==absent", [DEFAULT]),
    ],
)
def test_constraints_limit_the_platforms(constraint, expected):
    """If they match no node, the scheduler explains that."""
    assert plan(make_node("w"), constraints=[constraint]) == (expected, "")


def test_platform_without_a_ready_node_is_left_out_with_a_warning():
    """A dead node must not block deployments."""
    builds, warning = plan(make_node("w", state=NodeState.DOWN))
    assert builds == [DEFAULT]
    assert "not built for linux/arm64, because no node of that platform is ready" in warning


def test_named_platforms_are_always_built():
    """Without such a node the default builder tries; aliases count once."""
    wanted = ["linux/riscv64", "arm64", "linux/arm64", "linux/x86_64"]
    expected = [AMD64, ("linux/arm64", "w"), ("linux/riscv64", "")]
    assert plan(make_node("w"), wanted=wanted) == (expected, "")


def test_invalid_requests_are_rejected():
    """The message names the cause."""
    with pytest.raises(InvalidError, match='invalid platform "linux/pi"'):
        plan(wanted=["linux/pi"])
    with pytest.raises(InvalidError, match="at most 16 platforms"):
        plan(wanted=["linux/arm64"] * 17)
    with pytest.raises(InvalidError, match="constraint"):
        plan(constraints=["arm"])
