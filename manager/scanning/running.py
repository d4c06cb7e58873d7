"""The images that tasks run, and those that are to be scanned after a push. Pure."""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from manager.store import View
from manager.store.images.repositories import subject_of_tag
from proto.images.imagestore import stored_digest
from proto.images.platform import architecture_of, os_of
from proto.objects import ClusterImage, Service, Task, spec_version_id
from proto.objects.images import INDEX
from proto.states import TaskState


class Running(NamedTuple):
    """A running task.

    Attributes:
        digest: that of its image if this comes from the cluster's store; otherwise "".
        key: what stands for its image in `ScanReport.tasks`. Without a digest, a name may mean
            another image for each task.
    """

    service: Service
    task: Task
    image: str
    platform: str
    digest: str
    key: str


def node_platforms(view: View) -> dict[str, str]:
    """Return the platform of each node, such as `linux/amd64`."""
    described = ((node.id, node.description.platform) for node in view.nodes)
    return {
        node_id: f"{os_of(platform.os)}/{architecture_of(platform.architecture).name}"
        for node_id, platform in described
    }


def running_tasks(view: View) -> Iterator[Running]:
    """Yield the running tasks; during an update, those of a service have different images."""
    platforms = node_platforms(view)
    for task in view.tasks:
        if task.status.state is not TaskState.RUNNING:
            continue
        service = view.services.get(task.service_id)
        if service is None:
            continue
        version = view.spec_versions.get(spec_version_id(task.service_id, task.spec_version))
        container = (version or service).spec.task.container
        platform = platforms.get(task.node_id, "")
        key = f"{container.image} {platform}" if "@" in container.image else task.id
        yield Running(service, task, container.image, platform, stored_digest(container), key)


def is_scannable(view: View, image: ClusterImage | None) -> bool:
    """Tell whether a manifest is a container image, or an index with one."""
    if image is None:
        return False
    if image.kind == INDEX:
        return any(is_scannable(view, view.images.get(child)) for child in image.children)
    return not image.kind and image.os != "unknown"  # That is an attestation.


def pushed_images(view: View) -> Iterator[str]:
    """Yield the digests of the tagged images in the repositories that scan on push."""
    for repository in view.repositories:
        if repository.scans_on_push:
            for tag in view.image_tags.find("repository", repository.id):
                if not subject_of_tag(tag.tag) and is_scannable(view, view.images.get(tag.digest)):
                    yield tag.digest
