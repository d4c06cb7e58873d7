"""Builds a service's image for each platform of its nodes, and combines the results in an index.

The image for one platform keeps a tag of its own, such as `shop:1-linux-arm64`.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from cli.build.options import BuildOptions, BuiltImage
from cli.errors import CommandError, DaemonError
from cli.program import Console
from proto.images.references import with_tag
from proto.images.storenames import STORE_PATH, store_name
from stack.builds import BuildTarget, ServiceBuild

_IMAGE_SCHEME = "docker-image://"


def resolve_targets(
    console: Console, builds: Mapping[str, ServiceBuild], collection: str
) -> dict[str, ServiceBuild]:
    """Return the builds with their targets. Those that have some already keep them."""
    resolved = dict(builds)
    for name, build in builds.items():
        if not build.targets:
            resolved[name] = build._replace(targets=_ask_targets(console, name, build, collection))
    return resolved


def _ask_targets(
    console: Console, name: str, build: ServiceBuild, collection: str
) -> tuple[BuildTarget, ...]:
    body = {"Platforms": build.platforms, "Constraints": build.constraints}
    query = {"collection": collection or None}
    try:
        plan = console.engine.post("/build/v1/platforms", body, query=query)
    except DaemonError as error:
        raise CommandError(f"service {name}: {error.message}") from error
    for warning in plan["Warnings"]:
        console.warn(f"service {name}: {warning}")
    return tuple(BuildTarget(row["Platform"], row["Builder"]) for row in plan["Builds"])


def add_platform(tag: str, platform: str) -> str:
    """Return the name of one platform's image."""
    return f"{with_tag(tag)}-{platform.replace('/', '-')}"


def split_build(options: BuildOptions, targets: Sequence[BuildTarget]) -> list[BuildOptions]:
    """Return the options for each target. Only the first gets the names that the store cannot."""
    split = [options._replace(platform=row.platform, builder=row.builder) for row in targets]
    if len(split) == 1:
        return split
    stored = [tag for tag in options.tags if store_name(tag)]
    local = [tag for tag in options.tags if tag not in stored]
    return [
        part._replace(
            tags=(*(add_platform(tag, part.platform) for tag in stored), *(() if i else local))
        )
        for i, part in enumerate(split)
    ]


def redirect_bases(options: BuildOptions, bases: Sequence[ServiceBuild]) -> BuildOptions:
    """Let a build use other services' images for its platform, as a dry run stores no index."""
    names: dict[str, str] = {}
    for base in bases:
        platforms = [target.platform for target in base.targets]
        platform = options.platform or platforms[0]
        if platforms[1:] and platform in platforms:
            image = _IMAGE_SCHEME + add_platform(base.image, platform)
            names |= {with_tag(tag).removesuffix(":latest"): image for tag in base.tags}
            names[_IMAGE_SCHEME + base.image] = image
    given = {
        key: names.get(value, value) if value.startswith(_IMAGE_SCHEME) else value
        for key, value in options.contexts.items()
    }
    added = {name: image for name, image in names.items() if not name.startswith(_IMAGE_SCHEME)}
    return options._replace(contexts=added | given)


def combine(
    console: Console, build: ServiceBuild, images: Sequence[BuiltImage], collection: str
) -> str:
    """Give a build's names to the index of its images, and return the digest of that."""
    digests = [
        _send_index(console, build, images, {"name": tag, "collection": collection or None})
        for tag in filter(store_name, build.tags)
    ]
    return digests[0]


def predict_index(
    console: Console, build: ServiceBuild, images: Sequence[BuiltImage], collection: str
) -> str:
    """Return the digest that `combine` would, or else one that no deployment of it has had."""
    query = {"name": build.image, "collection": collection or None, "dry-run": "1"}
    try:
        return _send_index(console, build, images, query)
    except DaemonError as error:
        if not error.is_not_found:
            raise
        return images[0].digest  # The store lacks an image, so the index would be new.


def _send_index(
    console: Console,
    build: ServiceBuild,
    images: Sequence[BuiltImage],
    query: Mapping[str, str | None],
) -> str:
    body = {"Images": [f"{build.image}@{image.digest}" for image in images]}
    return str(console.engine.post(f"{STORE_PATH}/indexes", body, query=query)["Digest"])
