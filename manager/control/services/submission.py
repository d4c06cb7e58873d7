"""The arguments and the result of `ServiceControl.submit`. Pure."""

from __future__ import annotations

from typing import TYPE_CHECKING

import msgspec
from msgspec.structs import replace

from manager.control.specs.image_pinning import pinned
from manager.control.specs.registry_auth import AuthSource
from manager.control.specs.service_changes import completed_spec
from manager.store import View
from proto.ids import ServiceID
from proto.images.imagestore import stored_digest
from proto.images.references import with_tag
from proto.objects import RegistryAuth, Service, ServiceSpec, TrustPolicy, with_ownership

if TYPE_CHECKING:
    from proto.volumes.hostpaths import PathReports


class Creation(msgspec.Struct, frozen=True):
    """A new service.

    Attributes:
        service_id: a caller that may have to try again draws the ID, so that a second attempt does
            not create another service. If it is "", the control API draws one.
        registry_auth: the credentials with which nodes pull the image.
        spare_names: if the spec's name is taken, the service gets the first free one of these.
        paths: what the nodes have at its writable paths; None if they were not asked.
    """

    spec: ServiceSpec
    service_id: str = ""
    registry_auth: RegistryAuth | None = None
    spare_names: tuple[str, ...] = ()
    paths: PathReports | None = None


class Update(msgspec.Struct, frozen=True):
    """A new spec for the service `ref`, which the caller has read at `version`.

    Attributes:
        registry_auth: new credentials, or which of the stored ones the service keeps.
        is_repeat: whether an earlier attempt may have made this update.
        request_id: the same for all attempts; "" if the caller makes only one.
        paths: as in `Creation`.
    """

    ref: str
    version: int
    spec: ServiceSpec
    registry_auth: RegistryAuth | AuthSource | None = AuthSource.SPEC
    is_repeat: bool = False
    request_id: str = ""
    paths: PathReports | None = None


class Rollback(msgspec.Struct, frozen=True):
    """A return to the kept spec version `number`, or without one to the previous spec."""

    ref: str
    version: int
    number: int | None = None


Submission = Creation | Update | Rollback


class ServiceResult(msgspec.Struct, frozen=True):
    """A committed change of a service, with all warnings for its author."""

    id: ServiceID
    warnings: list[str]


def is_already_applied(view: View, update: Update, service: Service) -> bool:
    """Tell whether an earlier attempt has given a service what a repeated update asks for."""
    if not update.is_repeat or service.asked_version <= update.version:
        return False
    if update.request_id and update.request_id == service.request_id:
        return True
    # Without that record, as in a cluster of a lower level, the specs have to tell.
    # An update whose image is missing can be rolled back before the request is repeated.
    if service.update_status is not None and service.update_status.state.is_rollback:
        rows = view.spec_versions.find("service_id", service.id)
        later = (row.spec for row in rows if row.spec_version > update.version)
        if any(_has_led_to(view, update, service.spec, spec) for spec in later):
            return True
    auth = update.registry_auth
    if not isinstance(auth, AuthSource) and auth != service.registry_auth:
        return False
    return _has_led_to(view, update, service.previous_spec, service.spec)


def _has_led_to(
    view: View, update: Update, former: ServiceSpec | None, stored: ServiceSpec
) -> bool:
    spec = completed_spec(view, with_ownership(update.spec, stored.task.ownership), stored)
    if stored.task.container.mounts:
        from manager.store.volumes.written import hide_additions  # noqa: PLC0415 -- only then

        spec, stored = hide_additions(spec), hide_additions(stored)
    if any(mount.is_unwritten for mount in stored.task.container.mounts):
        from manager.store.volumes.unwritten import settle_mounts  # noqa: PLC0415 -- only then

        spec = settle_mounts(view, spec, stored)
    if spec == stored or pinned(view, spec, stored) == stored:
        return True
    # The leader may have added a digest, from the image store or for a policy.
    spec = pinned(view, spec, former)
    if stored_digest(stored.task.container):
        return stored == spec
    container, image = spec.task.container, stored.task.container.image
    if not len(view.table(TrustPolicy)) or image.partition("@")[0] != with_tag(container.image):
        return False
    return stored == replace(
        spec, task=replace(spec.task, container=replace(container, image=image))
    )
