"""The routes for disk space. Their handlers are imported at the first request."""

from __future__ import annotations

from http import HTTPStatus
from typing import TYPE_CHECKING

from engine.consistency.attempts import Kind
from engine.convert.imagestore import WirePrunedNames, WireRetention
from engine.gate.route import Audience, Body, Consistency, Doc, Place, Route
from engine.gate.targets import DAEMON, whole
from engine.http.requests import body_decoder
from proto.images.storenames import RETENTION_PATH, STORE_PATH
from proto.late import LateName, call_late
from proto.monitoring.diskusage import DISK_PATH, DiskUsage

if TYPE_CHECKING:
    import engine.imagestore.space.handlers
else:
    engine = LateName("engine")

ROUTES = (
    Route(
        *(
            "GET",
            DISK_PATH,
            call_late(engine.imagestore.space.handlers.measure),
            "disk.inspect",
            DAEMON,
        ),
        consistency=Consistency.LOCAL,
        reaches_nodes=True,
        doc=Doc("Return what takes the space in a node's state directory.", response=DiskUsage),
    ),
    Route(
        *("POST", f"{STORE_PATH}/prune", call_late(engine.imagestore.space.handlers.prune_names)),
        *("image.prune", whole("image")),
        place=Place.LEADER,
        retry=Kind.REPEATABLE,
        audited_query=("filters",),
        doc=Doc(
            "Remove the store's names outside repositories that no service or rollback needs.",
            query={"filters": "JSON, with `until` and `reference`."},
            response=WirePrunedNames,
        ),
    ),
    Route(
        *("GET", RETENTION_PATH, call_late(engine.imagestore.space.handlers.inspect_retention)),
        *("registry.configure", whole("registry")),
        consistency=Consistency.FRESH,
        doc=Doc("Return the retention rules of the store's names.", response=WireRetention),
    ),
    Route(
        *("PUT", RETENTION_PATH, call_late(engine.imagestore.space.handlers.set_retention)),
        *("registry.configure", whole("registry")),
        place=Place.LEADER,
        retry=Kind.REPEATABLE,
        body=Body(body_decoder(WireRetention)),
        doc=Doc(
            "Replace the retention rules of the store's names outside repositories.",
            request=WireRetention,
            status=HTTPStatus.NO_CONTENT.value,
        ),
    ),
    Route(
        *(
            "POST",
            f"{STORE_PATH}/unneeded",
            call_late(engine.imagestore.space.handlers.find_unneeded),
        ),
        *("image.transfer", whole("image")),
        audience=Audience.NODES,
        is_audited=False,
        doc=Doc(
            "Tell a node which of some of its images nothing names, by their positions.",
            request="application/json",
            response=list[int],
        ),
    ),
)
