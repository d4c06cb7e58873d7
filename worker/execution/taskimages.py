"""Finds the image of a task: on this node, in the cluster's store, or in its registry.

A missing image is pulled. A tag that came from a registry is checked there (`tagchecks`). After any
error, the task gets the node's image if there is one, and the error for its status.

A task has only the images that the author of its template may use. The leader has checked that for
an image of the cluster's store.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Protocol
from weakref import WeakValueDictionary

import structlog
from msgspec.structs import replace

from proto.access.imageaccess import FULL_ACCESS, ImageAccess
from proto.clock import Clock
from proto.errors import (
    DeniedError,
    NotFoundError,
    RuntimeFailedError,
    SwarmError,
    UnavailableError,
    reason_of,
    with_message,
)
from proto.images.imagecache import task_access
from proto.images.imagestore import stored_digest
from proto.images.references import DEFAULT_DOMAIN, is_digest, registry_of
from proto.images.storenames import store_name
from proto.objects import RegistryAuth
from proto.text import printable
from worker.api import Assignment
from worker.execution.contents import FileContents
from worker.execution.waits import NO_TASK, Waits
from worker.images.addresses import is_own_denial
from worker.images.api import HINT_MARK, Image, ProgressMessage, TagCheck
from worker.images.transfer.shared_pulls import CheckTag, PullImage, SharedPulls
from worker.images.transfer.tagchecks import TagChecks, is_pulled_tag

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

CREDENTIALS_SECONDS_MAX = 5.0
"""How long a check waits for a manager to send the credentials, after a daemon restart."""

_ERROR_CHARACTERS_MAX = 500


class Images(Protocol):
    """The part of the image store that the worker uses."""

    def within(self, access: ImageAccess) -> Images:
        """Return the store for a task with these rights."""

    def resolve(self, ref: str) -> Image:
        """Return an image by its reference.

        Raises:
            NotFoundError: this node does not have it.
        """

    def has_repository(self, ref: str) -> bool:
        """Tell whether this node has an image of the same repository, in whatever version."""

    def pull(
        self,
        ref: str,
        *,
        auth: RegistryAuth | None,
        progress: Callable[[ProgressMessage], None],
        check: TagCheck | None = None,
    ) -> Awaitable[Image]:
        """Pull an image from its registry."""


FetchStored = Callable[[str], Awaitable[Image]]
"""Brings the image with the digest of a reference from the cluster's store."""


class TaskImages:
    """Provides the images of this node's tasks."""

    def __init__(
        self,
        images: Images,
        contents: FileContents,
        waits: Waits,
        clock: Clock,
        fetch_stored: FetchStored | None = None,
    ) -> None:
        """Use `contents` for credentials, and report long pulls to `waits`."""
        self._images = images
        self._contents = contents
        self._waits = waits
        self._clock = clock
        self._checks = TagChecks()
        self._fetches = fetch_stored and SharedPulls(
            lambda ref, _auth, _report: fetch_stored(ref), lambda _: False
        )
        self._pulls = SharedPulls(*self._pulling(images))
        self._pulls_by_access: WeakValueDictionary[ImageAccess, SharedPulls] = WeakValueDictionary()

    def _pulling(self, images: Images) -> tuple[PullImage, Callable[[str], bool], CheckTag]:
        return (
            lambda ref, auth, report: images.pull(ref, auth=auth, progress=report),
            # If the image itself was loaded meanwhile, nobody needs to wait for the registry.
            lambda ref: images.has_repository(ref) and _local(images, ref) is None,
            partial(self._check, images),
        )

    def _images_of(self, assignment: Assignment) -> Images:
        access = _access_of(assignment)
        return self._images if access is FULL_ACCESS else self._images.within(access)

    def _pulls_of(self, assignment: Assignment) -> SharedPulls:
        access = _access_of(assignment)
        if access is FULL_ACCESS:
            return self._pulls
        pulls = self._pulls.beside(*self._pulling(self._images.within(access)))
        return self._pulls_by_access.setdefault(access, pulls)

    def at_once(self, assignment: Assignment) -> tuple[Image, str] | None:
        """Return the result of `fetched` if no registry needs to be asked; otherwise None."""
        reference = assignment.spec.task.container.image
        image = _local(self._images_of(assignment), reference)
        if image is None:
            return None
        if not is_pulled_tag(reference, image):
            return image, ""
        error = self._checks.shared_result(assignment.task, self._clock.monotonic())
        return None if error is None else (image, error)

    async def fetch_ahead(self, assignment: Assignment, auth: RegistryAuth | None) -> None:
        """Get the image of a task that is not assigned yet, or raise as `fetched` does."""
        if _local(self._images_of(assignment), assignment.spec.task.container.image) is None:
            unassigned = replace(assignment, task=replace(assignment.task, id=NO_TASK))
            await self.fetched(unassigned, auth)

    async def fetched(
        self, assignment: Assignment, auth: RegistryAuth | None = None
    ) -> tuple[Image, str]:
        """Pull a task's image; return it, and the error if the node's image takes its place.

        Raises:
            SwarmError: the pull has failed, and this node does not have the image.
        """
        task, reference = assignment.task, assignment.spec.task.container.image
        if self._fetches is not None and stored_digest(assignment.spec.task.container):
            name = reference.partition("@")[0]
            with self._waits.on(task.id, f"image {name} from the cluster's image store"):
                return await self._fetches.pull(reference), ""
        images = self._images_of(assignment)
        is_check = _local(images, reference) is not None
        log.info("image_pull_began", task_id=task.id, image=reference, is_check=is_check)
        try:
            image, reason = await self._pulled(assignment, auth, is_check=is_check), ""
        except SwarmError as error:
            local = _local(images, reference)
            if local is None:
                raise _missing(assignment, error, has_store=bool(self._fetches)) from error
            image, reason = local, printable(error.message, _ERROR_CHARACTERS_MAX)
            log.warning("local_image_used", task_id=task.id, image=reference, error=reason)
        self._checks.record(task, reason, self._clock.monotonic())
        return image, reason

    async def _pulled(
        self, assignment: Assignment, auth: RegistryAuth | None, *, is_check: bool
    ) -> Image:
        task, reference = assignment.task, assignment.spec.task.container.image
        try:
            with self._waits.on(task.id, "registry credentials from a manager to pull its image"):
                async with asyncio.timeout(CREDENTIALS_SECONDS_MAX if is_check else None):
                    auth = auth or await self._contents.registry_auth(
                        task.service_id, reference, assignment.spec.task.ownership
                    )
        except TimeoutError:
            raise UnavailableError("no manager has sent the registry credentials") from None
        pulls = self._pulls_of(assignment)
        try:
            with self._waits.on(task.id, lambda: pulls.awaited(reference, auth, is_check=is_check)):
                return await pulls.pull(reference, auth, is_check=is_check)
        except OSError as error:
            raise RuntimeFailedError(f"cannot pull {reference}: {reason_of(error)}") from error
        except DeniedError as error:
            if is_own_denial(error):
                raise
            hint = error.message.partition(HINT_MARK)
            message = _denied(assignment, has_auth=auth is not None)
            raise DeniedError(message + "".join(hint[1:])) from error

    async def _check(
        self,
        images: Images,
        ref: str,
        auth: RegistryAuth | None,
        report: Callable[[ProgressMessage], None],
        slot: asyncio.Semaphore,
    ) -> Image:
        registry, began = registry_of(ref), self._clock.monotonic()
        seconds = self._checks.connect_seconds(registry, began)
        check = TagCheck(connect_seconds=seconds, download_slot=slot)
        try:
            image = await images.pull(ref, auth=auth, progress=report, check=check)
        except UnavailableError:
            now = self._clock.monotonic()
            self._checks.note_registry(registry, is_available=False, began=began, now=now)
            raise
        now = self._clock.monotonic()
        self._checks.note_registry(registry, is_available=True, began=began, now=now)
        return image


def _access_of(assignment: Assignment) -> ImageAccess:
    template = assignment.spec.task
    return FULL_ACCESS if stored_digest(template.container) else task_access(template.ownership)


def _local(images: Images, reference: str) -> Image | None:
    try:
        return images.resolve(reference)
    except NotFoundError:
        return None


def _missing(assignment: Assignment, error: SwarmError, *, has_store: bool) -> SwarmError:
    """Return the error for an image that is neither here nor in its registry."""
    reference = assignment.spec.task.container.image
    if reference not in error.message and not isinstance(error, DeniedError):
        error = NotFoundError("image", reference, f"No such image: {reference} ({error.message})")
    name = store_name(reference) if has_store and not is_digest(reference) else ""
    if not name or not isinstance(error, NotFoundError | DeniedError | UnavailableError):
        return error
    return with_message(
        error,
        f"{error.message}; if a manager has the image, run 'swarm image publish {name}' there, "
        f"then 'swarm service update --image {name} {assignment.spec.name}'",
    )


def _denied(assignment: Assignment, *, has_auth: bool) -> str:
    """Return the message for a registry that refuses an image, with what its user can do."""
    # The digest would only push the remedy out of sight.
    image = assignment.spec.task.container.image.partition("@")[0]
    registry = registry_of(image)
    refused = "rejected the service's credentials" if has_auth else "requires credentials"
    login = "docker login" if registry == DEFAULT_DOMAIN else f"docker login {registry}"
    return (
        f"registry {registry} {refused} for image {image}, or does not have it: "
        f"run '{login}', then 'docker service update --with-registry-auth {assignment.spec.name}'"
    )
