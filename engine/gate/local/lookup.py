"""Finds a node's own containers and networks for a caller, and the collection for new ones."""

from __future__ import annotations

from collections.abc import Mapping

from aiohttp import web

from engine.gate.call import CALL, policy_of
from engine.gate.clusterpolicy import ClusterPolicy
from engine.gate.policy import PUBLIC, Resource
from engine.gate.rights import collection_for, rights_of, state_of
from engine.http.requests import backend_of, container_backend_of
from manager.access.places import is_access_used
from proto.access.collections import COLLECTION_PARAMETER, parse_collection
from proto.errors import ConflictError, InvalidError, NotFoundError
from proto.objects import PREDEFINED_NETWORKS, Network, ReplicatedVolume, StandaloneSpec
from worker.standalone.networks import BRIDGE_ID
from worker.standalone.planning import mounts_of
from worker.task.summary import ContainerSummary
from worker.volume.access import name_taken

PUBLIC_NETWORK_IDS = frozenset({BRIDGE_ID, *PREDEFINED_NETWORKS})
"""Every user sees these networks, though not the containers of others on them."""


def knows(request: web.Request, resource: Resource) -> bool:
    """Tell whether an object exists for the caller that names it."""
    call, policy = request[CALL], policy_of(request)
    if not call.is_restricted:
        return True
    test = policy.knows if isinstance(policy, ClusterPolicy) else policy.shows
    return test(call.principal, resource)


def has_access_control(request: web.Request) -> bool:
    """Tell whether this is a manager of a cluster with accounts or collections."""
    view = state_of(request)
    return view is not None and is_access_used(view)


def new_collection(request: web.Request, action: str, labels: Mapping[str, str] = {}) -> str:
    """Return the collection for a new object; a worker cannot check that it exists."""
    backend, asked = backend_of(request), request.query.get(COLLECTION_PARAMETER, "")
    if asked and backend.node_id and not backend.is_manager and not request[CALL].is_restricted:
        return parse_collection(asked)
    return collection_for(request, action, labels)


def refuse_replicated_mounts(request: web.Request, spec: StandaloneSpec) -> None:
    """Keep a container from getting an empty local volume with the name of a replicated one."""
    view = state_of(request)
    if view is None or not len(view.table(ReplicatedVolume)):
        return
    from manager.store.volumes.replicated.rows import find_mounted  # noqa: PLC0415 -- only with such volumes

    for row in filter(None, (find_mounted(view, mount) for mount in mounts_of(spec))):
        if not rights_of(request).knows("volume", row.collection):
            raise name_taken(row.name)
        raise ConflictError(f"volume {row.name} is replicated, so only a service can mount it")


def container_resource(container: ContainerSummary) -> Resource:
    """Describe a container for the policy."""
    return Resource(
        "container", container.id, container.name, container.labels, container.collection
    )


def network_resource(network: Network) -> Resource:
    """Describe a network of the node or of the cluster for the policy."""
    collection = PUBLIC if network.id in PUBLIC_NETWORK_IDS else network.collection
    return Resource("network", network.id, network.spec.name, network.spec.labels, collection)


def known_container(request: web.Request, name: str) -> ContainerSummary:
    """Return the container with a name, an ID or the beginning of one, if the caller knows it.

    Raises:
        InvalidError: several have IDs that begin with it.
        NotFoundError: this node has no such container.
    """
    backend, wanted = container_backend_of(request), name.removeprefix("/")
    exact = backend.container(wanted)
    if exact is not None and knows(request, container_resource(exact)):
        return exact
    matching = [
        container
        for container in (backend.containers() if wanted else ())
        if container.id.startswith(wanted) and knows(request, container_resource(container))
    ]
    if len(matching) > 1:
        raise InvalidError(f"Multiple IDs found with provided prefix: {wanted}")
    if not matching:
        raise NotFoundError("container", wanted, f"No such container: {wanted}")
    return matching[0]


def known_own_network(request: web.Request, name: str) -> Network | None:
    """Return the node's network with a name, an ID or the beginning of one, among those known."""
    own = container_backend_of(request).standalone.networks
    known = [net for net in (own.bridge(), *own.all()) if knows(request, network_resource(net))]
    exact = next((net for net in known if name in {net.id, net.spec.name}), None)
    matching = [net for net in known if name and net.id.startswith(name)]
    return exact or (matching[0] if len(matching) == 1 else None)
