"""The handlers for the variables of a stack."""

from __future__ import annotations

from aiohttp import web

from engine.convert.consequences import read_consent
from engine.gate.rights import act_for_caller
from engine.gate.state import transact
from engine.http.requests import attempt_of, backend_of, body_decoder, flag, json_response
from manager.control.stacks.variables import change_variables, read_generated, read_variables
from proto.deployments.gitwire import VariablesChange, WireVariable, WireVariables
from proto.deployments.stacks import check_stack_name


def get_stack_name(request: web.Request) -> str:
    """Return the stack of a request.

    Raises:
        InvalidError: its name is invalid.
    """
    check_stack_name(request.match_info["name"])
    return request.match_info["name"]


async def list_variables(request: web.Request) -> web.StreamResponse:
    """List the variables, without the values of the secret ones."""
    act_for_caller(request)  # An administrator's request may name a collection too.
    view, for_previews = backend_of(request).control().view(), flag(request, "previews")
    known = read_variables(view, get_stack_name(request), for_previews=for_previews)
    variables = [WireVariable(name=name, value=value) for name, value in known.values.items()]
    variables += (WireVariable(name=name, secret=True) for name in known.secrets)
    return json_response(
        WireVariables(
            collection=known.collection,
            variables=sorted(variables, key=lambda variable: variable.name),
            last_used=list(known.last_used),
            generated=known.generated,
        )
    )


async def show(request: web.Request) -> web.StreamResponse:
    """Return a generated variable with its value."""
    act_for_caller(request)
    view, name = backend_of(request).control().view(), request.query.get("variable", "")
    value = read_generated(view, get_stack_name(request), name)
    return json_response(WireVariable(name=name, value=value, secret=True))


async def change(request: web.Request) -> web.StreamResponse:
    """Set and remove variables."""
    stack, asked = get_stack_name(request), await body_decoder(VariablesChange)(request)
    for_previews, is_repeat = flag(request, "previews"), attempt_of(request).is_repeat
    consent = read_consent(request.query)
    await transact(
        request,
        lambda tx: change_variables(
            tx, stack, asked, for_previews=for_previews, is_repeat=is_repeat, consent=consent
        ),
    )
    return await list_variables(request)
