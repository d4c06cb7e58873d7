"""Updates a service whose tag was pushed."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

import msgspec
import structlog

from manager.control.registry.deliveries import followed_tag
from manager.control.specs.image_pinning import find_image
from proto.access.imageaccess import ImageAccess
from proto.errors import DeniedError
from proto.images.imagestore import stored_digest
from proto.objects import Delivery, Service, TrustPolicy, ownership_of

if TYPE_CHECKING:
    from manager.controllers.context import Services
    from manager.controllers.host import Manager

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

replace = msgspec.structs.replace


async def update_service(parts: Services, manager: Manager, delivery: Delivery) -> None:
    """Give a service the image that its tag has now, if it still follows that tag.

    Raises:
        SwarmError: the service may not use the image, or a policy or rule rejects the update.
    """
    view = manager.store.view()
    service = view.services.get(delivery.service_id)
    if service is None or followed_tag(view, service) != (delivery.repository, delivery.tag):
        return
    if f"{delivery.repository}:{delivery.tag}" not in view.image_tags:
        return
    task, ownership = service.spec.task, ownership_of(service.spec.task)
    name = task.container.image.partition("@")[0]
    access = ImageAccess(collection=ownership.collection, subtrees=ownership.images)
    image = find_image(view, name, access)
    if image is None:
        raise DeniedError(
            f"service {service.spec.name} may not use the image that {name} names now: update it "
            "yourself"
        )
    if image.id == stored_digest(task.container):
        return
    await update_image(parts, manager, service, f"{name}@{image.id}")
    log.info("service_updated_on_push", service=service.spec.name, digest=image.id)


async def update_image(parts: Services, manager: Manager, service: Service, image: str) -> None:
    """Give a service another image under the image policies; it keeps its author's rights."""
    view, task = manager.store.view(), service.spec.task
    container = replace(task.container, image=image)
    spec = replace(service.spec, task=replace(task, container=container))
    update = partial(manager.control.services.update, service.id, service.version, spec)
    if len(view.table(TrustPolicy)):
        await parts.apply_reviewed(manager, lambda review: update(review=review))
    else:
        await update()
