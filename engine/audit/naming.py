"""Names the object of an audit record as a person would. Pure."""

from __future__ import annotations

from engine.gate.call import Call
from engine.gate.route import Route

_NAMING_DETAILS = (
    "volume", "volumes", "channel", "domain", "host", "image", "name", "object", "tags", "t",
)  # fmt: skip
"""The details that name the object of a route which acts on a whole kind, the best first."""


def name_object(call: Call) -> str:
    """Return the name of what a request acts on; "" if its action says all."""
    name, route, details = call.resource.name if call.resource else "", call.route, call.details
    if route is None:
        return name
    if name and route.resource.kind == "repo":
        if "tag" in details:
            return f"{name}:{details['tag']}"
        return f"{name}@{details['digest']}" if "digest" in details else name
    if name:
        return name
    if route.resource.kind == "credential" or route.action == "user.set-default":
        return call.principal.name
    return next((details[key] for key in _NAMING_DETAILS if key in details), _name_setting(route))


def _name_setting(route: Route) -> str:
    """Tell apart the routes that share one action for all settings of a feature."""
    if not route.action.endswith(".configure") and route.action != "vulndb.update":
        return ""
    words = " ".join(word for word in route.pattern.split("/") if word not in {"", "v1"})
    return f"{words} (removed)" if route.method == "DELETE" else words
