"""The API's routes for the trash of volumes. Handlers are loaded when used."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING

from aiohttp import web

from engine.gate.route import Body, Consistency, Doc, Route
from engine.gate.targets import listed, whole
from engine.http.requests import body_decoder
from proto.late import LateName, call_late
from proto.volumes.trashwire import (
    TRASH_PATH,
    TrashPurge,
    TrashRestore,
    WireRestoredVolume,
    WireTrash,
)

if TYPE_CHECKING:
    import engine.volumes.trash.handlers
else:
    engine = LateName("engine")

_BODY_BYTES_MAX = 64 * 1024


def _describe_restore(_request: web.Request, asked: TrashRestore) -> Mapping[str, str]:
    given = {"volume": asked.volume, "name": asked.name, "node": asked.node}
    return {key: text for key, text in given.items() if text}


def _describe_purge(_request: web.Request, asked: TrashPurge) -> Mapping[str, str]:
    return {"volumes": ",".join(asked.volumes)} | ({"node": asked.node} if asked.node else {})


ROUTES = (
    Route(
        *("GET", TRASH_PATH, call_late(engine.volumes.trash.handlers.list_trash)),
        *("volume.list", listed("volume")),
        consistency=Consistency.LOCAL,
        doc=Doc(
            "List the removed volumes that can be restored; on a manager, those of all nodes.",
            query={"node": "Only those of this node."},
            response=WireTrash,
        ),
    ),
    Route(
        *("POST", f"{TRASH_PATH}/restore", call_late(engine.volumes.trash.handlers.restore)),
        *("volume.create", whole("volume")),
        body=Body(body_decoder(TrashRestore), _BODY_BYTES_MAX),
        audit_details=_describe_restore,
        doc=Doc("Restore a removed volume.", request=TrashRestore, response=WireRestoredVolume),
    ),
    Route(
        *("POST", f"{TRASH_PATH}/purge", call_late(engine.volumes.trash.handlers.purge)),
        *("volume.purge", whole("volume")),
        body=Body(body_decoder(TrashPurge), _BODY_BYTES_MAX),
        audit_details=_describe_purge,
        doc=Doc("Delete removed volumes for good.", request=TrashPurge, status=204),
    ),
)
