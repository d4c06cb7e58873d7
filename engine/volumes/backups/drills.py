"""The handlers of `swarm backup-target drill`. The private key stays with the client."""

from __future__ import annotations

import base64
import contextlib
import hashlib
from pathlib import Path

from aiohttp import web

from engine.http.requests import RNG, backend_of, backup_backend_of, body_decoder, json_response
from engine.volumes.backups.convert import convert_job
from manager.backups import coverage
from manager.backups.drill_requests import request_drill, select_sets
from manager.backups.jobs import require_target
from manager.controllers.backups.inventory import update_all_sets
from manager.controllers.backups.recovery import fetch_records
from manager.controllers.backups.target import Storage
from manager.store import Transaction
from manager.store.backup_sets import get_keys, get_target
from proto.errors import InvalidError
from proto.objects import BackupSet
from proto.objects.backups import DRILL
from proto.volumes.backuprecords import read_wrapped_key
from proto.volumes.backupwire import Coverage, DrillSpec, RecordKeys, WireJob


async def queue_drills(request: web.Request) -> web.StreamResponse:
    """Queue the drills, and say what a restore would not bring back."""
    spec, links = await body_decoder(DrillSpec)(request), backup_backend_of(request).backup_links
    store, jobs = links.store(), dict[str, WireJob]()
    require_target(store.view(), DRILL)
    if not spec.volumes:
        await update_all_sets(store, links, store.view().nodes)
    rows, lacking = select_sets(store.view(), spec.volumes)

    def queue(tx: Transaction, row: BackupSet) -> None:
        jobs[row.id] = convert_job(request_drill(tx, row, request.app[RNG]))

    await store.batch(rows, queue)
    excluded = () if spec.volumes else tuple(coverage.list_excluded(store.view()))
    for service, node in () if spec.volumes else coverage.find_unlisted(store.view()):
        lacking.append(f"the volumes of service {service.spec.name} on {node.name} have no backup")
    return json_response(
        Coverage(excluded=excluded, unknown=tuple(lacking), jobs=tuple(jobs.values()))
    )


async def list_record_keys(request: web.Request) -> web.StreamResponse:
    """Return the encrypted key of each set's newest record in the target."""
    view = backend_of(request).control().view()
    select_sets(view, ())  # It says so if there is nothing to drill.
    target, keys = get_target(view), get_keys(view)
    assert target is not None
    assert keys is not None
    records = await fetch_records(Storage(target), Path(backend_of(request).facts().data_root))
    directories = {row.directory for row in view.table(BackupSet)}
    wrapped: dict[str, str] = {}
    for name, record in records.items():
        if (directory := Path(name).stem) in directories and directory not in wrapped:
            with contextlib.suppress(InvalidError):  # The drill of its set reports that.
                wrapped[directory] = base64.b64encode(read_wrapped_key(record)).decode()
    return json_response(RecordKeys(wrapped=wrapped, digest=hashlib.sha256(keys.key).hexdigest()))
