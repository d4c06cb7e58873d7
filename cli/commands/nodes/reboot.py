"""`swarm node reboot`: shows the plan, asks, and follows the leader's run."""

from __future__ import annotations

import sys
import time
from http import HTTPStatus
from typing import Any

from cli.commands import common
from cli.connection.transport import encoded
from cli.errors import CommandError, DaemonError, DeclinedError, UnreachableError
from cli.parsing.flags import Flag, Flags
from cli.program import Console, Spec
from proto.monitoring.rebootwire import PLAN_PATH, RUN_PATH

POLL_SECONDS = 1.0
SILENCE_SECONDS_MAX = 900.0
"""How long the command waits for a manager, which may be rebooting."""
_STEPS = {"check": "waiting", "leave": "leaving", "reboot": "rebooting", "return": "returning"}


def _reboot(console: Console, flags: Flags, arguments: list[str]) -> None:
    is_chosen = bool(arguments) or flags.is_on("all")
    is_planning = flags.is_on("if-needed") or flags.is_on("dry-run") or flags.is_on("yes")
    if (arguments and flags.is_on("all")) or (is_planning and not is_chosen):
        raise CommandError("name the nodes to reboot, or use --all")
    if flags.is_on("cancel") and is_chosen:
        raise CommandError("--cancel ends the whole run: leave out the nodes and --all")
    if flags.is_on("cancel"):
        _cancel(console)
    elif is_chosen:
        _begin(console, flags, arguments)
    elif (run := console.engine.get(RUN_PATH))["State"] in {"running", "failed"}:
        _follow(console, run)
    else:
        raise CommandError("no reboot is under way: name the nodes to reboot, or use --all")


def _cancel(console: Console) -> None:
    run = console.engine.delete(RUN_PATH)
    if run["State"] == "running":
        console.line(f"The run ends when {run['Left'][0]} is back, or if you cancel it again.")
    else:
        console.line("The run is cancelled.")


def _begin(console: Console, flags: Flags, arguments: list[str]) -> None:
    query = [encoded({"node": common.own_node(console, name)}) for name in arguments]
    query.append(f"ifNeeded={flags.is_on('if-needed'):d}")
    plan = console.engine.get(f"{PLAN_PATH}?{'&'.join(query)}")
    _show_plan(console, plan)
    if flags.is_on("dry-run"):
        return
    if nodes := plan["Nodes"]:
        if not flags.is_on("yes"):
            _confirm(console)
        subjects = sorted({outage["Subject"] for node in nodes for outage in node["Outages"]})
        asked = {"Nodes": [node["ID"] for node in nodes], "Accepted": subjects}
        run = console.engine.post(RUN_PATH, asked)
        console.line("The leader continues without this command; swarm node reboot follows it.")
        if not flags.is_on("detach"):
            _follow(console, run)
    if skipped := [node["Name"] for node in plan["Skipped"]]:
        raise CommandError(f"these nodes were skipped: {', '.join(skipped)}")


def _show_plan(console: Console, plan: Any) -> None:
    for number, node in enumerate(plan["Nodes"], 1):
        console.line(
            f"{number}. Reboot {node['Name']}" + f" ({node['Reason']})" * bool(node["Reason"])
        )
        for outage in node["Outages"]:
            console.line(f"     Outage: {outage['Message']}")
    for node in plan["Skipped"]:
        console.line(f"Skip {node['Name']}: {node['Reason']}")
    if not plan["Nodes"] and not plan["Skipped"]:
        console.line("No node needs a reboot.")


def _confirm(console: Console) -> None:
    console.write("Go on? [y/N] ")
    console.flush()
    if sys.stdin.readline().strip().lower() not in {"y", "yes"}:
        console.line("")
        raise DeclinedError("no node was rebooted: confirm with --yes")


def _follow(console: Console, run: Any) -> None:
    """Print each change until the run ends; raise `CommandError` unless it has completed."""
    started_at, said = run["StartedAt"], ""
    while run["State"] == "running":
        line = f"{run['Left'][0]}: {_STEPS[run['Step']]}: {run['Message']}"
        if run["Message"] and line != said:
            console.line(said := line)
            console.flush()
        run = _read_next(console)
        if run["StartedAt"] != started_at:
            raise CommandError("this run has ended, and another has begun")
    if run["Done"]:
        console.line(f"Rebooted {', '.join(run['Done'])}.")
    if run["State"] == "failed":
        raise CommandError(f"the reboot has stopped at node {run['Left'][0]}: {run['Message']}")
    if run["State"] != "completed":
        raise CommandError("the reboot was cancelled")


def _read_next(console: Console) -> Any:
    until = console.monotonic + SILENCE_SECONDS_MAX
    while True:
        time.sleep(POLL_SECONDS)
        try:
            return console.engine.get(RUN_PATH)
        except (UnreachableError, DaemonError) as error:
            is_denied = (
                isinstance(error, DaemonError) and error.status < HTTPStatus.INTERNAL_SERVER_ERROR
            )
            if is_denied or console.monotonic > until:
                raise
            console.engine.close()


REBOOT = Spec(
    _reboot,
    (
        Flag("all", "", "Reboot all nodes", "a"),
        Flag("cancel", "", "End the run, or dismiss its failure"),
        Flag("detach", "", "Exit once the run has begun", "d"),
        Flag("dry-run", "", "Only show the plan"),
        Flag("if-needed", "", "Leave out the nodes that need no reboot"),
        Flag("yes", "", "Accept the plan and its outages without a question", "y"),
    ),
    "[OPTIONS] [NODE...]",
    most=None,
)
