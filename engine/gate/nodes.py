"""Finds the node that a request names."""

from __future__ import annotations

from aiohttp import web

from engine.gate.policy import Resource
from engine.gate.targets import in_path
from engine.http.requests import backend_of
from proto.access.collections import collection_of_node
from proto.objects import Node

SELF = "self"


def node_ref(request: web.Request, ref: str) -> str:
    """Replace `self` by this node's ID; Docker's client does this for some commands only."""
    return backend_of(request).node_id if ref == SELF else ref


def node_resource(node: Node) -> Resource:
    """Describe a node for the policy."""
    return Resource("node", node.id, node.name, node.spec.labels, collection_of_node(node))


async def lookup_node(request: web.Request, reference: str) -> Resource:
    """Find a node for the gate."""
    return node_resource(backend_of(request).control().nodes.get(node_ref(request, reference)))


NODE = in_path("node", "id", lookup_node)
