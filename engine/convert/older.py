"""Adapts requests and answers to older versions of the Engine API. Pure.

All other modules read and write the newest version. As in Docker's Engine, members that a version
did not have are removed from its requests, and members that only older versions had are added to
answers.

Source: the API's version history (moby `api/docs/CHANGELOG.md`); moby
`daemon/server/router/{swarm/helpers,image/image_routes,system/system_routes}.go`.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import cache
from typing import Any, Literal

from engine.convert.common import Json
from engine.http.versions import Version
from proto.errors import InvalidError

_CONTAINER = "TaskTemplate.ContainerSpec"

Request = Literal["connect", "container", "service", "update"]
"""The requests whose bodies have members that came later."""

_SINCE: Mapping[Request, tuple[tuple[Version, tuple[str, ...]], ...]] = {
    # Docker passed it over before 1.54, by mistake.
    "connect": (((1, 44), ("EndpointConfig.MacAddress",)),),
    "container": (
        ((1, 43), ("HostConfig.Annotations",)),
        ((1, 56), ("HostConfig.Umask",)),
    ),
    "service": (
        ((1, 40), (f"{_CONTAINER}.Sysctls", f"{_CONTAINER}.Configs.Runtime")),
        ((1, 40), ("TaskTemplate.Placement.MaxReplicas",)),
        ((1, 41), (f"{_CONTAINER}.CapabilityAdd", f"{_CONTAINER}.CapabilityDrop")),
        ((1, 41), (f"{_CONTAINER}.Ulimits", "TaskTemplate.Resources.Limits.Pids")),
        ((1, 41), ("Mode.ReplicatedJob", "Mode.GlobalJob")),
        ((1, 44), (f"{_CONTAINER}.Privileges.Seccomp", f"{_CONTAINER}.Privileges.AppArmor")),
        ((1, 44), (f"{_CONTAINER}.Privileges.NoNewPrivileges",)),
        ((1, 44), (f"{_CONTAINER}.Healthcheck.StartInterval",)),
        ((1, 46), (f"{_CONTAINER}.Mounts.TmpfsOptions.Options", f"{_CONTAINER}.OomScoreAdj")),
        ((1, 52), ("TaskTemplate.Resources.SwapBytes", "TaskTemplate.Resources.MemorySwappiness")),
    ),
    "update": (
        ((1, 55), ("BlkioWeightDevice", "BlkioDeviceReadBps", "BlkioDeviceWriteBps")),
        ((1, 55), ("BlkioDeviceReadIOps", "BlkioDeviceWriteIOps")),
    ),
}
"""The members of requests that came later, each with the version that introduced it."""

_EMPTY_CONFIG: Json = {
    **dict.fromkeys(("User", "WorkingDir"), ""),
    **dict.fromkeys(("Env", "Cmd", "Volumes", "Entrypoint", "OnBuild", "Labels")),
}
"""The settings of an image that are empty; newer answers omit them."""

_CONTAINER_CONFIG: Json = {
    **dict.fromkeys(("Hostname", "Domainname", "Image"), ""),
    **dict.fromkeys(("AttachStdin", "AttachStdout", "AttachStderr"), False),
    **dict.fromkeys(("Tty", "OpenStdin", "StdinOnce"), False),
    **_EMPTY_CONFIG,
}
"""The empty settings of a container, which images used to have, although they mean nothing
there."""

_BRIDGE_PLACE: Json = {
    **dict.fromkeys(("EndpointID", "Gateway", "IPAddress", "MacAddress"), ""),
    **dict.fromkeys(("IPv6Gateway", "GlobalIPv6Address"), ""),
    **dict.fromkeys(("IPPrefixLen", "GlobalIPv6PrefixLen"), 0),
}
"""A container's place on the network `bridge`, which its settings had twice."""

_UNUSED_SETTINGS: Json = {
    **dict.fromkeys(("Bridge", "LinkLocalIPv6Address"), ""),
    **dict.fromkeys(("SecondaryIPAddresses", "SecondaryIPv6Addresses")),
    "HairpinMode": False,
    "LinkLocalIPv6PrefixLen": 0,
}
"""Members of a container's network settings that Docker has never filled in."""


_Tree = dict[str, Any]


@cache
def _later_members(request: Request, version: Version) -> _Tree:
    """Return the members of a request that a version did not have.

    They are a tree of names in lower case; a name with nothing below it is such a member.
    """
    tree: _Tree = {}
    for since, paths in _SINCE[request]:
        for path in paths if version < since else ():
            level = tree
            for name in path.lower().split("."):
                level = level.setdefault(name, {})
    return tree


def body_of(request: Request, value: Any, version: Version) -> Any:
    """Return the body of a request without the members that this version did not have."""
    later = _later_members(request, version)
    return _without(value, later) if later else value


def _without(value: Any, later: _Tree) -> Any:
    if isinstance(value, list):
        return [_without(item, later) for item in value]
    if not isinstance(value, dict):
        return value
    kept = {}
    for key, item in value.items():
        below = later.get(key.lower())
        if below is None:
            kept[key] = item
        elif below:
            kept[key] = _without(item, below)
    return kept


def check_new_container(body: Any, version: Version) -> list[str]:
    """Check what a request for a container has and newer versions do not take; return warnings.

    Raises:
        InvalidError: the request has a member that this version does not have any more.
    """
    if version < (1, 52):
        return []
    if _member(body, "MacAddress"):
        raise InvalidError(
            "container-wide MAC address no longer supported; use endpoint-specific MAC address "
            "instead"
        )
    bindings = _member(_member(body, "HostConfig"), "PortBindings")
    if not isinstance(bindings, dict):
        return []
    empty = ", ".join(port for port, places in bindings.items() if not places)
    warning = (
        f"Following container port(s) have an empty list of port-bindings: {empty}. "
        "Such bindings will be discarded in a future version."
    )
    return [warning] if empty else []


def _member(value: Any, name: str) -> Any:
    """Return a member of an object, whose name may be written in any case; {} without it."""
    if not isinstance(value, dict):
        return {}
    return next((item for key, item in value.items() if key.lower() == name.lower()), None) or {}


def container_filters(known: frozenset[str], version: Version) -> frozenset[str]:
    """Return the filters of a list of containers that this version has."""
    return known if version >= (1, 56) else known - {"annotation"}


def image_summary(members: Json, version: Version) -> Json:
    """Return an image in a list of images, as this version of the API writes it."""
    if version < (1, 43) and not members["RepoTags"] and not members["RepoDigests"]:
        members = members | {"RepoTags": ["<none>:<none>"], "RepoDigests": ["<none>@<none>"]}
    return members | {"VirtualSize": members["Size"]} if version < (1, 44) else members


def image(members: Json, version: Version) -> Json:
    """Return an image in full, as this version of the API writes it."""
    if version < (1, 52):
        empty = dict.fromkeys(("Parent", "Comment", "DockerVersion", "Author"), "")
        members = empty | members | {"Config": _EMPTY_CONFIG | members["Config"]}
    if version < (1, 50):
        members = members | {"Config": _CONTAINER_CONFIG | members["Config"]}
    if version < (1, 45):
        members = members | {"Container": "", "ContainerConfig": dict(_CONTAINER_CONFIG)}
    return members | {"VirtualSize": members["Size"]} if version < (1, 44) else members


def container_summary(members: Json, version: Version) -> Json:
    """Return a container in a list of containers, as this version of the API writes it."""
    if version >= (1, 52):
        return members
    return {name: value for name, value in members.items() if name != "Health"}


def network_summary(members: Json, version: Version) -> Json:
    """Return a network in a list of networks, which never has its containers."""
    rest = {name: value for name, value in members.items() if name != "Containers"}
    return rest if version >= (1, 52) else {**rest, "Containers": {}}


def container(members: Json, version: Version, mac: str = "") -> Json:
    """Return a container in full, as this version of the API writes it.

    Args:
        members: as the newest version has it.
        version: this version.
        mac: the MAC address that its user has chosen on its first network; "" if none.
    """
    if version >= (1, 52):
        return members
    settings = members["NetworkSettings"]
    bridge = settings["Networks"].get("bridge", {})
    place = {name: bridge.get(name, empty) for name, empty in _BRIDGE_PLACE.items()}
    return members | {
        "Config": {"OnBuild": None} | members["Config"] | ({"MacAddress": mac} if mac else {}),
        "NetworkSettings": {**_UNUSED_SETTINGS, **place, **settings},
    }


def event(members: Json, version: Version) -> Json:
    """Return an event, as this version of the API writes it."""
    kind, actor = members["Type"], members["Actor"]
    if version >= (1, 52) or kind not in {"container", "image"}:
        return members
    earlier = {"status": members["Action"], "id": actor["ID"]}
    if kind == "container":
        earlier["from"] = actor["Attributes"].get("image", "")
    return members | earlier


def info(members: Json, version: Version) -> Json:
    """Return the JSON of /info, as this version of the API writes it."""
    if version < (1, 52):
        members = members | {"KernelMemoryTCP": False}
    if version < (1, 50):
        members = members | {"BridgeNfIptables": False, "BridgeNfIp6tables": False}
    if version < (1, 49):
        commits = ("ContainerdCommit", "RuncCommit", "InitCommit")
        members = members | {
            name: members[name] | {"Expected": members[name]["ID"]} for name in commits
        }
        lists = ("AllowNondistributableArtifactsCIDRs", "AllowNondistributableArtifactsHostnames")
        members["RegistryConfig"] = members["RegistryConfig"] | dict.fromkeys(lists)
    return members
