"""`swarm image scan` and `swarm image sbom`."""

from __future__ import annotations

from typing import Any

from cli.commands.scanning import output
from cli.commands.scanning.output import Json
from cli.connection.registry import auth_header
from cli.errors import CommandError
from cli.formats.image import short_id
from cli.output.tables import ellipsis, layout
from cli.parsing.flags import Flag, Flags
from cli.program import Console, Spec
from proto.errors import InvalidError
from proto.images.references import has_host, parse_reference
from proto.images.scanning import SCANS_PATH, SEVERITIES, UNKNOWN

_STEP_WIDTH = 80
_PLATFORM = Flag("platform", "string", "Only this platform of an index, such as linux/arm64")


def _request(console: Console, flags: Flags, route: str, name: str) -> Any:
    headers = {"X-Registry-Auth": auth_header(parse_reference(name))} if has_host(name) else {}
    query = {"name": name, "platform": flags.text("platform") or None}
    return console.engine.post(f"{SCANS_PATH}/{route}", query=query, headers=headers)


def _write_platform(console: Console, scan: Json) -> None:
    findings, gaps = scan["Findings"], scan["NotCovered"]
    facts = (scan["Platform"], scan["OS"], output.counted(scan["Packages"], "package"))
    console.line(f"\nPlatform: {', '.join(filter(None, facts))}")
    if findings:
        rows = [output.finding_cells(row) | {"LAYER": short_id(row["Layer"])} for row in findings]
        console.write(layout([list(rows[0]), *(list(row.values()) for row in rows)]))
        if any(row["Approximate"] for row in findings):
            console.line(output.APPROXIMATE_NOTE)
    blamed = {row["Layer"] for row in findings}
    for layer in scan["Layers"]:
        if layer["Digest"] in blamed and layer["CreatedBy"]:
            step = ellipsis(layer["CreatedBy"], _STEP_WIDTH)
            console.line(f"Layer {short_id(layer['Digest'])}: {step}")
    for gap in gaps:
        console.line(f"Not covered: {gap['Subject']}: {gap['Reason']}")
    dismissed = f" ({len(scan['Dismissed'])} dismissed)" if scan["Dismissed"] else ""
    console.line(
        output.summary([row["Severity"] for row in findings], is_covered=not gaps) + dismissed
    )


def _check_limit(console: Console, report: Json, severity: str) -> None:
    if report["Database"]["AgeSeconds"] is None:
        raise CommandError("--fail-on needs advisories: run swarm vulndb update")
    failing = SEVERITIES[SEVERITIES.index(severity) :]
    count = sum(
        row["Severity"] in failing for scan in report["Platforms"] for row in scan["Findings"]
    )
    if count:
        found = output.counted(count, "finding")
        raise CommandError(f"{report['Image']} has {found} of severity {severity} or higher")
    for scan in report["Platforms"]:
        unrated = [row["ID"] for row in scan["Findings"] if row["Severity"] == UNKNOWN]
        if unrated:
            console.warn(
                f"WARNING: --fail-on {severity} ignores {output.counted(len(unrated), 'finding')} "
                f"without a severity: {output.some_names(unrated, truncate=True)}. To fail on "
                f"any finding, use --fail-on {UNKNOWN}."
            )
        if gaps := [gap["Subject"] for gap in scan["NotCovered"]]:
            names = output.some_names(gaps, truncate=True)
            console.warn(f"WARNING: --fail-on {severity} ignores what is not covered: {names}")


def _scan(console: Console, flags: Flags, arguments: list[str]) -> None:
    if flags.text("format") == "cyclonedx":
        if "fail-on" in flags:
            raise CommandError("--fail-on cannot be used with --format cyclonedx")
        _sbom(console, flags, arguments)
        return
    report = _request(console, flags, "scan", arguments[0])
    if flags.text("format") == "json":
        output.write_json(console, report)
    else:
        console.line(f"Image: {report['Image']} ({report['Digest']})")
        console.line(output.age_line(report["Database"]))
        for scan in report["Platforms"]:
            _write_platform(console, scan)
    output.warn_of_database(console, report["Database"])
    name = arguments[0]
    if report["Source"] in {"manager", "task"} and has_host(name) and "@" not in name:
        console.warn(
            f"WARNING: this is the {report['Source']}'s copy of {name}. The registry may have "
            "another image under that tag: pull it first, or give its digest."
        )
    if "fail-on" in flags:
        _check_limit(console, report, flags.text("fail-on"))


def _sbom(console: Console, flags: Flags, arguments: list[str]) -> None:
    output.write_json(console, _request(console, flags, "sbom", arguments[0]))


def _form(text: str) -> str:
    if text not in {"table", "json", "cyclonedx"}:
        raise InvalidError("must be table, json or cyclonedx")
    return text


SCAN = Spec(
    _scan,
    (
        output.severity_flag("fail-on", "Exit with 1 if a finding has at least this severity"),
        Flag("format", "string", "Format output: 'table', 'json' or 'cyclonedx'", parse=_form),
        _PLATFORM,
    ),
    "[OPTIONS] IMAGE",
    least=1,
    most=1,
)
SBOM = Spec(_sbom, (_PLATFORM,), "[OPTIONS] IMAGE", least=1, most=1)
