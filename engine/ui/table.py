"""The routes that were made for the web UI. `engine.ui` has their handlers, loaded at first use."""

from __future__ import annotations

from typing import TYPE_CHECKING

from engine.convert.compose import COMPOSE_BYTES_MAX, WireCompose, WireConverted
from engine.convert.usage import WireSample, WireUsage
from engine.convert.uses import WireHoldings, WireObjectUse
from engine.gate.route import Body, Consistency, Doc, Route
from engine.gate.targets import listed
from engine.http.transport.frames import JSON_LINES_TYPE
from engine.routes.services.stacks import ANY_STACK
from proto.deployments.templatewire import TEMPLATES_PATH, WireTemplate, WireTemplateProject
from proto.late import LateName, call_late

if TYPE_CHECKING:
    from aiohttp.typedefs import Handler

    import engine.ui.compose
    import engine.ui.templates
    import engine.ui.usage
    import engine.ui.uses
    import engine.ui.watch
else:
    engine = LateName("engine")


def _declare_uses(kind: str, handler: Handler) -> Route:
    return Route(
        "GET",
        f"/uses/v1/{kind}s",
        handler,
        f"{kind}.list",
        listed(kind),
        consistency=Consistency.FRESH,
        doc=Doc(
            f"List what uses each {kind}, and which changes of it would be refused.",
            query={"id": "Only the one with this `ID`."},
            response=list[WireObjectUse],
        ),
    )


ROUTES = (
    _declare_uses("secret", call_late(engine.ui.uses.of_secrets)),
    _declare_uses("config", call_late(engine.ui.uses.of_configs)),
    _declare_uses("network", call_late(engine.ui.uses.of_networks)),
    _declare_uses("volume", call_late(engine.ui.uses.of_volumes)),
    _declare_uses("image", call_late(engine.ui.uses.of_images)),
    _declare_uses("node", call_late(engine.ui.uses.of_nodes)),
    Route(
        "GET",
        "/uses/v1/holdings",
        call_late(engine.ui.uses.list_holdings),
        "container.list",
        listed("container"),
        reaches_nodes=True,
        doc=Doc(
            "Return the images and networks of this node's standalone containers.",
            query={"volumes": "Also list the volumes, with the containers that hold them."},
            response=WireHoldings,
        ),
    ),
    Route(
        *("GET", "/watch/v1", call_late(engine.ui.watch.stream), "event.list", listed("event")),
        consistency=Consistency.LOCAL,
        doc=Doc(
            "Stream short rows of all nodes, services and tasks, and then their changes.",
            query={"until": "The time at which the stream ends; by default it stays open."},
            response=JSON_LINES_TYPE,
        ),
        is_stream=True,
    ),
    Route(
        *("POST", "/stacks/v1/{name}/convert", call_late(engine.ui.compose.convert)),
        *("stack.deploy", ANY_STACK),
        body=Body(bytes_max=COMPOSE_BYTES_MAX),
        is_audited=False,
        doc=Doc(
            "Convert a compose file to a deployment, or list its errors; it changes nothing.",
            request=WireCompose,
            response=WireConverted,
        ),
    ),
    Route(
        *("GET", TEMPLATES_PATH, call_late(engine.ui.templates.list_templates)),
        *("stack.deploy", listed("stack")),
        consistency=Consistency.FRESH,
        doc=Doc("List the templates of the cluster's catalog.", response=list[WireTemplate]),
    ),
    Route(
        *("GET", f"{TEMPLATES_PATH}/project", call_late(engine.ui.templates.translate)),
        *("stack.deploy", listed("stack")),
        consistency=Consistency.FRESH,
        doc=Doc(
            "Translate a template into the files of a project; it changes nothing.",
            query={"name": "The template.", "host": "The application's host name."},
            response=WireTemplateProject,
        ),
    ),
    Route(
        *("GET", "/usage/v1", call_late(engine.ui.usage.of_cluster)),
        *("container.stats", listed("container")),
        doc=Doc(
            "Return the CPU time and memory of running tasks on all nodes.",
            query={
                "stack": "Only the tasks of this stack.",
                "service": "Without `stack`: only those of this service.",
                "node": "Only those on this node.",
            },
            response=WireUsage,
        ),
    ),
    Route(
        *("GET", "/usage/v1/node", call_late(engine.ui.usage.of_node)),
        *("container.stats", listed("container")),
        reaches_nodes=True,
        doc=Doc(
            "Return the CPU time and memory of this node's tasks.",
            query={"services": "Only those of the services with these IDs, separated by commas."},
            response=list[WireSample],
        ),
    ),
)
