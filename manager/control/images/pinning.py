"""Pins the image of a service to its digest in the cluster's store. Pure.

Clients that resolve images get the digest from `/distribution`. For all others the leader adds it.
The container label `STORE_LABEL` tells the scheduler and the nodes where the image comes from.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

import msgspec

from manager.access.caller import caller_of
from manager.control.images.access import collections_of, image_access
from manager.store.tables import View
from proto.errors import InvalidError
from proto.imageaccess import FULL_ACCESS, ImageAccess
from proto.imagestore import stored_digest
from proto.levels import IMAGE_STORE_LEVEL
from proto.objects import ClusterImage, Node, NodeState, Platform, ServiceSpec
from proto.references import has_host, parse_reference
from proto.storenames import STORE_LABEL, store_name

replace = msgspec.structs.replace


def find_image(view: View, text: str, access: ImageAccess = FULL_ACCESS) -> ClusterImage | None:
    """Return the image that a reference names in the store; one with a registry host names none.

    An image that is out of reach, or whose name is not trusted, is as good as absent.
    """
    if not len(view.images):
        return None
    try:
        digest = parse_reference(text).digest
    except InvalidError:
        return None
    if digest:
        image = None if has_host(text) else view.images.get(digest)
        return image if image and any(map(access.reaches, collections_of(image))) else None
    tag = view.image_tags.get(store_name(text))
    if tag is None or not access.trusts(tag.collection, is_set_by_admin=not tag.is_set_by_user):
        return None
    return view.images.get(tag.digest)


def pinned(
    view: View, spec: ServiceSpec, former: ServiceSpec | None = None, *, is_deployment: bool = False
) -> ServiceSpec:
    """Return a spec with the digest, the platform and the label of its image in the store.

    Args:
        view: the state of the cluster. Its caller decides what a name stands for.
        spec: the spec as a client has sent it.
        former: the service's spec until now. If the image is the same text, so is its source:
            scaling a service that uses each node's own image does not move it to the store.
        is_deployment: whether the user deploys the image, so that an unchanged name is looked up.
    """
    text, task = spec.task.container.image, spec.task
    is_same = former is not None and former.task.container.image == text
    if former is not None and is_same and ("@" in text or not is_deployment):
        is_stored = STORE_LABEL in former.task.container.labels
        if is_stored and not task.placement.platforms:
            spec = _for_platforms(spec, former.task.placement.platforms)
        return _labelled(spec, is_stored=is_stored)
    image = find_image(view, text, _access_for(view, spec, former))
    if image is None:
        return _labelled(spec, is_stored=False)
    if "@" not in text:
        container = replace(task.container, image=f"{store_name(text)}@{image.id}")
        spec = replace(spec, task=replace(task, container=container))
    inherited = () if former is None else former.task.placement.platforms
    if task.placement.platforms in {(), inherited}:
        spec = _for_platforms(spec, (Platform(os=image.os, architecture=image.architecture),))
    return _labelled(spec, is_stored=True)


def _access_for(view: View, spec: ServiceSpec, former: ServiceSpec | None) -> ImageAccess:
    caller = caller_of(view)
    if caller is None or not len(view.images):
        return FULL_ACCESS
    from manager.control.authoring import collection_of_spec  # noqa: PLC0415 -- not on workers

    return image_access(caller.rights, collection_of_spec(view, caller, spec, former))


def _for_platforms(spec: ServiceSpec, platforms: tuple[Platform, ...]) -> ServiceSpec:
    placement = replace(spec.task.placement, platforms=platforms)
    return replace(spec, task=replace(spec.task, placement=placement))


def _labelled(spec: ServiceSpec, *, is_stored: bool) -> ServiceSpec:
    container = spec.task.container
    labels = {key: value for key, value in container.labels.items() if key != STORE_LABEL}
    if is_stored:
        labels[STORE_LABEL] = "cluster"
    if labels == container.labels:
        return spec
    return replace(spec, task=replace(spec.task, container=replace(container, labels=labels)))


def source_notes(
    nodes: Callable[[], Iterable[Node]], spec: ServiceSpec, former: ServiceSpec | None = None
) -> list[str]:
    """Tell the user that a service's new image comes from the store."""
    container = spec.task.container
    digest = stored_digest(container)
    if not digest or (former is not None and former.task.container.image == container.image):
        return []
    name = container.image.partition("@")[0]
    notes = [f"image {name}: using the cluster's image store ({digest})"]
    old = sum(
        node.status.state is NodeState.READY
        and node.description.engine.feature_level < IMAGE_STORE_LEVEL
        for node in nodes()
    )
    if old:
        notes.append(
            f"image {name}: {old} of the nodes cannot use the image store and get no tasks of it: "
            "upgrade swarmd on them"
        )
    return notes
