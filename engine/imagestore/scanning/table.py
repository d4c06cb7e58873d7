"""The routes for scans and advisories. Their handlers are in `engine.imagestore.scanning`."""

from __future__ import annotations

from http import HTTPStatus
from typing import TYPE_CHECKING

from aiohttp import web

from engine.gate.call import principal_of
from engine.gate.rights import state_of
from engine.gate.route import UPLOAD, Audience, Body, Consistency, Doc, Route
from engine.gate.targets import created, listed, whole
from engine.http.requests import body_decoder, container_backend_of, json_response
from proto.errors import DeniedError
from proto.images.scanning import (
    SCANS_PATH,
    DatabaseStatus,
    DismissalSpec,
    ImageScan,
    ScheduleSpec,
    VulnList,
    WireDismissal,
)
from proto.images.storenames import STORE_PATH
from proto.late import LateName, call_late
from proto.objects import Dismissal

if TYPE_CHECKING:
    import engine.imagestore.scanning.advisories
    import engine.imagestore.scanning.dismissals
    import engine.imagestore.scanning.images
else:
    engine = LateName("engine")

_DATABASE = whole("vulndb")
_IMAGE = created("image", lambda request, _: request.query.get("name", ""))
_IMAGE_QUERY = {
    "name": "An image of the store, of this manager, of a running task or of an outside registry.",
    "platform": "Only this platform of an index, such as linux/arm64.",
}
_CREDENTIALS = {"X-Registry-Auth": "The credentials for an outside registry."}


async def container_images(request: web.Request) -> web.StreamResponse:
    """Tell a manager which image each container of this node runs."""
    principal = principal_of(request)
    if principal.kind != "node" or principal.id:
        raise DeniedError("only a manager may ask this, on a relayed connection")
    return json_response(
        {row.id: row.image_id for row in container_backend_of(request).containers()}
    )


def _name_dismissal(request: web.Request, _body: object) -> str:
    view, reference = state_of(request), request.match_info["id"]
    row = None if view is None else view.table(Dismissal).get(reference)
    return reference if row is None else row.vulnerability


ROUTES = (
    Route(
        "POST",
        f"{SCANS_PATH}/scan",
        call_late(engine.imagestore.scanning.images.scan),
        "vuln.inspect",
        _IMAGE,
        consistency=Consistency.STRICT,
        doc=Doc(
            "Return the findings of an image. If it has no inventory yet, take it; that needs "
            "`image.scan`.",
            query=_IMAGE_QUERY,
            headers=_CREDENTIALS,
            response=ImageScan,
        ),
    ),
    Route(
        "POST",
        f"{SCANS_PATH}/sbom",
        call_late(engine.imagestore.scanning.images.sbom),
        "vuln.inspect",
        _IMAGE,
        consistency=Consistency.STRICT,
        doc=Doc(
            "Return the inventory of an image in CycloneDX, as a scan would take it.",
            query=_IMAGE_QUERY,
            headers=_CREDENTIALS,
            response="application/vnd.cyclonedx+json",
        ),
    ),
    Route(
        "GET",
        f"{SCANS_PATH}/findings",
        call_late(engine.imagestore.scanning.images.list_findings),
        "vuln.list",
        listed("vuln"),
        consistency=Consistency.FRESH,
        doc=Doc(
            "List the findings of the running services and of the store's images.",
            query={
                "running": "1 leaves out the images that no service runs.",
                "severity": "Only findings of at least this severity.",
                "id": "Only the findings of this CVE or advisory.",
                "dismissed": "1 lists the dismissed findings instead.",
            },
            response=VulnList,
        ),
    ),
    Route(
        "GET",
        f"{SCANS_PATH}/database",
        call_late(engine.imagestore.scanning.advisories.status),
        "vulndb.inspect",
        _DATABASE,
        consistency=Consistency.FRESH,
        doc=Doc("Describe the database of advisories.", response=DatabaseStatus),
    ),
    Route(
        "POST",
        f"{SCANS_PATH}/database/upload",
        call_late(engine.imagestore.scanning.advisories.upload),
        "vulndb.update",
        _DATABASE,
        body=UPLOAD,
        doc=Doc(
            "Replace the database with OSV archives, which follow each other in the body.",
            query={
                "name": "The name of each archive, for messages.",
                "size": "The size of each archive; the last one may be left out.",
            },
            request="application/zip",
            response=DatabaseStatus,
        ),
    ),
    Route(
        "POST",
        f"{SCANS_PATH}/database/download",
        call_late(engine.imagestore.scanning.advisories.download),
        "vulndb.update",
        _DATABASE,
        consistency=Consistency.STRICT,
        doc=Doc(
            "Replace the database with OSV archives that this manager downloads.",
            query={"url": "An archive in place of the configured ones; it may be repeated."},
            response=DatabaseStatus,
        ),
    ),
    Route(
        "POST",
        f"{SCANS_PATH}/database/schedule",
        call_late(engine.imagestore.scanning.advisories.schedule),
        "vulndb.update",
        _DATABASE,
        body=Body(body_decoder(ScheduleSpec)),
        doc=Doc(
            "Set the URLs of the archives, or how often the leader downloads them.",
            request=ScheduleSpec,
            response=DatabaseStatus,
        ),
    ),
    Route(
        "GET",
        f"{SCANS_PATH}/dismissals",
        call_late(engine.imagestore.scanning.dismissals.list_all),
        "vuln.list",
        listed("vuln"),
        consistency=Consistency.FRESH,
        doc=Doc("List the dismissals that have not expired.", response=list[WireDismissal]),
    ),
    Route(
        "POST",
        f"{SCANS_PATH}/dismissals",
        call_late(engine.imagestore.scanning.dismissals.create),
        "vuln.dismiss",
        created("vuln", lambda _, spec: "" if spec is None else spec.vulnerability),
        body=Body(body_decoder(DismissalSpec)),
        audited_query=("collection",),
        audit_details=lambda _, spec: {
            "image": spec.image,
            "package": spec.package,
            "reason": spec.reason,
            "expires_at": spec.expires_at,
        },
        doc=Doc(
            "Dismiss the findings of a vulnerability in a collection, until an expiry.",
            query={"collection": "By default that of the image, or the caller's own."},
            request=DismissalSpec,
            response=WireDismissal,
            status=HTTPStatus.CREATED.value,
        ),
    ),
    Route(
        "DELETE",
        f"{SCANS_PATH}/dismissals/{{id}}",
        call_late(engine.imagestore.scanning.dismissals.remove),
        "vuln.dismiss",
        created("vuln", _name_dismissal),
        consistency=Consistency.STRICT,
        doc=Doc("Remove a dismissal.", status=HTTPStatus.NO_CONTENT.value),
    ),
    Route(
        "GET",
        f"{STORE_PATH}/containers",
        container_images,
        "image.transfer",
        whole("image"),
        audience=Audience.NODES,
        doc=Doc(
            "Tell the manager that scans them which images the containers of this node run.",
            response=dict[str, str],
        ),
    ),
)
