"""The API's routes for backups to a target. Their handlers are loaded at the first request."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING

from aiohttp import web
from aiohttp.typedefs import Handler

from engine.consistency.attempts import Kind
from engine.convert.consequences import CONSENT_QUERY
from engine.gate.route import Body, Consistency, Doc, Place, Route
from engine.gate.targets import SWARM, listed, whole
from engine.http.requests import body_decoder
from proto.late import LateName, call_late
from proto.volumes.backupwire import (
    JOBS_PATH,
    NODE_PATH,
    RECOVERY_PATH,
    REFRESH_PATH,
    STATUS_PATH,
    TARGET_PATH,
    TRIAL_SECONDS_MAX,
    VOLUMES_PATH,
    Coverage,
    DrillSpec,
    RecordKeys,
    RecoveryKeys,
    RecoveryPlan,
    RecoverySpec,
    RefreshSpec,
    TargetAccess,
    TargetSpec,
    VolumeChoice,
    WireBackupSet,
    WireBackupStatus,
    WireJob,
    WireRefreshPlan,
    WireTarget,
)

if TYPE_CHECKING:
    import engine.volumes.backups.drills
    import engine.volumes.backups.links
    import engine.volumes.backups.recovery
    import engine.volumes.backups.target
    import engine.volumes.backups.volumes
else:
    engine = LateName("engine")

_BODY_BYTES_MAX = 256 * 1024


def _describe_choice(_request: web.Request, choice: VolumeChoice) -> Mapping[str, str]:
    given = {"volume": choice.name, "node": choice.node, "id": choice.backup_id, "to": choice.to}
    return {key: text for key, text in given.items() if text}


def _configure(
    method: str, path: str, handler: Handler, doc: Doc, extra_seconds: float = 0.0
) -> Route:
    return Route(
        *(method, f"{TARGET_PATH}{path}", call_late(handler), "backup.configure", SWARM),
        place=Place.LEADER,
        retry=Kind.REPEATABLE,
        body=Body(body_decoder(TargetSpec), _BODY_BYTES_MAX) if doc.request else Body(),
        doc=doc,
        extra_seconds=extra_seconds,
    )


def _act_on_volume(path: str, handler: Handler, action: str, doc: Doc) -> Route:
    return Route(
        *("POST", f"{VOLUMES_PATH}/{path}", call_late(handler), action, whole("backup")),
        place=Place.LEADER,
        retry=Kind.REPEATABLE,
        body=Body(body_decoder(VolumeChoice), _BODY_BYTES_MAX),
        audit_details=_describe_choice,
        doc=doc,
    )


def _refresh(path: str, handler: Handler, doc: Doc) -> Route:
    def describe(_request: web.Request, spec: RefreshSpec) -> Mapping[str, str]:
        return {"stack": spec.stack, "from": spec.source}

    return Route(
        *("POST", f"{REFRESH_PATH}{path}", call_late(handler), "backup.restore", whole("backup")),
        place=Place.LEADER,
        retry=Kind.REPEATABLE,
        body=Body(body_decoder(RefreshSpec), _BODY_BYTES_MAX),
        audit_details=describe,
        doc=doc,
    )


def _describe_job(summary: str) -> Doc:
    return Doc(summary, request=VolumeChoice, response=WireJob, status=202)


ROUTES = (
    Route(
        *(
            "GET",
            TARGET_PATH,
            call_late(engine.volumes.backups.target.inspect),
            "backup.configure",
            SWARM,
        ),
        consistency=Consistency.FRESH,
        doc=Doc("Describe the backup target and the cluster's own backups.", response=WireTarget),
    ),
    _configure(
        *("POST", "", engine.volumes.backups.target.set_target),
        Doc(
            "Test and set the backup target.",
            query=CONSENT_QUERY,
            request=TargetSpec,
            response=Coverage,
        ),
        TRIAL_SECONDS_MAX,
    ),
    _configure(
        *("DELETE", "", engine.volumes.backups.target.remove),
        Doc("Stop all backups; the target keeps its files.", status=204),
    ),
    _configure(
        *("POST", "/takeover", engine.volumes.backups.target.take_over),
        Doc(
            "Let a restored cluster write to the target, send alerts and deploy from git.",
            status=204,
        ),
    ),
    _configure(
        *("POST", "/cancel", engine.volumes.backups.target.cancel),
        Doc(
            "Cancel jobs that run or wait.",
            query={"job": "The beginning of a job's ID.", "all": "Cancel all jobs."},
            response=list[WireJob],
        ),
    ),
    _configure(
        *("POST", "/run", engine.volumes.backups.target.run),
        Doc("Queue the backup of all that has a schedule.", response=Coverage),
    ),
    _configure(
        *("POST", "/verify", engine.volumes.backups.target.verify),
        Doc("Queue the verification of all backups.", response=Coverage),
    ),
    Route(
        *("POST", f"{TARGET_PATH}/drill", call_late(engine.volumes.backups.drills.queue_drills)),
        *("backup.configure", SWARM),
        place=Place.LEADER,
        retry=Kind.REPEATABLE,
        body=Body(body_decoder(DrillSpec), _BODY_BYTES_MAX),
        doc=Doc("Queue restores into scratch space.", request=DrillSpec, response=Coverage),
    ),
    _configure(
        *("POST", "/keys", engine.volumes.backups.drills.list_record_keys),
        Doc("Read the encrypted keys of the records in the target.", response=RecordKeys),
    ),
    Route(
        *("GET", STATUS_PATH, call_late(engine.volumes.backups.volumes.get_status)),
        *("backup.list", listed("backup")),
        consistency=Consistency.FRESH,
        doc=Doc("Tell whether the cluster makes backups.", response=WireBackupStatus),
    ),
    Route(
        *("GET", VOLUMES_PATH, call_late(engine.volumes.backups.volumes.list_sets)),
        *("backup.list", listed("backup")),
        consistency=Consistency.FRESH,
        doc=Doc(
            "List the volumes with their backups.",
            query={"name": "Only the volumes with this name."},
            response=list[WireBackupSet],
        ),
    ),
    Route(
        *("GET", JOBS_PATH, call_late(engine.volumes.backups.volumes.list_jobs)),
        *("backup.list", listed("backup")),
        consistency=Consistency.FRESH,
        doc=Doc("List the present and recent jobs, newest first.", response=list[WireJob]),
    ),
    _act_on_volume(
        *("backup", engine.volumes.backups.volumes.back_up, "backup.create"),
        _describe_job("Queue the backup of a volume."),
    ),
    _act_on_volume(
        *("restore", engine.volumes.backups.volumes.restore, "backup.restore"),
        _describe_job("Queue the restore of a volume."),
    ),
    _refresh(
        "/plan",
        engine.volumes.backups.volumes.plan_refresh,
        Doc("Say whose data a refresh puts where.", request=RefreshSpec, response=WireRefreshPlan),
    ),
    _refresh(
        "",
        engine.volumes.backups.volumes.refresh,
        Doc(
            "Queue the restores of one stack's backups into the volumes of another.",
            request=RefreshSpec,
            response=list[WireJob],
            status=202,
        ),
    ),
    _act_on_volume(
        *("cancel", engine.volumes.backups.volumes.cancel, "backup.restore"),
        Doc("Cancel the restore of a volume.", request=VolumeChoice, status=204),
    ),
    _act_on_volume(
        *("backup/cancel", engine.volumes.backups.volumes.cancel_backup, "backup.create"),
        Doc("Cancel the backup of a volume.", request=VolumeChoice, status=204),
    ),
    _act_on_volume(
        *("remove/cancel", engine.volumes.backups.volumes.cancel_removal, "backup.remove"),
        Doc("Cancel the deletion of a volume's backups.", request=VolumeChoice, status=204),
    ),
    _act_on_volume(
        *("remove", engine.volumes.backups.volumes.remove, "backup.remove"),
        _describe_job("Queue the deletion of one backup of a volume, or of all."),
    ),
    Route(
        *("POST", f"{RECOVERY_PATH}/keys", call_late(engine.volumes.backups.recovery.list_keys)),
        *("swarm.restore", SWARM),
        body=Body(body_decoder(TargetAccess), _BODY_BYTES_MAX),
        doc=Doc("Read the encrypted key of a target.", request=TargetAccess, response=RecoveryKeys),
    ),
    Route(
        *("POST", RECOVERY_PATH, call_late(engine.volumes.backups.recovery.recover)),
        *("swarm.restore", SWARM),
        body=Body(body_decoder(RecoverySpec), _BODY_BYTES_MAX),
        doc=Doc("Restore a cluster from a target.", request=RecoverySpec, response=RecoveryPlan),
    ),
    Route(
        *(
            "POST",
            NODE_PATH,
            call_late(engine.volumes.backups.links.serve_leader),
            "backup.relay",
            SWARM,
        ),
        is_audited=False,
        doc=Doc(
            "Connect the leader with this node's volumes.", response="application/octet-stream"
        ),
        is_stream=True,
    ),
)
