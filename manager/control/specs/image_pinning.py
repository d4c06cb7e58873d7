"""Pins the image of a service to its digest in the cluster's store. Pure.

Clients that resolve images get the digest from `/distribution`. For all others the leader adds it.
The container label `STORE_LABEL` tells the scheduler and the nodes where the image comes from.
"""

from __future__ import annotations

import msgspec

from manager.access.caller import caller_of
from manager.control.images.access import collections_of, image_access
from manager.store.images.repositories import is_public, members, split_name
from manager.store.tables import View
from proto.access.imageaccess import FULL_ACCESS, ImageAccess
from proto.errors import InvalidError
from proto.images.imagestore import stored_digest
from proto.images.references import has_host, with_tag
from proto.images.storenames import BUILT, PUSHED, STORE_LABEL, store_name
from proto.objects import ClusterImage, ImageTag, Platform, ServiceSpec
from proto.objects.images import ARTIFACT, DATA
from proto.text import printable

replace = msgspec.structs.replace


def find_image(view: View, text: str, access: ImageAccess = FULL_ACCESS) -> ClusterImage | None:
    """Return the image or index that a reference names in the store.

    A name with a host means the store only if that is the cluster's own registry. An image that is
    out of reach, or whose name is not trusted, is as good as absent.

    Raises:
        InvalidError: the name is that of another artifact.
    """
    parts = split_name(view, text) if len(view.images) else None
    if parts is None:
        return None
    repository, tag, digest = parts
    if digest:
        image = view.images.get(digest)
        if image is None or image.kind == DATA or not _may_use(view, image, access):
            return None
    else:
        row = view.image_tags.get(f"{repository}:{tag}")
        if row is None or not _counts(view, row, access, has_own_host=has_host(text)):
            return None
        image = view.images.get(row.digest)
    if image is not None and image.kind == ARTIFACT:
        raise InvalidError(f"{printable(text, 300)} is an artifact, not a container image")
    return image


def _may_use(view: View, image: ClusterImage, access: ImageAccess) -> bool:
    return any(map(access.reaches, collections_of(image))) or is_public(view, image)


def _counts(view: View, tag: ImageTag, access: ImageAccess, *, has_own_host: bool) -> bool:
    """Tell whether a name means its image here. With the host it cannot mean Docker Hub's."""
    is_certain = has_own_host or not tag.is_set_by_user
    repository = view.repositories.get(tag.repository)
    if is_certain and repository is not None and repository.is_public:
        return True
    return access.trusts(tag.collection, is_set_by_admin=is_certain)


def images_in(view: View, image: ClusterImage) -> list[ClusterImage]:
    """Return an image itself, or the images of an index without their attestations."""
    found = [member for member in members(view, image) if not member.kind]
    return [member for member in found if member.os != "unknown" or member is image]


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
        source = former.task.container.labels.get(STORE_LABEL, "")
        if source and not task.placement.platforms:
            spec = _for_platforms(spec, former.task.placement.platforms)
        return _labelled(spec, source)
    image = find_image(view, text, _access_for(view, spec, former))
    if image is None:
        return _labelled(spec, "")
    if "@" not in text:
        container = replace(
            task.container, image=f"{store_name(text) or with_tag(text)}@{image.id}"
        )
        spec = replace(spec, task=replace(task, container=container))
    inherited = () if former is None else former.task.placement.platforms
    if task.placement.platforms in {(), inherited}:
        found = (
            Platform(os=row.os, architecture=row.architecture) for row in images_in(view, image)
        )
        spec = _for_platforms(spec, tuple(dict.fromkeys(found)))
    return _labelled(spec, PUSHED if image.is_pushed or image.kind else BUILT)


def _access_for(view: View, spec: ServiceSpec, former: ServiceSpec | None) -> ImageAccess:
    caller = caller_of(view)
    if caller is None or not len(view.images):
        return FULL_ACCESS
    from manager.control.specs.authorization import collection_of_spec  # noqa: PLC0415 -- not on workers

    return image_access(caller.rights, collection_of_spec(view, caller, spec, former))


def _for_platforms(spec: ServiceSpec, platforms: tuple[Platform, ...]) -> ServiceSpec:
    placement = replace(spec.task.placement, platforms=platforms)
    return replace(spec, task=replace(spec.task, placement=placement))


def _labelled(spec: ServiceSpec, source: str) -> ServiceSpec:
    container = spec.task.container
    labels = {key: value for key, value in container.labels.items() if key != STORE_LABEL}
    if source:
        labels[STORE_LABEL] = source
    if labels == container.labels:
        return spec
    return replace(spec, task=replace(spec.task, container=replace(container, labels=labels)))


def source_notes(spec: ServiceSpec, former: ServiceSpec | None = None) -> list[str]:
    """Tell the user that a service's new image comes from the store."""
    container = spec.task.container
    digest = stored_digest(container)
    if not digest or (former is not None and former.task.container.image == container.image):
        return []
    name = container.image.partition("@")[0]
    return [f"image {name}: using the cluster's image store ({digest})"]
