"""The commands of `swarm volume`. They concern the volumes of one node."""

from __future__ import annotations

from cli.collectionflag import COLLECTION, with_collection
from cli.commands import common
from cli.commands.nodeflag import ALL_NODES, listed, with_node
from cli.connection.transport import filters, quoted
from cli.parsing.flags import Flag, Flags, grouped
from cli.parsing.keyvalues import as_mapping, label
from cli.program import Console, Spec
from proto.errors import InvalidError


def _list(console: Console, flags: Flags, _arguments: list[str]) -> None:
    from cli.formats.volume import EVERYWHERE, VIEW, volume_rows  # noqa: PLC0415 -- only here
    from cli.output.views import render  # noqa: PLC0415 -- only here

    found = listed(console, "/volumes", {"filters": common.filters_of(flags)})["Volumes"]
    is_everywhere = flags.is_on(ALL_NODES.name)
    rows = volume_rows(found or (), common.node_names(console) if is_everywhere else None)
    form = flags.text("format")
    if flags.is_on("quiet") and form in {"", "table"}:
        form = "{{.Name}}"  # a volume has no other ID
    view = EVERYWHERE if is_everywhere else VIEW
    if any(row["Scope"] == "global" and row["Driver"] == "replicated" for row in rows):
        from cli.commands.replication.listing import add_copies  # noqa: PLC0415 -- only then

        view, rows = add_copies(console, view, rows)
    console.write(render(view, rows, form))


def _inspect(console: Console, flags: Flags, arguments: list[str]) -> None:
    from cli.output.shapes import VOLUME  # noqa: PLC0415 -- only here

    common.inspect_all(
        console,
        flags,
        arguments,
        lambda name: console.engine.get(f"/volumes/{quoted(name)}"),
        VOLUME,
    )


def _create(console: Console, flags: Flags, arguments: list[str]) -> None:
    body = {
        "Name": arguments[0] if arguments else "",
        "Driver": flags.get("driver", "local"),
        "DriverOpts": as_mapping(flags.many("opt")),
        "Labels": as_mapping(flags.many("label")),
    }
    console.line(console.engine.post("/volumes/create", body)["Name"])
    common.print_label_warnings(console, body["Labels"], "volume")


def _update(console: Console, flags: Flags, arguments: list[str]) -> None:
    if COLLECTION.name not in flags and "opt" not in flags:
        raise InvalidError("nothing to update: name the new collection with --collection, or --opt")

    def move(name: str) -> None:
        if "opt" in flags:
            from cli.commands.replication.operations import send_change  # noqa: PLC0415 -- only then

            send_change(console, "update", {"Name": name, "Options": as_mapping(flags.many("opt"))})
        if COLLECTION.name in flags:
            answer = console.engine.call("POST", f"/volumes/v1/{quoted(name)}/move", {})
            common.print_warnings(console, answer)
        console.line(name)

    common.each(arguments, move)


def _remove(console: Console, flags: Flags, arguments: list[str]) -> None:
    from cli.commands.volumetrash import print_removal  # noqa: PLC0415 -- only here

    query = {name: "true" for name in ("force", "purge") if flags.is_on(name)} | {"report": "1"}

    def remove(name: str) -> None:
        removal = console.engine.call("DELETE", f"/volumes/{quoted(name)}", query)
        console.line(name)
        print_removal(console, name, removal)

    common.each(arguments, remove)


def _prune(console: Console, flags: Flags, _arguments: list[str]) -> None:
    from gotext.units import human_size  # noqa: PLC0415 -- only here

    everything = flags.is_on("all")
    if not flags.is_on("force"):
        kind = "all" if everything else "anonymous"
        what = f"{kind} local volumes not used by at least one container"
        common.confirm(console, what, "volume prune")
    wanted = grouped(flags.many("filter"))
    if everything:
        wanted |= {"all": ["true"]}
    query = {"filters": filters(wanted), "purge": "true" if flags.is_on("purge") else None}
    answer = console.engine.call("POST", "/volumes/prune", query | {"report": "1"})
    deleted = answer.get("VolumesDeleted") or []
    if deleted:
        console.line("Deleted Volumes:")
        for name in deleted:
            console.line(name)
        console.line()
    console.line(f"Total reclaimed space: {human_size(answer.get('SpaceReclaimed', 0))}")
    if "Trash" in answer:
        from cli.commands.volumetrash import print_prune  # noqa: PLC0415 -- only here

        print_prune(console, answer["Trash"])


LIST = with_node(
    Spec(
        _list,
        (
            common.FILTER,
            common.FORMAT,
            Flag("quiet", "", "Only display volume names", "q"),
            ALL_NODES,
        ),
        "[OPTIONS]",
    )
)
INSPECT = with_node(
    Spec(_inspect, (common.INSPECT_FORMAT,), "[OPTIONS] VOLUME [VOLUME...]", least=1, most=None)
)
CREATE = with_node(
    with_collection(
        Spec(
            _create,
            (
                Flag("driver", "string", 'Specify volume driver name (default "local")', "d"),
                Flag("label", "list", "Set metadata for a volume", "", label, many=True),
                Flag("opt", "map", "Set driver specific options", "o", many=True),
            ),
            "[OPTIONS] [VOLUME]",
            most=1,
        )
    )
)
_NEW_OPTION = Flag("opt", "map", "Change an option of a replicated volume", "o", many=True)
UPDATE = with_node(
    with_collection(
        Spec(_update, (_NEW_OPTION,), "[OPTIONS] VOLUME [VOLUME...]", least=1, most=None)
    )
)
_PURGE = Flag("purge", "", "Delete the data at once, instead of keeping it in the trash")
REMOVE = with_node(
    Spec(
        _remove,
        (Flag("force", "", "Do not error if the volume does not exist", "f"), _PURGE),
        "[OPTIONS] VOLUME [VOLUME...]",
        least=1,
        most=None,
    )
)
PRUNE = with_node(
    Spec(
        _prune,
        (
            Flag("all", "", "Remove all unused volumes, not just anonymous ones", "a"),
            common.FILTER._replace(short=""),
            Flag("force", "", "Do not prompt for confirmation", "f"),
            _PURGE,
        ),
        "[OPTIONS]",
    )
)
