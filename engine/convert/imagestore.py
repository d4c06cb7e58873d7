"""The list of the images in the cluster's store. Pure."""

from __future__ import annotations

from collections.abc import Callable, Iterator

import msgspec

from engine.convert.registry import WireRule
from engine.gate.policy import Resource
from engine.gate.targets import resource_of
from gotext.timestamps import rfc3339
from manager.control.images.access import collections_of
from manager.control.registry.releases import is_deployed
from manager.store import View
from manager.store.images.copies import managers_of
from proto.access.collections import ROOT
from proto.images.imagestore import stored_digest
from proto.objects import ClusterImage, Service
from proto.objects.images import DATA
from proto.parsing.names import NAMESPACE_LABEL


class WireStoredImage(
    msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, rename="pascal"
):
    """An image of the store.

    Attributes:
        names: its present names.
        last_name: the name under which it was last published, which may have moved since.
        copies: the managers that have it.
        managers: how many managers there are.
        problems: why other managers cannot store it, by their names.
        services: the services that run it.
        rollbacks: the services and stack revisions that keep it for a rollback.
        collections: the collection of each of its names, unless that is `/`.
        in_bucket: whether the store's bucket has it.
    """

    digest: str
    image_i_d: str
    names: list[str]
    last_name: str
    created_at: str
    size: int
    platform: str
    copies: list[str]
    managers: int
    problems: dict[str, str]
    services: list[str]
    rollbacks: list[str]
    collections: dict[str, str] = {}
    in_bucket: bool = False


def stored_images(view: View, shows: Callable[[Resource], bool]) -> list[WireStoredImage]:
    """List the images that a caller may see, the newest first."""
    managers = {
        node.id: node.name or node.id for node in map(view.nodes.get, managers_of(view)) if node
    }
    hidden = {key for key, name in managers.items() if not shows(Resource("node", key, name))}
    managers |= dict.fromkeys(hidden, "(hidden)")
    found = []
    for image in sorted(view.images, key=lambda image: (-image.created_at, image.id)):
        tags = sorted(view.image_tags.find("image", image.id), key=lambda tag: tag.id)
        if image.kind == DATA or (image.kind and not tags and not is_deployed(view, image.id)):
            continue
        visible = [tag for tag in tags if shows(_named(image, tag.id, tag.collection))]
        are_shown = [shows(_named(image, image.name, path)) for path in collections_of(image)]
        is_named_here = {tag.collection for tag in tags} >= set(collections_of(image))
        if not visible and (is_named_here or not any(are_shown)):
            continue
        # The last name may be that of any of its collections.
        is_last_shown = all(are_shown)
        if image.is_pushed and all(tag.id != image.name for tag in visible):
            # It may be that of a repository that no longer has the image.
            is_last_shown = shows(_named(image, image.name, ROOT))
        services, rollbacks = _users(view, image, shows)
        found.append(
            WireStoredImage(
                digest=image.id,
                image_i_d=image.image_id,
                names=[tag.id for tag in visible],
                collections={tag.id: tag.collection for tag in visible if tag.collection != ROOT},
                last_name=image.name if is_last_shown else "",
                created_at=rfc3339(image.created_at),
                size=image.size_bytes,
                platform="/".join(filter(None, (image.os, image.architecture, image.variant))),
                copies=sorted(managers[key] for key in image.holders if key in managers),
                managers=len(managers),
                problems={
                    managers[key]: text for key, text in image.problems.items() if key in managers
                },
                services=services,
                rollbacks=rollbacks,
                in_bucket=image.is_in_bucket,
            )
        )
    return found


def _named(image: ClusterImage, name: str, collection: str) -> Resource:
    return Resource("image", image.image_id, name, collection=collection)


def list_image_services(view: View, image: ClusterImage) -> Iterator[tuple[Service, bool]]:
    """Yield the services that need an image, and whether each runs it or keeps it for rollbacks."""
    service_ids = {row.service_id for row in view.spec_versions.find("image", image.id)}
    for service_id in sorted({*service_ids, *view.services.find_ids("image", image.id)}):
        if (service := view.services.get(service_id)) is not None:
            yield service, stored_digest(service.spec.task.container) == image.id


def _users(
    view: View, image: ClusterImage, shows: Callable[[Resource], bool]
) -> tuple[list[str], list[str]]:
    """Return the services that run an image, and what keeps it for a rollback."""
    running: list[str] = []
    keeping: list[str] = []
    for service, is_present in list_image_services(view, image):
        if shows(resource_of("service", service)):
            (running if is_present else keeping).append(service.spec.name)
    keeping += [
        f"{row.stack}#{row.number}"
        for row in view.stack_revisions.find("image", image.id)
        if shows(Resource("stack", row.stack, row.stack, {NAMESPACE_LABEL: row.stack}))
    ]
    return sorted(running), sorted(keeping)


class WireRetention(msgspec.Struct, frozen=True, kw_only=True, rename="pascal"):
    """The retention rules of the store's names; a pattern is for a whole name, such as `shop:*`."""

    retention: tuple[WireRule, ...]


class WirePrunedNames(msgspec.Struct, frozen=True, kw_only=True, rename="pascal"):
    """The names that a prune has removed."""

    names_deleted: tuple[str, ...]
