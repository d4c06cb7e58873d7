"""The exceptions: JSON that does not follow from the fields of a domain struct. Pure.

There are four tables, by domain struct:

- `FORMS` has fields that have another form in JSON.
- `BESIDES` has members of requests that are not fields.
- `CHECKS` has functions that check a request, or set defaults that depend on what it omits.
- `FILLED` has members that are always in an answer.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping
from typing import Annotated, Any, NamedTuple, get_args

import msgspec

from engine.schema.words import choices
from overlay.macvlan.parents import MODES
from proto.errors import DeniedError, InvalidError, NotImplementedYetError
from proto.objects import (
    ClusterSpec,
    ConfigReference,
    ContainerSpec,
    GenericResource,
    GlobalJobMode,
    GlobalMode,
    HostSettings,
    Mount,
    MountType,
    NetworkAttachmentConfig,
    NetworkSpec,
    Placement,
    PortBinding,
    Privileges,
    ReplicatedJobMode,
    ReplicatedMode,
    Resources,
    SecretReference,
    ServiceMode,
    ServiceSpec,
    StandaloneSpec,
    TaskSpec,
    UpdateConfig,
)
from proto.objects.notes import INT64_MAX, At

Json = dict[str, Any]

Given = dict[str, Any]
"""The values in a request: those of fields by the fields' names, others by the Engine's names."""


def int64(value: int) -> int:
    """Limit a number from a node to 64 bits, as Docker's client fails on larger ones."""
    return value if -INT64_MAX <= value <= INT64_MAX else min(max(value, -INT64_MAX), INT64_MAX)


class Form(NamedTuple):
    """A field's form in JSON: its type in requests, and the functions that convert it."""

    kind: Any
    read: Callable[[Any], Any]
    write: Callable[[Any], Any]


# --- a service's mode: an object that has one of four members -----------------------------------


class _Mode(msgspec.Struct, frozen=True):
    replicated: ReplicatedMode | None = None
    global_: Annotated[GlobalMode | None, At("Global")] = None
    replicated_job: ReplicatedJobMode | None = None
    global_job: GlobalJobMode | None = None


def _mode_of(wire: _Mode) -> ServiceMode:
    given = [mode for mode in msgspec.structs.astuple(wire) if mode is not None]
    if len(given) > 1:
        raise InvalidError("must specify only one service mode")
    return given[0] if given else ReplicatedMode()


def _mode_to_json(mode: ServiceMode) -> Json:
    match mode:
        case ReplicatedMode(replicas=replicas):
            return {"Replicated": {"Replicas": replicas}}
        case GlobalMode():
            return {"Global": {}}
        case ReplicatedJobMode(max_concurrent=concurrent, total_completions=total):
            return {"ReplicatedJob": {"MaxConcurrent": concurrent, "TotalCompletions": total}}
        case GlobalJobMode():
            return {"GlobalJob": {}}


# --- user-defined resources: a count, or one of a set -------------------------------------------

_COUNT = re.compile(r"[0-9]{1,19}")


class _Named(msgspec.Struct, frozen=True):
    kind: str
    value: str


class _Counted(msgspec.Struct, frozen=True):
    kind: str
    value: int


class _Generic(msgspec.Struct, frozen=True):
    named_resource_spec: _Named | None = None
    discrete_resource_spec: _Counted | None = None


def _generic_of(wire: _Generic) -> GenericResource:
    named, counted = wire.named_resource_spec, wire.discrete_resource_spec
    if named is not None and counted is None:
        return GenericResource(kind=named.kind, value=named.value, is_named=True)
    if counted is not None and named is None:
        return GenericResource(kind=counted.kind, value=str(counted.value))
    raise InvalidError(
        "a generic resource needs either NamedResourceSpec or DiscreteResourceSpec, and not both"
    )


def generic_to_json(resources: Iterable[GenericResource]) -> list[Json]:
    """Convert user-defined resources."""
    return [_generic_to_json(one) for one in resources]


def _generic_to_json(resource: GenericResource) -> Json:
    """Convert a resource; if its count is not a number, it is written as a named resource."""
    if resource.is_named or not _COUNT.fullmatch(resource.value):
        return {"NamedResourceSpec": {"Kind": resource.kind, "Value": resource.value}}
    return {"DiscreteResourceSpec": {"Kind": resource.kind, "Value": int64(int(resource.value))}}


# --- placement preferences: Docker knows `Spread` only ------------------------------------------


class _Preference(msgspec.Struct, frozen=True):
    descriptor: Annotated[str, At("Spread.SpreadDescriptor")] = ""


def _spread_of(wire: _Preference) -> str:
    if not wire.descriptor:
        raise InvalidError("a placement preference needs a Spread with a SpreadDescriptor")
    return wire.descriptor


# --- a container of a node -----------------------------------------------------------------------


def _words_of(wire: Any) -> tuple[str, ...]:
    """Read a command line, which older clients send as one text."""
    words = (wire,) if isinstance(wire, str) else wire
    if not isinstance(words, list | tuple) or not all(isinstance(word, str) for word in words):
        raise InvalidError("a container's Cmd and Entrypoint must be lists of strings")
    return tuple(words)


def _write_set(names: tuple[str, ...]) -> Json:
    """Write names as the members of an object, as Go's clients send sets."""
    return {name: {} for name in names}


_WORDS = Form(Any, _words_of, list)
_SET = Form(Mapping[str, Any], lambda wire: tuple(sorted(wire)), _write_set)


class _HostPort(msgspec.Struct, frozen=True, rename="pascal"):
    host_ip: str = ""
    host_port: str = ""


def _bindings_of(wire: Mapping[str, tuple[_HostPort, ...]]) -> tuple[PortBinding, ...]:
    return tuple(
        PortBinding(port=port, host_ip=one.host_ip, host_port=one.host_port)
        for port, places in sorted(wire.items())
        for one in places or (_HostPort(),)
    )


def _bindings_to_json(bindings: tuple[PortBinding, ...]) -> Json:
    result: Json = {}
    for one in bindings:
        place = {"HostIp": one.host_ip, "HostPort": one.host_port}
        result.setdefault(one.port, []).append(place)
    return result


FORMS: Mapping[tuple[type, str], Form] = {
    (ServiceSpec, "mode"): Form(_Mode, _mode_of, _mode_to_json),
    (Resources, "generic"): Form(
        tuple[_Generic, ...],
        lambda items: tuple(map(_generic_of, items)),
        generic_to_json,
    ),
    (Placement, "spread_preferences"): Form(
        tuple[_Preference, ...],
        lambda items: tuple(map(_spread_of, items)),
        lambda items: [{"Spread": {"SpreadDescriptor": item}} for item in items],
    ),
    # `_check_mount` checks the value, as its message names the mount.
    (Mount, "type"): Form(str, str, str),
    (StandaloneSpec, "command"): _WORDS,
    (StandaloneSpec, "entrypoint"): _WORDS,
    (StandaloneSpec, "exposed_ports"): _SET,
    (StandaloneSpec, "volumes"): _SET,
    (HostSettings, "port_bindings"): Form(
        Mapping[str, tuple[_HostPort, ...]], _bindings_of, _bindings_to_json
    ),
}

SIGNING_CERTIFICATE = "CAConfig.SigningCACert"
SIGNING_KEY = "CAConfig.SigningCAKey"
IPAM_DRIVER = "default"
LOCAL_SCOPE = "local"

_UNSERVED = {
    "CpuRealtimePeriod": "real-time scheduling",
    "CpuRealtimeRuntime": "real-time scheduling",
    "StorageOpt": "storage driver options",
}
"""Members of `HostConfig` that containers of a node cannot have, and what they ask for."""

BESIDES: Mapping[type, Mapping[str, Any]] = {
    HostSettings: dict.fromkeys(_UNSERVED, Any),
    ClusterSpec: {SIGNING_CERTIFICATE: str, SIGNING_KEY: str},
    ConfigReference: {"Runtime": Any},
    Mount: {"ImageOptions": Any, "ClusterOptions": Any},
    NetworkSpec: {
        "IPAM.Driver": str,
        "IPAM.Options": Mapping[str, str],
    },
    Privileges: {"CredentialSpec": Any},
    ServiceSpec: {"Networks": tuple[NetworkAttachmentConfig, ...]},
    TaskSpec: {"PluginSpec": Any, "NetworkAttachmentSpec": Any},
}


FILLED: Mapping[type, Mapping[str, Any]] = {
    ClusterSpec: {"TaskDefaults": {}},
    Privileges: {
        "CredentialSpec": None,
        "SELinuxContext": None,
        "Seccomp": None,
        "AppArmor": None,
        "NoNewPrivileges": False,
    },
}
"""Members that are in an answer even if they are empty, if the object around them is there."""


def _refuse(given: Given, member: str, what: str, remedy: str) -> None:
    """Refuse a member that is not supported, unless its value is false, 0 or empty."""
    if given.pop(member, None):
        raise InvalidError(f"{what} is not supported: {remedy}")


def _check_container(given: Given, _sent: Mapping[str, Any]) -> None:
    isolation = given.get("isolation", "")
    if isolation not in {"", "default"}:
        raise InvalidError(
            f"isolation {isolation!r} is not supported: it is only available on Windows; omit it "
            'or use "default"'
        )
    given.pop("isolation", None)  # Both values mean the same.


def _check_privileges(given: Given, _sent: Mapping[str, Any]) -> None:
    _refuse(given, "CredentialSpec", "a credential spec", "it is only available on Windows")


def _check_host_settings(given: Given, _sent: Mapping[str, Any]) -> None:
    for member, what in _UNSERVED.items():
        if given.pop(member, None):
            raise NotImplementedYetError(
                f"the container requests {what} (HostConfig.{member}): not supported by this "
                "version of Swarm"
            )


_MOUNT_TYPES: tuple[str, ...] = get_args(MountType)


def _check_mount(given: Given, sent: Mapping[str, Any]) -> None:
    kind, target = given.get("type", "volume"), given.get("target", "")
    if kind == "cluster":
        raise NotImplementedYetError(
            f"the mount at {target} is a cluster volume (CSI), which is not supported: use a "
            "volume plugin (volume-driver=NAME), or a local volume that mounts a file server such "
            "as NFS"
        )
    if kind not in _MOUNT_TYPES:
        raise InvalidError(
            f"mount type {kind!r} at {target} is not supported: use {choices(_MOUNT_TYPES)}"
        )
    where = f"of the {kind} mount at {target}"
    _refuse(given, "ImageOptions", f"ImageOptions {where}", "image mounts are not supported")
    _refuse(given, "ClusterOptions", f"ClusterOptions {where}", "cluster volumes are not supported")
    names = {name.lower() for name, value in sent.items() if value is not None}
    for other in _MOUNT_TYPES:
        if other != kind and f"{other}options" in names:
            raise InvalidError(f"{other.capitalize()}Options must not be given {where}")


def _check_secret(given: Given, _sent: Mapping[str, Any]) -> None:
    name = given.get("secret_name") or given.get("secret_id", "")
    _check_file(given, f"secret {name}")


def _check_config(given: Given, _sent: Mapping[str, Any]) -> None:
    name = given.get("config_name") or given.get("config_id", "")
    # `Runtime` may be an empty object, so its presence counts.
    if given.pop("Runtime", None) is not None:
        raise InvalidError(
            f"config {name} with a Runtime target is not supported: it is for credential specs, "
            "which are only available on Windows"
        )
    _check_file(given, f"config {name}")


def _check_file(given: Given, what: str) -> None:
    if "file" not in given:
        raise InvalidError(f"{what} has no File, which sets its path in the container")


def _check_job(given: Given, _sent: Mapping[str, Any]) -> None:
    """Let one task of a job run at a time, and as many complete, unless the request has numbers.

    Source: moby daemon/cluster/convert/service.go.
    """
    given.setdefault("max_concurrent", 1)
    given.setdefault("total_completions", given["max_concurrent"])


def _check_network(given: Given, _sent: Mapping[str, Any]) -> None:
    name = given.get("name", "")
    scope = given.pop("scope", "")
    if given.get("is_config_only"):
        if scope:
            raise DeniedError(
                f"configuration network {name} is local to this node: omit --scope, and set it on "
                "the networks that use this configuration"
            )
        given.pop("driver", None)
    # A request without a driver asks for a bridge of this node.
    has_bridge = given.get("driver", "bridge") == "bridge"
    is_of_node = has_bridge or given["driver"] in MODES
    if scope == LOCAL_SCOPE and not is_of_node:
        raise DeniedError(
            f"cannot downgrade network scope for {given['driver']} networks: omit the scope of "
            f"network {name}"
        )
    if scope not in {"", LOCAL_SCOPE} and has_bridge:
        raise NotImplementedYetError(
            f"network {name} is a swarm-scoped bridge network: not supported by this version of "
            "Swarm; use the overlay driver, or omit the scope"
        )
    if scope not in {"", LOCAL_SCOPE}:
        if not given.get("config_from") and is_of_node:
            raise DeniedError(
                f"swarm-scoped network {name} with driver {given['driver']} needs per-node "
                "settings: create them on each node with --config-only, and refer to them with "
                "--config-from"
            )
        given["scope"] = scope if is_of_node else ""
    if given.get("config_from") and not is_of_node:
        raise DeniedError(
            f"network {name} uses driver {given['driver']} with the configuration of another "
            f"network: only the drivers bridge, {' and '.join(MODES)} support --config-from"
        )
    driver = given.pop("IPAM.Driver", "")
    if driver not in {"", IPAM_DRIVER}:
        raise InvalidError(
            f"network {name} requests IPAM driver {driver!r}: only {IPAM_DRIVER} is supported"
        )
    given.pop("IPAM.Options", None)
    # A request without a driver asks for the Engine's default, `bridge`; that is refused later,
    # with a message that names the drivers.
    given.setdefault("driver", "bridge")


def _check_update(given: Given, _sent: Mapping[str, Any]) -> None:
    """As in the Engine, update all tasks at once if the request has no number for that."""
    given.setdefault("parallelism", 0)


def _check_task(given: Given, _sent: Mapping[str, Any]) -> None:
    runtime = given.get("runtime", "container")
    if runtime != "container":
        raise InvalidError(f"task runtime {runtime!r} is not supported: services run containers")
    _refuse(given, "PluginSpec", "a PluginSpec", "services run containers")
    _refuse(given, "NetworkAttachmentSpec", "a NetworkAttachmentSpec", "services run containers")


def _check_service(given: Given, _sent: Mapping[str, Any]) -> None:
    """Use the networks of the service, where older clients put them, if its task has none."""
    networks, task = given.pop("Networks", ()), given.get("task", TaskSpec())
    if networks and not task.networks:
        given["task"] = msgspec.structs.replace(task, networks=networks)


CHECKS: Mapping[type, Callable[[Given, Mapping[str, Any]], None]] = {
    ConfigReference: _check_config,
    ContainerSpec: _check_container,
    HostSettings: _check_host_settings,
    Mount: _check_mount,
    NetworkSpec: _check_network,
    Privileges: _check_privileges,
    ReplicatedJobMode: _check_job,
    SecretReference: _check_secret,
    ServiceSpec: _check_service,
    TaskSpec: _check_task,
    UpdateConfig: _check_update,
}
"""Each function gets the request's values, which it may change, and the object as it was sent."""
