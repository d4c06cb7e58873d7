"""The routes of the history. Their handlers are loaded at first use."""

from __future__ import annotations

from typing import TYPE_CHECKING

from engine.gate.nodes import NODE
from engine.gate.route import Doc, Route
from engine.gate.targets import DAEMON, listed
from engine.routes.services.services import SERVICE
from proto.late import LateName, call_late
from proto.monitoring.history import History, NodeStats
from proto.monitoring.historypaths import (
    LOCAL_PATH,
    LOCAL_STATS_PATH,
    NODES_PATH,
    REQUESTS_PATH,
    SERVICES_PATH,
)

if TYPE_CHECKING:
    import engine.observability.history.handlers
else:
    engine = LateName("engine")

_SPAN = {
    "seconds": "How far back to go, up to 30 days; an hour by default. It sets the resolution.",
}
_SERVICES = {"services": "Add the mean use of each service on the node."}

ROUTES = (
    Route(
        *("GET", NODES_PATH, call_late(engine.observability.history.handlers.list_nodes)),
        *("node.list", listed("node")),
        doc=Doc(
            "Return what each node uses now, or why that is unknown.", response=list[NodeStats]
        ),
    ),
    Route(
        *("GET", NODES_PATH + "/{id}", call_late(engine.observability.history.handlers.read_node)),
        *("node.inspect", NODE),
        doc=Doc("Return what a node has used.", query=_SPAN | _SERVICES, response=History),
    ),
    Route(
        *(
            "GET",
            SERVICES_PATH + "/{id}",
            call_late(engine.observability.history.handlers.read_service),
        ),
        *("container.stats", SERVICE),
        doc=Doc("Return what a service has used on all nodes.", query=_SPAN, response=History),
    ),
    Route(
        *("GET", REQUESTS_PATH, call_late(engine.observability.history.handlers.read_requests)),
        *("container.stats", listed("container")),
        doc=Doc(
            "Return the requests and errors of a stack's or a service's routes, on all nodes.",
            query={**_SPAN, "stack": "The stack.", "service": "Without `stack`: the service's ID."},
            response=History,
        ),
    ),
    Route(
        *("GET", LOCAL_PATH, call_late(engine.observability.history.handlers.read_local)),
        *("history.read", DAEMON),
        reaches_nodes=True,
        doc=Doc(
            "Return this node's own records, also on a worker.",
            query={
                **_SPAN,
                **_SERVICES,
                "service": "Those of the service with this full ID, instead of the machine's.",
                "routes": "The requests of these routes instead, separated by spaces.",
                "until": "The end, in seconds since 1970 or RFC 3339; now by default.",
            },
            response=History,
        ),
    ),
    Route(
        *("GET", LOCAL_STATS_PATH, call_late(engine.observability.history.handlers.measure_local)),
        *("history.read", DAEMON),
        reaches_nodes=True,
        doc=Doc("Return what this node uses now, also on a worker.", response=NodeStats),
    ),
)
