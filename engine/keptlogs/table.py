"""The routes /logs/v1. Their handlers are loaded at first use."""

from __future__ import annotations

from typing import TYPE_CHECKING

from engine.gate.route import Consistency, Doc, Route
from engine.gate.targets import DAEMON, listed
from proto.late import LateName, call_late
from proto.sessions.keptlogs import LOCAL_LINES_PATH, LOCAL_TASKS_PATH, TASKS_PATH, WireLoggedTasks

if TYPE_CHECKING:
    import engine.keptlogs.handlers
else:
    engine = LateName("engine")

_WHOSE = {"service": "The name or ID of a service.", "stack": "The name of a stack."}

ROUTES = (
    Route(
        *("GET", TASKS_PATH, call_late(engine.keptlogs.handlers.list_tasks)),
        *("service.logs", listed("service")),
        consistency=Consistency.STRICT,
        doc=Doc(
            "List the present and removed tasks of a service or stack that have a log.",
            query=_WHOSE | {"limit": "How many tasks of each service; 100 by default."},
            response=WireLoggedTasks,
        ),
    ),
    Route(
        *("GET", LOCAL_TASKS_PATH, call_late(engine.keptlogs.handlers.list_local)),
        *("history.logs", DAEMON),
        reaches_nodes=True,
        doc=Doc("For managers: list this node's logs.", query=_WHOSE, response="application/json"),
    ),
    Route(
        *("POST", LOCAL_LINES_PATH, call_late(engine.keptlogs.handlers.search_local)),
        *("history.logs", DAEMON),
        reaches_nodes=True,
        is_stream=True,
        doc=Doc(
            "For managers: search this node's logs.",
            request="application/json",
            response="application/octet-stream",
        ),
    ),
)
