"""The commands that say where tasks go, and why some do not run."""

from __future__ import annotations

from cli.commands import common
from cli.commands.services.lastoutput import last_lines
from cli.commands.services.service import fetch
from cli.connection.transport import filters, quoted
from cli.parsing.flags import Flags
from cli.program import Console, Spec
from proto.services.autoscaling import AUTOSCALE


def _service(console: Console, flags: Flags, arguments: list[str]) -> None:
    from cli.formats.explain import SERVICE_VIEW, last_failed, node_rows, summary  # noqa: PLC0415 -- only here
    from cli.output.views import render  # noqa: PLC0415 -- only here

    service = fetch(console, arguments[0])
    answers = console.engine.get("/doctor/v1/placement", {"service": service["ID"]})
    form = flags.text("format")
    if not form:
        tasks = console.engine.get("/tasks", {"filters": filters({"service": [service["ID"]]})})
        output = last_lines(console, last_failed(tasks))
        scaling = ""
        if AUTOSCALE in (service["Spec"].get("Labels") or {}):
            answer = console.engine.get("/doctor/v1/scaling", {"service": service["ID"]})
            scaling = answer["Verdict"]
        text = summary(service, tasks, answers, output=output, scaling=scaling, now=console.now)
        console.write(f"{text}\n\n")
    console.write(render(SERVICE_VIEW, node_rows(answers), form))


def _node(console: Console, flags: Flags, arguments: list[str]) -> None:
    from cli.formats.explain import NODE_VIEW, service_rows  # noqa: PLC0415 -- only here
    from cli.output.views import render  # noqa: PLC0415 -- only here

    node = console.engine.get(f"/nodes/{quoted(common.own_node(console, arguments[0]))}")
    answers = console.engine.get("/doctor/v1/placement", {"node": node["ID"]})
    console.write(render(NODE_VIEW, service_rows(answers), flags.text("format")))


SERVICE = Spec(_service, (common.FORMAT,), "[OPTIONS] SERVICE", least=1, most=1)
NODE = Spec(_node, (common.FORMAT,), "[OPTIONS] NODE", least=1, most=1)
