"""What the registry's repositories contain. Pure; nothing here checks a caller's rights.

A repository has the manifests that were pushed to it, and those that its tags name. So a built
image, which has only a tag, is in the repository of its name, even if that has no row. So are
the images of a tagged index, whose own tags may have moved or expired.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator

import msgspec

from manager.store.tables import View
from proto.access.collections import ROOT
from proto.errors import InvalidError
from proto.images.references import has_host, is_digest, is_loopback, parse_reference
from proto.objects import ClusterImage, ImageBlob, ImageTag, content_id

_HTTPS_PORT = 443
_ATTACHED_TAG = re.compile(r"sha256-([0-9a-f]{64})(\.[a-z]+)?")
_HOST_AND_PORT = re.compile(r"(.*?)(?::([0-9]{1,5}))?")


def is_own_registry(view: View, domain: str) -> bool:
    """Tell whether the host and port of an image's name are this cluster's HTTPS port."""
    settings, match = view.web_settings, _HOST_AND_PORT.fullmatch(domain.lower())
    if settings is None or match is None or int(match[2] or _HTTPS_PORT) != settings.port:
        return False
    host = match[1].strip("[]")
    wildcard = f"*.{host.partition('.')[2]}"
    if is_loopback(domain) or any(name.lower() in {host, wildcard} for name in settings.hosts):
        return True
    for node in view.nodes.find("is_worker", False):
        listening = "" if node.manager_status is None else node.manager_status.addr
        known = (node.description.hostname, node.status.addr, listening.rpartition(":")[0])
        if host in {name.strip("[]").lower() for name in known}:
            return True
    return False


def repository_name(path: str) -> str:
    """Return the name of the repository at a path of the registry: `library/shop` is `shop`."""
    first, _, rest = path.partition("/")
    return rest if first == "library" and rest and "/" not in rest else path


def split_name(view: View, text: str) -> tuple[str, str, str] | None:
    """Return the repository, tag and digest of an image's name; None if it is another registry's.

    The tag is `latest` if the name has neither a tag nor a digest.
    """
    try:
        reference = parse_reference(text)
    except InvalidError:
        return None
    if has_host(text) and not is_own_registry(view, reference.domain):
        return None
    tagged = reference if reference.digest else reference.tagged()
    return repository_name(reference.path), tagged.tag, reference.digest


def tags_of(view: View, repository: str, digest: str) -> list[ImageTag]:
    """Return the tags that a manifest has in a repository."""
    return [tag for tag in view.image_tags.find("image", digest) if tag.repository == repository]


def collections_with(view: View, repository: str, image: ClusterImage) -> set[str]:
    """Return the collections whose rights give a manifest through a repository; none if absent."""
    row = view.repositories.get(repository)
    if row is not None and content_id(repository, image.id) in view.manifests:
        return {row.collection}
    indexes = view.images.find_ids("image", image.id)
    listing = {tag.collection for index in indexes for tag in tags_of(view, repository, index)}
    # An index must not give access to the image of another collection.
    listing.intersection_update(image.collections or (ROOT,))
    return listing | {tag.collection for tag in tags_of(view, repository, image.id)}


def find_manifest(view: View, repository: str, reference: str) -> ClusterImage | None:
    """Return the manifest that has a tag or digest in a repository."""
    if not is_digest(reference):
        tag = view.image_tags.get(f"{repository}:{reference}")
        return None if tag is None else view.images.get(tag.digest)
    image = view.images.get(reference)
    return image if image is not None and collections_with(view, repository, image) else None


def manifests_of(view: View, repository: str) -> list[ClusterImage]:
    """Return all manifests of a repository, in no order."""
    digests = {row.digest for row in view.manifests.find("repository", repository)}
    digests.update(tag.digest for tag in view.image_tags.find("repository", repository))
    images = [image for image in map(view.images.get, digests) if image is not None]
    listed = {child for image in images for child in image.children} - digests
    return [*images, *filter(None, (find_manifest(view, repository, child) for child in listed))]


def images_with_blob(view: View, repository: str, digest: str) -> Iterable[ClusterImage]:
    """Return manifests with a blob: at least those of a repository, by the shorter search."""
    size = sum(table.count("repository", repository) for table in (view.manifests, view.image_tags))
    if view.images.count("blob", digest) <= size:
        return view.images.find("blob", digest)
    own = manifests_of(view, repository)
    return (image for image in own if any(blob.digest == digest for blob in image.blobs[1:]))


def referrers(view: View, repository: str, digest: str) -> list[ClusterImage]:
    """Return the manifests of a repository whose subject is a digest, sorted by their own."""
    found = sorted(row.digest for row in view.manifests.find("subject", (repository, digest)))
    return [image for image in map(view.images.get, found) if image is not None]


def subject_of_tag(tag: str) -> str:
    """Return the digest to which a tag such as `sha256-….sig` attaches something; otherwise ""."""
    match = _ATTACHED_TAG.fullmatch(tag)
    return "" if match is None else f"sha256:{match[1]}"


def members(view: View, image: ClusterImage) -> Iterator[ClusterImage]:
    """Yield a manifest and, for an index, all that are below it, each once."""
    seen, waiting = {image.id}, [image]
    while waiting:
        yield (member := waiting.pop())
        for digest in reversed(member.children):
            if digest not in seen and (child := view.images.get(digest)) is not None:
                seen.add(digest)
                waiting.append(child)


def blob_in(view: View, image: ClusterImage, digest: str) -> tuple[ClusterImage, ImageBlob] | None:
    """Return a blob of an image or index, with the manifest that has it."""
    pairs = ((member, blob) for member in members(view, image) for blob in member.blobs)
    return next((pair for pair in pairs if pair[1].digest == digest), None)


def is_public(view: View, image: ClusterImage) -> bool:
    """Tell whether a public repository has a manifest."""
    names = {row.repository for row in view.manifests.find("image", image.id)}
    names.update(tag.repository for tag in view.image_tags.find("image", image.id))
    return any(row is not None and row.is_public for row in map(view.repositories.get, names))


def with_collection(image: ClusterImage, path: str, *, instead_of: str = "") -> ClusterImage:
    """Return an image that also belongs to a collection."""
    paths = {*(image.collections or (ROOT,))} - {instead_of} | {path}
    return msgspec.structs.replace(
        image, collections=() if paths == {ROOT} else tuple(sorted(paths))
    )
