"""Tells requests for this node's own networks from those for the cluster's.

Both have the same paths. The leader answers requests that change the cluster's networks, and must
not see the others.
"""

from __future__ import annotations

from aiohttp import web

from engine.convert.network import network_spec_of
from engine.gate.call import declared
from engine.gate.local.lookup import known_own_network
from engine.http.requests import backend_of, container_backend_of, json_body, once_per_request
from overlay.macvlan.parents import MODES
from proto.errors import UnavailableError
from proto.objects import NetworkSpec
from worker.network.addressing import BRIDGE_NAME
from worker.standalone.containers import StandaloneContainers


def standalone_of(request: web.Request) -> StandaloneContainers | None:
    """Return the node's own containers and networks; None if this daemon has none."""
    try:
        return container_backend_of(request).standalone
    except UnavailableError:
        return None


def has_own(request: web.Request, name: str) -> bool:
    """Tell whether this node has a network of its own with this name or ID."""
    return standalone_of(request) is not None and known_own_network(request, name) is not None


def is_own(spec: NetworkSpec) -> bool:
    """Tell whether a new network is to be one of this node, and not of the cluster."""
    return spec.is_config_only or (spec.driver in {BRIDGE_NAME, *MODES} and not spec.scope)


def is_alone(request: web.Request) -> bool:
    """Tell whether this node is in no cluster, so that it has no networks but its own."""
    return backend_of(request).facts().swarm.local_node_state == "inactive"


@once_per_request
async def network_spec_in(request: web.Request) -> NetworkSpec:
    """Decode the body of a request to create a network."""
    return network_spec_of(await json_body(request))


async def creates_own(request: web.Request) -> bool:
    """Tell whether this node serves a request to create a network."""
    return standalone_of(request) is not None and (
        is_alone(request) or is_own(await network_spec_in(request))
    )


async def removes_own(request: web.Request) -> bool:
    """Tell whether this node serves a request to remove a network."""
    return standalone_of(request) is not None and (
        is_alone(request) or has_own(request, request.match_info["name"])
    )


async def prunes_own(request: web.Request) -> bool:
    """Tell whether this node serves a prune; the leader removes the cluster's unused networks."""
    return standalone_of(request) is not None and not backend_of(request).is_manager


async def concerns_this_node(request: web.Request) -> bool:
    """Tell whether this node serves a request itself although its route is the leader's."""
    is_local = declared(request).is_local
    return is_local is not None and await is_local(request)
