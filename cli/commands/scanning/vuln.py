"""`swarm vuln`: the findings of all services and images, and their dismissals."""

from __future__ import annotations

from datetime import UTC, datetime

from cli.collectionflag import COLLECTION
from cli.commands import common
from cli.commands.scanning import output
from cli.commands.scanning.output import Json
from cli.connection.transport import quoted
from cli.errors import CommandError
from cli.output.tables import layout
from cli.output.views import Listing
from cli.parsing.flags import Flag, Flags
from cli.program import Console, Spec
from gotext.durations import parse_instant
from proto.images.scanning import SCANS_PATH
from proto.parsing.units.durations import parse_seconds

_DISMISSALS = f"{SCANS_PATH}/dismissals"
_SECONDS_MAX = 100 * 366 * 86_400

VIEW = Listing(
    headers={
        "ID": "ID",
        "Vulnerability": "VULNERABILITY",
        "Collection": "COLLECTION",
        "Repository": "IMAGE",
        "Package": "PACKAGE",
        "ExpiresAt": "EXPIRES",
        "Author": "BY",
        "Reason": "REASON",
    },
    columns=(
        *("ID", "Vulnerability", "Collection", "Repository", "Package"),
        *("ExpiresAt", "Author", "Reason"),
    ),
)


def _write_findings(console: Console, report: Json, *, truncate: bool) -> list[str]:
    """Write a row for each finding, in whichever layers it is; return the severities."""
    users: dict[tuple[tuple[str, str], ...], tuple[set[str], set[str]]] = {}
    for row in report["Findings"]:
        key = tuple(output.finding_cells(row["Finding"]).items())
        services, images = users.setdefault(key, (set(), set()))
        services.update(row["Services"])
        images.update(row["Images"])
    rows = [
        dict(key)
        | {
            "SERVICES": output.some_names(sorted(services), truncate=truncate),
            "IMAGES": output.some_names(sorted(images), truncate=truncate),
        }
        for key, (services, images) in users.items()
    ]
    if rows:
        console.write(layout([list(rows[0]), *(list(row.values()) for row in rows)]))
    if any(row["Finding"]["Approximate"] for row in report["Findings"]):
        console.line(output.APPROXIMATE_NOTE)
    return [row["SEVERITY"] for row in rows]


def _list(console: Console, flags: Flags, arguments: list[str]) -> None:
    query = {
        "running": "1" if flags.is_on("running") else None,
        "dismissed": "1" if flags.is_on("dismissed") else None,
        "severity": flags.text("severity") or None,
        "id": arguments[0] if arguments else None,
    }
    report, truncate = (
        console.engine.get(f"{SCANS_PATH}/findings", query),
        not flags.is_on("no-trunc"),
    )
    if flags.text("format") == "json":
        output.write_json(console, report)
    else:
        severities = _write_findings(console, report, truncate=truncate)
        for row in report["NotCovered"]:
            names = row["Services"] if flags.is_on("running") else row["Images"]
            where, gap = output.some_names(names, truncate=truncate), row["Gap"]
            console.line(f"Not covered in {where}: {gap['Subject']}: {gap['Reason']}")
        services = output.counted(report["Services"], "service")
        scope = f"{services}, {output.counted(report['Images'], 'image')}"
        console.line(f"{output.summary(severities, is_covered=not report['NotCovered'])} ({scope})")
        console.line(output.age_line(report["Database"]))
    output.warn_of_database(console, report["Database"])


def _expiry(text: str) -> float | datetime:
    """Read a date or time, or else a duration in seconds."""
    moment = parse_instant(text) if "-" in text else None
    return parse_seconds(text) if moment is None else datetime.fromtimestamp(moment, UTC)


def _dismiss(console: Console, flags: Flags, arguments: list[str]) -> None:
    if not flags.text("reason").strip() or "expiry" not in flags:
        raise CommandError("a dismissal needs --reason and --expiry")
    until = flags["expiry"]
    if not isinstance(until, datetime):
        until = datetime.fromtimestamp(console.now + min(until, _SECONDS_MAX), UTC)
    body = {
        "Vulnerability": arguments[0],
        "Image": flags.text("image"),
        "Package": flags.text("package"),
        "Reason": flags.text("reason"),
        "ExpiresAt": until.isoformat(),
    }
    query = {COLLECTION.name: flags.text(COLLECTION.name) or None}
    row = console.engine.post(_DISMISSALS, body, query=query)
    console.line(row["ID"])
    package = f"the package {row['Package']} of " if row["Package"] else ""
    console.warn(
        f"{row['Vulnerability']} is dismissed for {package}{row['Repository'] or 'all images'} in "
        f"collection {row['Collection']} until {row['ExpiresAt']}."
    )


def _dismissals(console: Console, flags: Flags, _arguments: list[str]) -> None:
    common.show(console, flags, VIEW, console.engine.get(_DISMISSALS))


def _undismiss(console: Console, _flags: Flags, arguments: list[str]) -> None:
    def remove(reference: str) -> None:
        console.engine.delete(f"{_DISMISSALS}/{quoted(reference)}")
        console.line(reference)

    common.each(arguments, remove)


LIST = Spec(
    _list,
    (
        Flag("dismissed", "", "List the dismissed findings instead"),
        output.FORMAT,
        common.NO_TRUNC,
        Flag("running", "", "Only the images of running services"),
        output.severity_flag("severity", "Only findings of at least this severity"),
    ),
    "[OPTIONS] [VULNERABILITY]",
    most=1,
)
DISMISS = Spec(
    _dismiss,
    (
        COLLECTION._replace(help="Dismiss it in this collection and those below it"),
        Flag("expiry", "duration", "A duration such as 30d, or a date (required)", parse=_expiry),
        Flag("image", "string", "Only for this image, with any tag"),
        Flag("package", "string", "Only for this package"),
        Flag("reason", "string", "Why it does not matter (required)"),
    ),
    "[OPTIONS] VULNERABILITY",
    least=1,
    most=1,
)
DISMISSALS = Spec(_dismissals, (common.FORMAT, common.QUIET_IDS), "[OPTIONS]")
UNDISMISS = Spec(_undismiss, (), "DISMISSAL [DISMISSAL...]", least=1, most=None)
