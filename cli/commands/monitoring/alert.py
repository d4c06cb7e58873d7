"""The commands of `swarm alert` for alerts and silences."""

from __future__ import annotations

from typing import Any

from cli.commands import common
from cli.commands.images.repo import ago
from cli.errors import CommandError
from cli.output.views import Listing, Row
from cli.parsing.flags import Flag, Flags
from cli.program import Console, Spec
from proto.monitoring.alertwire import ALERTS_PATH, SILENCES_PATH
from proto.parsing.units.durations import parse_seconds
from proto.text import quoted

_SHORT_ID = 12
_COLUMNS = ("ID", "Severity", "Object", "State", "Began", "Summary")
_FIELDS = ("Rule", "Collection", "Affects", "Advice", "Since", "ResolvedAt", "SilencedUntil")
_ALERTS = Listing({name: name.upper() for name in (*_COLUMNS, *_FIELDS)}, _COLUMNS)
_SILENCE_COLUMNS = ("Object", "Until", "Author")
_SILENCES = Listing(
    {name: name.upper() for name in ("ID", "Collection", *_SILENCE_COLUMNS)}, _SILENCE_COLUMNS
)


def _describe_state(alert: Any) -> str:
    return "resolved" if alert["ResolvedAt"] else "silenced" if alert["SilencedUntil"] else "firing"


def _list(console: Console, flags: Flags, _arguments: list[str]) -> None:
    def convert(alert: Any) -> Row:
        shown = {"State": _describe_state(alert), "Began": ago(console, alert["Since"])}
        return {**alert, **shown, "ID": alert["ID"][:_SHORT_ID]}

    found = console.engine.get(ALERTS_PATH, {"all": "1" if flags.is_on("all") else None})
    common.show(console, flags, _ALERTS, [convert(alert) for alert in found])


def _inspect(console: Console, _flags: Flags, arguments: list[str]) -> None:
    alerts = console.engine.get(ALERTS_PATH, {"all": "1"})
    for reference in arguments:
        found = [a for a in alerts if a["Object"] == reference or a["ID"].startswith(reference)]
        if not found or not reference:
            raise CommandError(f"no such alert: {quoted(reference)}: see swarm alert ls --all")
        for alert in [row for row in found if not row["ResolvedAt"]] or found[:1]:
            console.line(alert["Summary"])
            lines = {
                "State": f"{alert['Severity']}, {_describe_state(alert)}",
                "Since": alert["Since"],
                "Resolved": alert["ResolvedAt"],
                "Silenced until": alert["SilencedUntil"],
                "Affects": alert["Affects"],
                "What to do": alert["Advice"],
                "First failure": alert.get("TaskID") and f"swarm service logs {alert['TaskID']}",
            }
            for label, text in lines.items():
                if text:
                    console.line(f"  {label + ':':16}{text}")


def _silence(console: Console, flags: Flags, arguments: list[str]) -> None:
    def silence(name: str) -> None:
        row = console.engine.post(SILENCES_PATH, {"Object": name, "Seconds": flags["for"]})
        console.line(f"{row['Object']} is silenced until {row['Until']}")

    if bool(arguments) != ("for" in flags):
        raise CommandError("name an object and a time: swarm alert silence node/NAME --for 2h")
    if arguments:
        common.each(arguments, silence)
    else:
        rows = [{"ID": row["Object"], **row} for row in console.engine.get(SILENCES_PATH)]
        common.show(console, flags, _SILENCES, rows)


def _unsilence(console: Console, _flags: Flags, arguments: list[str]) -> None:
    def unsilence(name: str) -> None:
        console.engine.delete(SILENCES_PATH, {"object": name})
        console.line(name)

    common.each(arguments, unsilence)


_ALL = Flag("all", "", "Also show resolved alerts", "a")
_FOR = Flag("for", "duration", "How long, such as 2h or 7d", parse=parse_seconds)
LIST = Spec(_list, (_ALL, common.FORMAT, common.QUIET_IDS), "[OPTIONS]")
INSPECT = Spec(_inspect, (), "ALERT|OBJECT [ALERT|OBJECT...]", least=1, most=None)
SILENCE = Spec(_silence, (_FOR, common.FORMAT), "[OPTIONS] [OBJECT...]", most=None)
UNSILENCE = Spec(_unsilence, (), "OBJECT [OBJECT...]", least=1, most=None)
