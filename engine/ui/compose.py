"""The route that converts a compose file to a deployment, for clients that cannot do it.

Nothing is stored; the client sends the result to the route that deploys.
"""

from __future__ import annotations

import asyncio

import msgspec
from aiohttp import web

from engine.convert.compose import StackMemory, WireCompose, WireConverted, WireProblem
from engine.gate.call import principal_of
from engine.gate.rights import act_for_caller, rights_of
from engine.http.feature_state import SHARED
from engine.http.requests import asked_of, backend_of, json_response
from engine.routes.images.distribution import described_image
from engine.ui.conversions import Conversions, in_child
from manager.control.admission import knows_stack
from manager.control.stacks.projects import describe_project
from manager.control.stacks.variables import read_variables
from proto.deployments.projects import WireStoredProject
from proto.deployments.stacks import check_stack_name
from proto.errors import SwarmError, UnavailableError, reason_of
from proto.images.references import has_host, parse_reference

RESOLVE_SECONDS_MAX = 60.0


async def convert(request: web.Request) -> web.StreamResponse:
    """Return the deployment that a compose file stands for, or its problems with their lines."""
    stack, asked = request.match_info["name"], await asked_of(request, WireCompose)
    check_stack_name(stack)
    act_for_caller(request)  # Also an administrator's collection decides on the variables.
    view = backend_of(request).control().view()
    existing = [
        f"{noun} {row.spec.name}"
        for noun, table in (("secret", view.secrets), ("config", view.configs))
        for row in table.find("stack", stack)
        if view.shows(row)
    ]
    known = read_variables(view, stack)
    is_deployed = any(map(view.shows, view.services.find("stack", stack)))
    project = describe_project(view, stack) if knows_stack(view, stack) else WireStoredProject()
    memory = StackMemory(dict(known.values), known.secrets, known.last_used, is_deployed, project)
    job = msgspec.json.encode((stack, asked, view.require_cluster().spec.allowed, existing, memory))
    async with request.app[SHARED].get(Conversions).turn(principal_of(request).id):
        output = await in_child(job)
    if not asked.resolve_images or not rights_of(request).may_ask("registry.inspect"):
        return web.Response(body=output, content_type="application/json")
    result = msgspec.json.decode(output, type=WireConverted)
    await _pin_images(request, result)
    return json_response(result)


async def _pin_images(request: web.Request, result: WireConverted) -> None:
    """Add digests and platforms as `stack deploy` does; a service without one keeps its image."""
    services = [] if result.deployment is None else result.deployment.services
    deadline = asyncio.get_running_loop().time() + RESOLVE_SECONDS_MAX
    answers, reasons, absent = {}, {}, set()
    for index, service in enumerate(services):
        task, name = service.spec["TaskTemplate"], service.spec["Name"]
        image = task["ContainerSpec"]["Image"]
        reference = parse_reference(image)
        if image not in answers and (reference.domain not in absent or not has_host(image)):
            try:
                async with asyncio.timeout_at(deadline):
                    answers[image] = await described_image(request, image)
            except (SwarmError, TimeoutError) as error:
                answers[image], reasons[image] = {}, reason_of(error)
                if isinstance(error, UnavailableError | TimeoutError):
                    absent.add(reference.domain)
        if not (found := answers.get(image)):
            reason = reasons.get(image, "its registry cannot be reached")
            message = f"service {name}: the digest of {image} is not known: {reason}"
            line = result.lines.get(f"service {name}", 0)
            result.warnings.append(WireProblem("compose.yaml", line, 0, message))
            continue
        if not reference.digest:
            pinned = reference._replace(digest=found["Descriptor"]["digest"])
            task["ContainerSpec"]["Image"] = pinned.familiar
        if platforms := found.get("Platforms"):
            task.setdefault("Placement", {})["Platforms"] = [
                {"Architecture": platform.get("architecture", ""), "OS": platform.get("os", "")}
                for platform in platforms
            ]
        services[index] = msgspec.structs.replace(service, keep_image=bool(reference.digest))
