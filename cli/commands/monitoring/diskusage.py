"""The command `swarm system df`."""

from __future__ import annotations

import json
from http import HTTPStatus
from typing import Any

from cli.commands.nodeflag import NODE
from cli.errors import CommandError, DaemonError
from cli.output.tables import layout
from cli.parsing.flags import Flag, Flags
from cli.program import Console, Spec
from gotext.units import binary_size
from proto.monitoring.diskusage import DISK_PATH, OUTSIDE
from proto.text import printable

_LARGEST_SHOWN = 5


def _list_nodes(console: Console) -> dict[str, str]:
    """Return the names of all nodes by ID; "" stands for a daemon that knows only itself."""
    info = console.engine.get("/info")
    if not info["Swarm"].get("ControlAvailable"):
        return {"": info["Name"]}
    own = info["Swarm"]["NodeID"]
    return {
        ("" if node["ID"] == own else node["ID"]): node["Spec"].get("Name")
        or node.get("Description", {}).get("Hostname", node["ID"])
        for node in console.engine.get("/nodes")
    }


def _format_usage(name: str, usage: dict[str, Any], *, is_verbose: bool) -> str:
    state = f" ({usage['State']})" if usage["State"] else ""
    free = f"{binary_size(usage['Free'])} of {binary_size(usage['Total'])} free{state}"
    kinds = [*usage["Kinds"].items(), (OUTSIDE, usage["Outside"])]
    if (withheld := usage["Total"] - usage["Free"] - sum(size for _, size in kinds)) > 0:
        kinds.append(("reserved by the file system", withheld))
    items = [item for item in usage["Largest"] if item["Name"] != OUTSIDE]
    largest = [(i["Name"], i["Size"]) for i in items[: None if is_verbose else _LARGEST_SHOWN]]
    rows = [
        ["KIND", "SIZE"],
        *([kind, binary_size(size)] for kind, size in kinds),
        ["", ""],
        ["LARGEST ITEMS", "SIZE"],
        *([item, binary_size(size)] for item, size in largest),
    ]
    return printable(f"{name}: {usage['Path']}, {free}") + "\n\n" + layout(rows)


def _show(console: Console, flags: Flags, _arguments: list[str]) -> None:
    if flags.text("format") not in {"", "table", "json"}:
        raise CommandError("--format must be table or json")
    wanted = flags.text(NODE.name)
    nodes = {wanted: wanted} if wanted else _list_nodes(console)
    failures, separator = [], ""
    for node, name in sorted(nodes.items(), key=lambda pair: pair[::-1]):
        try:
            usage = console.engine.get(DISK_PATH, {NODE.name: node or None})
        except DaemonError as error:
            if len(nodes) == 1 or error.status == HTTPStatus.FORBIDDEN:
                raise
            failures.append(f"cannot measure node {name}: {error.reason}")
            continue
        if flags.text("format") == "json":
            console.line(json.dumps({"Node": name, **usage}))
        else:
            console.write(separator + _format_usage(name, usage, is_verbose=flags.is_on("verbose")))
            separator = "\n"
    if failures:
        raise CommandError("\n".join(failures))


USAGE = Spec(
    _show,
    (
        Flag("format", "string", "Format output: 'table' or 'json'"),
        NODE._replace(help="Show only this node (default: all nodes, on a manager)"),
        Flag("verbose", "", "Show more of the largest items", "v"),
    ),
    "[OPTIONS]",
)
