"""The routes /swarm: the cluster as a whole."""

from __future__ import annotations

from typing import Any

import msgspec
from aiohttp import web

from engine.audit.trail import changed_fields
from engine.consistency.attempts import Kind
from engine.consistency.repeats import settle_update
from engine.convert.swarm import (
    cluster_spec_from,
    cluster_to_json,
    new_root_from,
    refuse_new_root,
    swarm_to_json,
)
from engine.convert.wire import WireInit, WireJoin, WireUnlock, decoded, decoded_fields
from engine.gate.policy import Resource
from engine.gate.route import JSON, Body, Consistency, Place, Route
from engine.gate.targets import (
    SWARM,
)
from engine.gate.visibility import visibility_of
from engine.http.requests import (
    attempt_of,
    backend_of,
    flag,
    flag_in,
    json_body,
    json_response,
    membership_backend_of,
    once_per_request,
    to_the_end,
    version_of,
    volume_backend_of,
)
from engine.interfaces.backend import InitRequest, JoinRequest
from proto.errors import InvalidError, SequenceConflictError
from proto.networking.subnets import DEFAULT_ADDRESS_POOLS
from proto.objects import SUBNET_SIZE, ClusterSpec


async def inspect(request: web.Request) -> web.StreamResponse:
    """Describe the cluster, including its join tokens."""
    control = backend_of(request).control()
    cluster = control.cluster.get()
    if not visibility_of(request).shows(Resource("join-token")):
        return json_response(cluster_to_json(cluster))
    warnings = control.nodes.warn_of_join()
    return json_response(swarm_to_json(cluster) | ({"JoinWarnings": warnings} if warnings else {}))


async def init(request: web.Request) -> web.StreamResponse:
    """Create a cluster."""
    from manager.allocator.subnets import check_address_pool, check_data_path_port  # noqa: PLC0415 -- late

    wire = decoded(await json_body(request), WireInit)
    refuse_new_root(wire.spec)
    spec = cluster_spec_from(wire.spec, ClusterSpec(refuses_harm=not wire.force_new_cluster))
    if spec.reach:
        raise InvalidError("a new cluster cannot have Reach: set it with swarm update --reach")
    pools = wire.default_addr_pool or DEFAULT_ADDRESS_POOLS
    check_address_pool(pools, wire.subnet_size or SUBNET_SIZE)
    if wire.data_path_port:
        check_data_path_port(wire.data_path_port)
    # Clients ask for the lock in the spec. Older ones do so in a member of its own.
    auto_lock = spec.auto_lock_managers or wire.auto_lock_managers
    node_id = await to_the_end(
        request,
        membership_backend_of(request).swarm_init(
            InitRequest(
                listen_addr=wire.listen_addr,
                advertise_addr=wire.advertise_addr,
                data_path_addr=wire.data_path_addr,
                data_path_port=wire.data_path_port,
                default_addr_pool=wire.default_addr_pool,
                subnet_size=wire.subnet_size,
                force_new_cluster=wire.force_new_cluster,
                auto_lock=auto_lock,
                availability=wire.availability,
                spec=msgspec.structs.replace(spec, auto_lock_managers=auto_lock),
            )
        ),
    )
    return json_response(node_id)


async def join(request: web.Request) -> web.StreamResponse:
    """Join an existing cluster."""
    wire = decoded(await json_body(request), WireJoin)
    warnings = await to_the_end(
        request,
        membership_backend_of(request).swarm_join(
            JoinRequest(
                listen_addr=wire.listen_addr,
                advertise_addr=wire.advertise_addr,
                data_path_addr=wire.data_path_addr,
                remote_addrs=wire.remote_addrs,
                join_token=wire.join_token,
                availability=wire.availability,
            )
        ),
    )
    return json_response({"Warnings": list(warnings)}) if warnings else web.Response()


async def leave(request: web.Request) -> web.StreamResponse:
    """Leave the cluster."""
    await to_the_end(
        request, membership_backend_of(request).swarm_leave(force=flag(request, "force"))
    )
    kept = [volume.name for volume in volume_backend_of(request).volumes.all() if volume.replica_id]
    if not kept:
        return web.Response()
    warning = (
        f"This node keeps its copies of the replicated volumes {', '.join(kept)}. Use them in its "
        "next cluster with swarm volume adopt, or free their space with swarm volume rm."
    )
    return json_response({"Warnings": [warning]})


@once_per_request
async def _fields_in(request: web.Request) -> dict[str, Any]:
    return decoded_fields(await json_body(request), ClusterSpec)


def _audit_details(request: web.Request, given: dict[str, Any]) -> dict[str, str]:
    from manager.authority.rootchange import NewRoot  # noqa: PLC0415 -- late

    old = backend_of(request).control().cluster.get().spec
    new = cluster_spec_from(given, old)
    is_rotation = new.ca_force_rotate != old.ca_force_rotate or new_root_from(given) != NewRoot()
    is_switched = new.auto_lock_managers != old.auto_lock_managers
    return {
        "changed": changed_fields(old, new),
        "rotateCA": "true" if is_rotation else "",
        "autolock": str(new.auto_lock_managers).lower() if is_switched else "",
    }


async def update(request: web.Request) -> web.StreamResponse:
    """Change the cluster's spec; on request also replace its root, join tokens and unlock key."""
    from manager.authority.rootchange import NewRoot  # noqa: PLC0415 -- late

    control = backend_of(request).control()
    version = version_of(request, "swarm")
    given = await _fields_in(request)
    spec = cluster_spec_from(given, control.cluster.get().spec)
    new_root = new_root_from(given)
    try:
        await control.cluster.update(
            version,
            spec,
            rotate_worker_token=flag(request, "rotateWorkerToken"),
            rotate_manager_token=flag(request, "rotateManagerToken"),
            rotate_unlock_key=flag(request, "rotateManagerUnlockKey"),
            new_root=new_root,
        )
    except SequenceConflictError as error:
        if not attempt_of(request).is_repeat:
            raise
        found = control.cluster.get()
        settle_update(
            error,
            given=version,
            committed=found.asked_version,
            # A new root is not part of the spec. So the spec does not show whether an earlier
            # attempt has begun to replace the root.
            is_wanted=new_root == NewRoot() and found.spec == spec,
        )
    return web.Response()


async def unlock_key(request: web.Request) -> web.StreamResponse:
    """Return the key that unlocks managers; "" if managers are not locked."""
    return json_response({"UnlockKey": membership_backend_of(request).swarm_unlock_key()})


async def unlock(request: web.Request) -> web.StreamResponse:
    """Unlock this manager."""
    key = decoded(await json_body(request), WireUnlock).unlock_key
    if not key:
        raise InvalidError("the unlock key is empty: use the key shown by `swarm unlock-key`")
    await to_the_end(request, membership_backend_of(request).swarm_unlock(key))
    return web.Response()


_ROTATIONS = ("rotateWorkerToken", "rotateManagerToken", "rotateManagerUnlockKey")


ROUTES = (
    Route(
        "GET",
        "/swarm",
        inspect,
        "swarm.inspect",
        SWARM,
        consistency=Consistency.STRICT,
        is_audited=True,
    ),
    Route("POST", "/swarm/init", init, "swarm.init", SWARM, body=JSON),
    Route("POST", "/swarm/join", join, "swarm.join", SWARM, body=JSON),
    Route("POST", "/swarm/leave", leave, "swarm.leave", SWARM, audited_query=("force",)),
    Route(
        "POST",
        "/swarm/update",
        update,
        "swarm.update",
        SWARM,
        place=Place.LEADER,
        retry=Kind.REPEATABLE,
        is_once=lambda query: any(flag_in(query, name) for name in _ROTATIONS),
        body=Body(_fields_in),
        audited_query=_ROTATIONS,
        audit_details=_audit_details,
    ),
    Route(
        "GET",
        "/swarm/unlockkey",
        unlock_key,
        "swarm.unlock-key",
        SWARM,
        consistency=Consistency.STRICT,
        is_audited=True,
    ),
    Route("POST", "/swarm/unlock", unlock, "swarm.unlock", SWARM, body=JSON),
)
