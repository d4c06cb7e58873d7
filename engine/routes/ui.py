"""The routes that were made for the web UI. `engine.ui` has their handlers, loaded at first use."""

from __future__ import annotations

from engine.frames import JSON_LINES_TYPE
from engine.gate.route import Consistency, Doc, Route
from engine.gate.targets import listed
from engine.routes.lazy import lazy

ROUTES = (
    Route(
        *("GET", "/watch/v1", lazy("engine.ui.watch", "stream"), "event.list", listed("event")),
        consistency=Consistency.LOCAL,
        doc=Doc(
            "Stream short rows of all nodes, services and tasks, and then their changes.",
            query={"until": "The time at which the stream ends; by default it stays open."},
            response=JSON_LINES_TYPE,
        ),
    ),
)
