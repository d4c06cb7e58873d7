"""The routes by which `swarm up` fills a new volume. Handlers are loaded when used."""

from __future__ import annotations

from typing import TYPE_CHECKING

from engine.gate.route import UPLOAD, Doc, Route, on_any_node
from engine.gate.targets import created
from proto.access.collections import COLLECTION_PARAMETER
from proto.late import LateName, call_late
from proto.volumes.uploads import UPLOAD_PATH, UploadFinish, UploadRequest, WireUpload

if TYPE_CHECKING:
    import engine.nodes.resources.uploads
else:
    engine = LateName("engine")

_NEW = created("volume", lambda request, _body: request.match_info["name"])
_QUERY = {COLLECTION_PARAMETER: "The collection of the volume."}

ROUTES = on_any_node(
    Route(
        *(
            "POST",
            UPLOAD_PATH,
            call_late(engine.nodes.resources.uploads.begin),
            "volume.create",
            _NEW,
        ),
        doc=Doc(
            "Begin or resume the upload of a folder for a volume that has no data.",
            query=_QUERY,
            request=UploadRequest,
            response=WireUpload,
        ),
    ),
    Route(
        *(
            "PUT",
            UPLOAD_PATH,
            call_late(engine.nodes.resources.uploads.receive),
            "volume.create",
            _NEW,
        ),
        body=UPLOAD,
        doc=Doc(
            "Send the entries of an upload.",
            query=_QUERY | {"attempt": "As the beginning of the upload has returned it."},
            request="application/octet-stream",
            status=204,
        ),
    ),
    Route(
        *("POST", f"{UPLOAD_PATH}/finish", call_late(engine.nodes.resources.uploads.finish)),
        *("volume.create", _NEW),
        doc=Doc("Make a complete upload a volume.", _QUERY, request=UploadFinish, status=204),
    ),
)
