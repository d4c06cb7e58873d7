"""Checks what a user's new container, endpoint or network asks for, and what it refers to."""

from __future__ import annotations

import contextlib
import ipaddress
import re
from collections.abc import Mapping

import msgspec
from aiohttp import web

from engine.gate.call import CALL
from engine.gate.local.hostaccess import ENDPOINTS, reach_of, spec_violations
from engine.gate.local.lookup import known_container, known_own_network
from engine.gate.rights import require_this_node, rights_of
from engine.http.requests import backend_of, container_backend_of, daemon_of, volume_backend_of
from manager.access.actions import HOST_ACCESS
from manager.access.allowlist import require_host_access
from manager.access.backupcommands import require_backup_commands
from manager.access.containerlist import CONTAINERS, OWN_NETWORKS
from proto.errors import ConflictError, InvalidError, NotFoundError
from proto.ids import ContainerID, NetworkID
from proto.objects import (
    PREDEFINED_NETWORKS,
    Mount,
    Network,
    NetworkSpec,
    Ownership,
    StandaloneSpec,
)
from proto.text import printable, quoted
from worker.network.addressing import (
    BRIDGE_NAME,
    endpoint_settings,
    endpoints_of,
    linked_names,
    with_network_names,
    without_disabled,
)
from worker.options.mounts import VolumeRequest
from worker.standalone.admission import TASK_LABEL_PREFIX, Admission
from worker.standalone.networks import BRIDGE_ID
from worker.standalone.planning import mounts_of
from worker.standalone.sharing import joined_by
from worker.task.summary import ContainerSummary
from worker.volume.access import check_mount

_SHORT_ID_LENGTH = 12
_LIKE_A_CONTAINER = re.compile(r"[0-9a-f]{12,64}|.*\.[0-9a-z]{25}")
# `default` and `container:NAME` are modes in the place of a network's name.
_LIKE_A_NETWORK = re.compile(r"[0-9a-f]{12,64}|[0-9a-z]{25}|default|.*:.*", re.DOTALL)


def check_container_name(name: str) -> None:
    """Reject a name by which requests for another container would reach a user's."""
    if _LIKE_A_CONTAINER.fullmatch(name):
        raise InvalidError(
            f"the container name {quoted(name)} looks like an ID or like the name of a task: "
            "choose another name"
        )


def admit_container(
    request: web.Request, spec: StandaloneSpec, collection: str
) -> tuple[StandaloneSpec, Admission]:
    """Check a user's new container; return it with IDs for what it shares, and what was decided.

    Raises:
        DeniedError: the user lacks a permission.
        InvalidError: an object does not exist for the user. Clients take a 404 for a missing image.
        ConflictError: a volume's name is taken.
    """
    rights, spec = rights_of(request), without_disabled(spec)
    require_this_node(request)
    require_host_access(rights, collection, spec_violations(spec))
    for label in spec.labels:
        if label.startswith(TASK_LABEL_PREFIX):
            raise InvalidError(f"the label {printable(label, 100)} is reserved for tasks: omit it")
    ownership = Ownership(
        collection=collection,
        volumes=rights.collections("volume.use"),
        has_host_access=rights.allows(HOST_ACCESS, collection),
    )
    try:
        spec = _with_joined(request, spec, collection)
        sources = [text.partition(":")[0] for text in spec.host.volumes_from]
        others = {
            name: _inspected(request, name) for name in (*sources, *linked_names(spec.host.links))
        }
        networks = {name: usable_network(request, name) for name in endpoints_of(spec)}
    except NotFoundError as error:
        raise InvalidError(error.message) from error
    shared = tuple(mount for name in sources for mount in others[name].mounts)
    require_host_access(rights, collection, CONTAINERS.violations(shared))
    for mount in (*mounts_of(spec), *shared):
        _check_volume(request, mount, ownership)
        require_backup_commands(rights, collection, mount.volume_labels)
    names = {name: _reference_to(request, network) for name, network in networks.items()}
    return with_network_names(spec, names), Admission(
        ownership=ownership,
        containers={name: ContainerID(other.id) for name, other in others.items()},
        networks=_pins(request, *networks.values()),
    )


def _with_joined(request: web.Request, spec: StandaloneSpec, collection: str) -> StandaloneSpec:
    """Replace `container:NAME` by an ID. Joining a container gives all that this one has."""
    rights, modes = rights_of(request), {}
    for field in ("network_mode", "pid_mode", "ipc_mode"):
        if name := joined_by(getattr(spec.host, field)):
            donor = known_container(request, name)
            needs = [
                f"joining a container with {what}" for what in reach_of(daemon_of(request), donor)
            ]
            if donor.collection != collection:
                needs = ["joining a container of another collection"]
            for path in (collection, donor.collection):
                require_host_access(rights, path, needs)
            modes[field] = f"container:{donor.id}"
    return msgspec.structs.replace(spec, host=msgspec.structs.replace(spec.host, **modes))


def _inspected(request: web.Request, name: str) -> ContainerSummary:
    """Return a container whose environment or mounts a new one is to get."""
    other = known_container(request, name)
    if other.task_id:
        raise NotFoundError("container", name, f"No such container: {name}")
    what = f"container {quoted(other.name)}"
    rights_of(request).require("container.inspect", other.collection, what)
    return other


def _check_volume(request: web.Request, mount: Mount, ownership: Ownership) -> None:
    """Reject a foreign volume now; the node checks again whenever it mounts one."""
    if mount.type == "volume" and mount.source:
        with contextlib.suppress(NotFoundError):
            volume = volume_backend_of(request).volumes.inspect(mount.source)
            wanted = VolumeRequest(name=mount.source, labels=mount.volume_labels)
            check_mount(wanted, ownership, volume)


def usable_network(request: web.Request, name: str) -> Network:
    """Return the network of this node or of the cluster that a user's container may join.

    Raises:
        NotFoundError: it does not exist for the user; `host` and `none` are modes, not networks.
        DeniedError: the user may only see it.
    """
    network = known_own_network(request, name)
    # A short name may be that of a cluster's network, and the beginning of an ID by chance.
    if network is None or (name != network.spec.name and len(name) < _SHORT_ID_LENGTH):
        missing = NotFoundError("network", name, f"network {name} not found")
        if not name or name in PREDEFINED_NETWORKS:
            raise missing
        try:
            network = _cluster_network(request, name)
        except NotFoundError:
            raise missing from None
    if network.id != BRIDGE_ID:
        what = f"network {quoted(network.spec.name)}"
        rights_of(request).require("network.connect", network.collection, what)
    return network


def _cluster_network(request: web.Request, name: str) -> Network:
    mandate = request[CALL].mandate
    if mandate is None:
        return backend_of(request).control().networks.get(name)
    known = mandate.networks.get(name)
    if known is None:
        raise NotFoundError("network", name)
    spec = NetworkSpec(name=known.name)
    return Network(id=NetworkID(known.id), spec=spec, collection=known.collection)


def _reference_to(request: web.Request, network: Network) -> str:
    """Return what a container stores: a name that is pinned, or the ID of a cluster's network."""
    if network.id == BRIDGE_ID:
        return BRIDGE_NAME
    return network.spec.name if _pins(request, network) else network.id


def _pins(request: web.Request, *networks: Network) -> dict[str, NetworkID]:
    own = {network.id for network in container_backend_of(request).standalone.networks.all()}
    return {network.spec.name: network.id for network in networks if network.id in own}


def admit_endpoint(
    request: web.Request, container: ContainerSummary, name: str, settings: object
) -> tuple[str, Mapping[str, NetworkID]]:
    """Check that a user may connect a container; return the network's reference, and its pin."""
    network = usable_network(request, name)
    violations = ENDPOINTS.violations(endpoint_settings(name, settings))
    require_host_access(rights_of(request), container.collection, violations)
    return _reference_to(request, network), _pins(request, network)


def admit_network(
    request: web.Request, spec: NetworkSpec, collection: str
) -> list[ipaddress.IPv4Network]:
    """Check a user's new network of this node; return the addresses that it must not cover.

    Those are the other nodes', which this one may reach by its default route alone.
    """
    require_this_node(request)
    require_host_access(rights_of(request), collection, OWN_NETWORKS.violations(spec))
    if _LIKE_A_NETWORK.fullmatch(spec.name):
        raise InvalidError(
            f"the network name {quoted(spec.name)} looks like an ID or a network mode: choose "
            "another name"
        )
    view = backend_of(request).control().view()
    # On this node it would take the place of the cluster's network.
    if any(view.networks.find("name", spec.name)):
        raise ConflictError(f"network with name {spec.name} already exists")
    avoided = []
    for node in view.nodes:
        for address in (node.status.addr, node.description.data_path_address):
            with contextlib.suppress(ValueError):  # It is empty, or one of IPv6.
                avoided.append(ipaddress.IPv4Network(address))
    return avoided
