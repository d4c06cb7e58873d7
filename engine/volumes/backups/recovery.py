"""The handlers of `swarm restore --from`. The private key stays with the client."""

from __future__ import annotations

import asyncio
import base64
from pathlib import Path

from aiohttp import web
from msgspec.structs import replace

from engine.convert.wire import WireInit, decoded
from engine.http.requests import (
    CLOCK,
    backend_of,
    backup_backend_of,
    body_decoder,
    image_backend_of,
    json_response,
    membership_backend_of,
    to_the_end,
)
from engine.interfaces.backend import InitRequest, RestoreRequest
from manager.backups.recovery import choose_state, note_image_damage, plan_recovery
from manager.backups.states import rank_states
from manager.controllers.backups.recovery import (
    fetch_records,
    list_wrapped_keys,
    open_records,
)
from manager.controllers.backups.setup import complete_target
from manager.controllers.backups.statereader import load_first_state, load_images
from manager.controllers.backups.target import Storage
from manager.controllers.backups.unrecorded import find_unrecorded
from manager.controllers.images.backup import receive_blobs
from manager.store.backup_sets import awaits_takeover, get_keys, is_isolated, is_trial
from proto.errors import ConflictError, InvalidError, SwarmError, with_message
from proto.objects import BackupEntry, BackupSet, BackupTarget
from proto.volumes.backupwire import RecoveryKeys, RecoveryPlan, RecoverySpec, TargetAccess

_PROBE_STEP = "stop if a manager of the original cluster still responds"


def _find_state_dir(request: web.Request) -> Path:
    return Path(backend_of(request).facts().data_root)


async def list_keys(request: web.Request) -> web.StreamResponse:
    """Return the encrypted keys of a target's records."""
    target = await complete_target(await body_decoder(TargetAccess)(request), None)
    records = await fetch_records(Storage(target), _find_state_dir(request))
    keys = (base64.b64encode(key).decode() for key in list_wrapped_keys(records))
    return json_response(RecoveryKeys(wrapped=tuple(keys)))


def _is_resumed(request: web.Request, key: bytes) -> bool:
    """Tell whether this node manages a cluster that was restored from the same target."""
    backend = backend_of(request)
    view = backend.control().view() if backend.is_manager else None
    if view is None or (keys := get_keys(view)) is None or keys.key != key:
        return False
    return awaits_takeover(view) or view.table(BackupSet).count("is_awaited", True) > 0


async def recover(request: web.Request) -> web.StreamResponse:
    """Make this node the only manager of the target's cluster; its volumes follow as jobs."""
    spec, backend = await body_decoder(RecoverySpec)(request), backend_of(request)
    try:
        key = bytes.fromhex(spec.key)
    except ValueError:
        raise InvalidError("the key must be hexadecimal") from None
    if spec.trial and spec.keep_nodes:
        raise InvalidError("a trial leaves all nodes to the original cluster: omit --keep-node")
    if spec.allow_outbound and not spec.trial:
        raise InvalidError("--allow-outbound is only for a restore with --trial")
    if _is_resumed(request, key):
        view = backend.control().view()
        if is_isolated(view) and spec.allow_outbound:
            raise ConflictError("this trial is isolated: to start again, run swarm leave --force")
        return json_response(
            RecoveryPlan(is_resumed=True, is_isolated=is_isolated(view), is_trial=is_trial(view))
        )
    if backend.node_id and not spec.dry_run:
        raise ConflictError("this node is part of a swarm: restore on a machine that is in none")
    given = {
        "ListenAddr": spec.listen_addr,
        "AdvertiseAddr": spec.advertise_addr,
        "DataPathAddr": spec.data_path_addr,
        "Availability": spec.availability,
    }
    wire = decoded({name: text for name, text in given.items() if text}, WireInit)
    target = await complete_target(spec.access, None)
    plan, restored, source = await _prepare_restore(request, spec, target, key)
    if spec.dry_run:
        return json_response(plan)
    async with receive_blobs(image_backend_of(request).cluster_images.copies) as received:
        if len(restored.view.images) and not (spec.no_images or source[1].flaw):
            try:
                storage = Storage(target, awaits_target=True)
                missing = await load_images(
                    storage, _find_state_dir(request), source, restored.view, received
                )
            except SwarmError as error:
                advice = "fix this and try again, or leave the images out with --no-images"
                raise with_message(error, f"{error.message}; {advice}") from error
            plan = replace(plan, images_error=missing)
            view = note_image_damage(restored.view, missing, request.app[CLOCK].wall())
            restored = replace(restored, view=view)
        init = InitRequest(
            listen_addr=wire.listen_addr,
            advertise_addr=wire.advertise_addr,
            data_path_addr=wire.data_path_addr,
            availability=wire.availability,
            restored=restored,
        )
        await to_the_end(request, membership_backend_of(request).swarm_init(init))
    return json_response(plan)


async def _prepare_restore(
    request: web.Request, spec: RecoverySpec, target: BackupTarget, key: bytes
) -> tuple[RecoveryPlan, RestoreRequest, tuple[BackupSet, BackupEntry]]:
    """Read the records and a state; return the plan, the state to load, and its backup."""
    storage, state_dir = Storage(target), _find_state_dir(request)
    records, warnings = open_records(await fetch_records(storage, state_dir), key)
    cluster, _ = choose_state(records)
    entries = rank_states(cluster, spec.state_id, needs_images=not spec.no_images)
    entry, backup, skipped = await load_first_state(storage, state_dir, cluster, entries, key)
    substitutes, unrecorded = await find_unrecorded(storage, state_dir, backup.view, records)
    hostname, now = backend_of(request).facts().name, request.app[CLOCK].wall()
    view, labels, plan = await asyncio.to_thread(
        plan_recovery,
        *(backup.view, records + substitutes, target, spec.keep_nodes, hostname, now),
        entry=entry,
        has_images=not spec.no_images,
        is_isolated=spec.trial and not spec.allow_outbound,
    )
    restored = RestoreRequest(
        *(view, backup.credentials, frozenset(spec.ignore)),
        former=None if spec.trial else backup.view,
        labels=labels,
        is_trial=spec.trial,
    )
    if spec.dry_run and spec.probe:
        try:
            await backup_backend_of(request).check_restore(restored)
        except ConflictError as error:
            warnings.append(f"the restore would stop: {error.message}")
    steps = plan.steps if spec.trial else (_PROBE_STEP, *plan.steps)
    plan = replace(plan, steps=steps, warnings=(*skipped, *plan.warnings, *unrecorded, *warnings))
    return replace(plan, is_trial=spec.trial), restored, (cluster, entry)
