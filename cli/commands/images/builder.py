"""The commands `swarm builder du` and `swarm builder prune`."""

from __future__ import annotations

import json

from cli.build.flags import BUILDER, size_bytes
from cli.commands import common
from cli.errors import CommandError
from cli.output.tables import ellipsis, layout
from cli.parsing.flags import Flag, Flags
from cli.program import Console, Spec
from gotext.durations import human_duration, parse_instant
from gotext.units import human_size

_DESCRIPTION_WIDTH = 60


def _usage(console: Console, flags: Flags, _arguments: list[str]) -> None:
    if flags.text("format") not in {"", "table", "json"}:
        raise CommandError("--format must be table or json")
    records = console.engine.get("/build/v1/cache", {"builder": flags.get("builder")})
    records.sort(key=lambda record: -record["Size"])
    if flags.text("format") == "json":
        for record in records:
            console.line(json.dumps(record))
        return
    rows = [["ID", "TYPE", "SIZE", "LAST USED", "DESCRIPTION"]]
    for record in records:
        age = human_duration(console.now - (parse_instant(record["LastUsedAt"]) or 0.0))
        text = record["Description"]
        text = text if flags.is_on("verbose") else ellipsis(text, _DESCRIPTION_WIDTH)
        used = "in use" if record["InUse"] else f"{age} ago"
        rows.append([record["ID"], record["Type"], human_size(record["Size"]), used, text])
    console.write(layout(rows))
    free = [record for record in records if not record["InUse"] and not record["Shared"]]
    for name, counted in (("Reclaimable", free), ("Total", records)):
        console.line(f"{name}: {human_size(sum(record['Size'] for record in counted))}")


def _prune(console: Console, flags: Flags, _arguments: list[str]) -> None:
    if "builder" in flags and "node" in flags:
        raise CommandError("specify either --builder or --node")
    if not flags.is_on("force"):
        what = "all build cache" if flags.is_on("all") else "all build cache that no image uses"
        common.confirm(console, what, "builder prune")
    query = {
        "all": "1" if flags.is_on("all") else None,
        "keep-storage": str(max(flags.get("keep-storage", 0), flags.get("reserved-space", 0))),
        "filters": common.filters_of(flags),
        "builder": flags.get("builder") or flags.get("node"),
    }
    report = console.engine.call("POST", "/build/prune", query)
    if deleted := report.get("CachesDeleted"):
        console.line("\n".join(["Deleted build cache objects:", *deleted, ""]))
    console.line(f"Total reclaimed space: {human_size(report.get('SpaceReclaimed', 0))}")


USAGE = Spec(
    _usage,
    (
        BUILDER,
        Flag("format", "string", "Format output: 'table' or 'json'"),
        Flag("verbose", "", "Do not truncate descriptions"),
    ),
    "[OPTIONS]",
)
PRUNE = Spec(
    _prune,
    (
        Flag("all", "", "Also remove the entries whose layers images use", "a"),
        BUILDER,
        common.FILTER,
        Flag("force", "", "Do not prompt for confirmation", "f"),
        Flag("keep-storage", "bytes", "Amount of cache to keep", parse=size_bytes),
        Flag("node", "string", "The same as --builder"),
        Flag("reserved-space", "bytes", "The same as --keep-storage", parse=size_bytes),
    ),
    "[OPTIONS]",
)
