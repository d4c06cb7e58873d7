"""Chooses the platforms for which a service's image is built, and a node for each. Pure."""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from engine.build.placement import BUILDER_LABEL
from proto.errors import InvalidError
from proto.images.imagestore import PLATFORMS_MAX
from proto.images.platform import architecture_of, os_of
from proto.objects import Node, NodeAvailability, NodeState
from proto.validation.fields import ENTRIES_MAX
from scheduler.constraints import check_constraints, parse_constraint
from worker.images.formats.config import ImagePlatform, parse_platform


class PlatformBuild(msgspec.Struct, frozen=True, rename="pascal"):
    """One build of an image.

    Attributes:
        platform: such as `linux/arm64`; "" for that of the default builder, if it is the only one.
        builder: the ID of the node that builds; "" for the default builder.
    """

    platform: str = ""
    builder: str = ""


class PlatformPlan(msgspec.Struct, frozen=True, rename="pascal"):
    """The builds of an image, the default builder's first, and why others are left out."""

    builds: tuple[PlatformBuild, ...]
    warnings: tuple[str, ...] = ()


def plan_platforms(
    nodes: Sequence[Node], default: Node, wanted: Sequence[str], constraints: Sequence[str]
) -> PlatformPlan:
    """Plan a build for each wanted platform, or else for each on which the service may run.

    A wanted platform that no ready node has goes to the default builder, which may have an
    emulator, or need none.

    Args:
        nodes: those on which the caller may build and place tasks.
        default: the node that builds unless another is named.
        wanted: the platforms that the user has named.
        constraints: the service's.

    Raises:
        InvalidError: a platform or a constraint is invalid, or there are too many.
    """
    if len(wanted) > PLATFORMS_MAX or len(constraints) > ENTRIES_MAX:
        raise InvalidError(
            f"a service may have at most {PLATFORMS_MAX} platforms and {ENTRIES_MAX} constraints"
        )
    check_constraints(constraints)
    rules = [parse_constraint(text) for text in constraints]
    own = _get_platform(default)
    if wanted:
        platforms = {parse_platform(text, own) for text in wanted}
    else:
        described = (node for node in nodes if node.description.platform.architecture)
        fitting = (node for node in described if all(rule.matches(node) for rule in rules))
        platforms = set(map(_get_platform, fitting))
    builds, warnings = [], []
    for platform in sorted(platforms, key=lambda platform: (not own.runs(platform), str(platform))):
        builder = None if own.runs(platform) else _choose_builder(nodes, platform)
        if builder is None and not wanted and not own.runs(platform):
            warnings.append(
                f"it is not built for {platform}, because no node of that platform is ready: "
                "deploy again when one is"
            )
        else:
            builds.append(PlatformBuild(str(platform), "" if builder is None else builder.id))
    if not wanted and builds in ([], [PlatformBuild(str(own))]):
        builds = [PlatformBuild()]
    return PlatformPlan(tuple(builds), tuple(warnings))


def _get_platform(node: Node) -> ImagePlatform:
    platform = node.description.platform
    architecture = architecture_of(platform.architecture)
    # Every arm64 machine is at least v8, so images leave that out.
    variant = "" if architecture.name == "arm64" else architecture.variant
    return ImagePlatform(os_of(platform.os), architecture.name, variant)


def _choose_builder(nodes: Sequence[Node], platform: ImagePlatform) -> Node | None:
    """Prefer labelled, then active nodes. The choice is stable, so that the cache is used."""
    ready = (node for node in nodes if node.status.state is NodeState.READY)
    return min(
        (node for node in ready if _get_platform(node).runs(platform)),
        key=lambda node: (
            node.spec.labels.get(BUILDER_LABEL) != "true",
            node.spec.availability is not NodeAvailability.ACTIVE,
            node.id,
        ),
        default=None,
    )
