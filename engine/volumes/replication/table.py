"""The API's routes for replicated volumes and migrations. Handlers are loaded when used."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING

from aiohttp import web
from aiohttp.typedefs import Handler

from engine.consistency.attempts import Kind
from engine.gate.route import Body, Consistency, Doc, Place, Route
from engine.gate.targets import SWARM, listed, whole
from engine.http.requests import body_decoder
from proto.late import LateName, call_late
from proto.volumes.replication.wire import (
    NODE_PATH,
    OPERATIONS_PATH,
    VOLUMES_PATH,
    VolumeChange,
    WireOperation,
    WireReplicatedVolume,
)

if TYPE_CHECKING:
    import engine.volumes.replication.adoption
    import engine.volumes.replication.changes
    import engine.volumes.replication.links
    import engine.volumes.replication.local
    import engine.volumes.replication.reading
    import engine.volumes.replication.recovering
else:
    engine = LateName("engine")

_BODY_BYTES_MAX = 64 * 1024


def _describe_change(_request: web.Request, change: VolumeChange) -> Mapping[str, str]:
    given = {
        "volume": change.name,
        "node": change.node,
        "from": change.from_,
        "snapshot": change.snapshot,
        "to": change.to,
        "collection": change.collection,
        "ignoreObstacles": "1" if change.ignore_obstacles else "",
        "dryRun": "1" if change.dry_run else "",
    }
    return {key: text for key, text in given.items() if text}


def _read(path: str, handler: Handler, doc: Doc) -> Route:
    return Route(
        *("GET", path, call_late(handler), "volume.list", listed("volume")),
        place=Place.LEADER,
        retry=Kind.READ,
        consistency=Consistency.FRESH,
        doc=doc,
    )


def _change(
    verb: str, handler: Handler, action: str, summary: str, response: object = WireOperation
) -> Route:
    status = 202 if response is WireOperation else 204 if response is None else 200
    return Route(
        *("POST", f"{VOLUMES_PATH}/{verb}", call_late(handler), action, whole("volume")),
        place=Place.LEADER,
        retry=Kind.REPEATABLE,
        body=Body(body_decoder(VolumeChange), _BODY_BYTES_MAX),
        audit_details=_describe_change,
        doc=Doc(summary, request=VolumeChange, response=response, status=status),
    )


ROUTES = (
    _read(
        *(VOLUMES_PATH, engine.volumes.replication.reading.list_volumes),
        Doc(
            "List the replicated volumes, with their copies and snapshots.",
            query={"name": "Only the volume with this name."},
            response=list[WireReplicatedVolume],
        ),
    ),
    _read(
        *(OPERATIONS_PATH, engine.volumes.replication.reading.list_operations),
        Doc(
            "List the operations on volumes of the last hour, newest first.",
            query={"id": "Only the operation with this ID."},
            response=list[WireOperation],
        ),
    ),
    _change(
        *("migrate", engine.volumes.replication.local.migrate, "volume.migrate"),
        "Move the local or replicated volume Name to Node, with its tasks. Reads From.",
    ),
    _change(
        *("evacuate", engine.volumes.replication.local.evacuate, "volume.migrate"),
        "Move the next local volumes of services off the node From, if any are left. Reads Avoid.",
    ),
    _change(
        *("convert", engine.volumes.replication.local.convert, "volume.update"),
        "Turn the local volume Name into a replicated one with Options. Reads From.",
    ),
    _change(
        *("adopt", engine.volumes.replication.adoption.adopt, "volume.create"),
        "Make the copy Name from a former cluster a volume in Collection; only for administrators. "
        "Reads From, To, Options and DryRun.",
    ),
    _change(
        *("start-empty", engine.volumes.replication.recovering.start_empty, "volume.remove"),
        "Let the tasks of the missing volume Name start with an empty one, and say what was done. "
        "Reads Node, the one that had it.",
        list[str],
    ),
    _change(
        *("use-copy", engine.volumes.replication.recovering.use_copy, "volume.restore"),
        "Give the tasks of the missing volume Name the copy on From, and say what was done. Reads "
        "Node, the one that had it.",
        list[str],
    ),
    _change(
        *("update", engine.volumes.replication.changes.update, "volume.update"),
        *("Change some Options of the volume Name.", None),
    ),
    _change(
        *("promote", engine.volumes.replication.changes.promote, "volume.promote"),
        "Promote the newest copy of Name if at most MaxLossSeconds are lost. Reads DryRun and "
        "IgnoreObstacles.",
    ),
    _change(
        *("clone", engine.volumes.replication.changes.clone, "volume.create"),
        "Create the volume To from Name, or from its Snapshot. Reads Options.",
    ),
    _change(
        *("snapshot", engine.volumes.replication.changes.create_snapshot, "volume.snapshot"),
        *("Take the snapshot Snapshot of the volume Name, and return its name.", str),
    ),
    _change(
        *("remove-snapshot", engine.volumes.replication.changes.remove_snapshot, "volume.snapshot"),
        *("Delete the snapshot Snapshot of the volume Name.", None),
    ),
    _change(
        *("restore", engine.volumes.replication.changes.restore, "volume.restore"),
        "Return the volume Name to its snapshot Snapshot.",
    ),
    Route(
        *("POST", NODE_PATH, call_late(engine.volumes.replication.links.serve_leader)),
        *("volume.relay", SWARM),
        is_audited=False,
        doc=Doc("Connect the leader with this node's copies.", response="application/octet-stream"),
        is_stream=True,
    ),
)
