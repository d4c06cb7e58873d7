"""The commands that find out what is wrong with nodes, the cluster and its networks."""

from __future__ import annotations

from typing import Any

from cli.commands import common
from cli.errors import CommandError, DaemonError
from cli.parsing.flags import Flag, Flags
from cli.program import Console, Spec

FINDINGS_EXIT_CODE = 2
"""The exit code if something is wrong; 1 means that the test was not possible."""


def _networks(console: Console, flags: Flags, arguments: list[str]) -> None:
    from cli.formats.doctor import VIEW, all_well, finding_rows  # noqa: PLC0415 -- only here
    from cli.output.views import render  # noqa: PLC0415 -- only here

    found = console.engine.get("/doctor/v1/networks", {"name": arguments[0] if arguments else None})
    form = flags.text("format")
    if not found["Findings"] and not form:
        console.write(all_well(found["Networks"]))
        return
    console.write(render(VIEW, finding_rows(found["Findings"]), form))
    if found["Findings"]:
        raise CommandError("", FINDINGS_EXIT_CODE)


def _trace(console: Console, flags: Flags, arguments: list[str]) -> None:
    from cli.formats.doctor import TRACE_VIEW, hop_rows  # noqa: PLC0415 -- only here
    from cli.output.views import render  # noqa: PLC0415 -- only here

    service, target = arguments
    host, _, port = target.rpartition(":")
    if not host or not port.isdigit():
        raise CommandError(
            f"swarm: invalid target {target}: use HOST:PORT, such as web:80 or [fd00::1]:80"
        )
    query = {"service": service, "host": host.strip("[]"), "port": port}
    walks = console.engine.get("/doctor/v1/trace", query)
    console.write(render(TRACE_VIEW, hop_rows(walks), flags.text("format")))
    if not all(hop["IsRight"] for walk in walks for hop in walk["Hops"]):
        raise CommandError("", FINDINGS_EXIT_CODE)


def _checks(console: Console, *, of_node: bool) -> Any:
    """Return the checks of the whole cluster where a leader answers, and else those of the node."""
    engine = console.engine
    if of_node or not engine.get("/info")["Swarm"].get("ControlAvailable"):
        return engine.get("/checks/v1")
    try:
        return engine.get("/doctor/v1/cluster")
    except DaemonError as error:
        unchecked: dict[str, object] = {
            "Topic": "quorum",
            "Grade": "failure",
            "What": "Only this node was checked because the leader did not respond: "
            f"{error.reason}.",
            "Remedy": "Run swarm doctor --node on the other managers.",
            "Nodes": [],
        }
        return [*engine.get("/checks/v1"), unchecked]


def _doctor(console: Console, flags: Flags, _arguments: list[str]) -> None:
    from cli.formats.checks import CHECKS_VIEW, check_rows, checks_text  # noqa: PLC0415 -- only here

    checks = _checks(console, of_node=flags.is_on("node"))
    if flags.text("format"):
        common.show(console, flags, CHECKS_VIEW, check_rows(checks))
    else:
        console.write(checks_text(checks))
    if any(one["Grade"] == "failure" for one in checks):
        raise CommandError("", FINDINGS_EXIT_CODE)


DOCTOR = Spec(_doctor, (common.FORMAT, Flag("node", "", "Check only this node")), "[OPTIONS]")
TRACE = Spec(_trace, (common.FORMAT,), "[OPTIONS] SERVICE HOST:PORT", least=2, most=2)
NETWORKS = Spec(_networks, (common.FORMAT,), "[OPTIONS] [NETWORK]", most=1)
