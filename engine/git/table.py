"""The routes for stack variables and stacks from git. Their handlers are loaded at first use."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING

from aiohttp import web

from engine.attempts import Kind
from engine.gate.route import Body, Consistency, Doc, Place, Route
from engine.requests import body_decoder
from engine.routes.stacks import ANY_STACK
from proto.gitwire import VariablesChange, WireVariables
from proto.late import LateName, call_late

if TYPE_CHECKING:
    import engine.git.variables
else:
    engine = LateName("engine")

_STACK = "/stacks/v1/{name}"
_COLLECTION = {"collection": "The collection of a stack that does not exist yet."}
_PREVIEWS = {"previews": "With 1, the variables that the stack's previews get."}


def _describe_variables(_request: web.Request, change: VariablesChange) -> Mapping[str, str]:
    """Name the variables for the audit log; an invalid name may be a misplaced value."""
    names = {"set": [variable.name for variable in change.set], "removed": change.remove}
    return {key: ",".join(filter(str.isidentifier, found)) for key, found in names.items()}


ROUTES = (
    Route(
        *("GET", f"{_STACK}/variables", call_late(engine.git.variables.list_variables)),
        *("stack.inspect", ANY_STACK),
        consistency=Consistency.FRESH,
        doc=Doc(
            "List the variables of a stack, without the values of secret ones.",
            query=_COLLECTION | _PREVIEWS,
            response=WireVariables,
        ),
    ),
    Route(
        *("POST", f"{_STACK}/variables", call_late(engine.git.variables.change)),
        *("stack.deploy", ANY_STACK),
        place=Place.LEADER,
        retry=Kind.REPEATABLE,
        body=Body(body_decoder(VariablesChange)),
        audited_query=("collection", "previews"),
        audit_details=_describe_variables,
        doc=Doc(
            "Set and remove variables of a stack; this deploys nothing.",
            query=_COLLECTION | _PREVIEWS,
            request=VariablesChange,
            response=WireVariables,
        ),
    ),
)
