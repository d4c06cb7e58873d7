"""The commands of `swarm node`."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from cli.collectionflag import with_collection
from cli.commands import common
from cli.connection.transport import filters, quoted
from cli.errors import CommandError, joined
from cli.parsing.flags import Flag, Flags
from cli.parsing.keyvalues import as_mapping, label
from cli.program import Console, Spec
from proto.errors import SwarmError


def _list(console: Console, flags: Flags, _arguments: list[str]) -> None:
    from cli.formats.node import choose_view, describe_outage, node_rows  # noqa: PLC0415 -- only here

    nodes = console.engine.get("/nodes", {"filters": common.filters_of(flags)})
    # The command asks for this node's ID only if the output marks this node.
    needs_self = nodes and not flags.is_on("quiet")
    swarm = (console.engine.get("/info").get("Swarm") or {}) if needs_self else {}
    if (swarm.get("Cluster") or {}).get("RootRotationInProgress"):
        from cli.output.rootprogress import missing  # noqa: PLC0415 -- only then

        names = missing(swarm["Cluster"], nodes)
        console.warn(
            f"root CA rotation is in progress and is waiting for: {names or 'no node'}. An "
            "unreachable node blocks the rotation until it is removed (swarm node rm)"
        )
    if needs_self and (outage := describe_outage(nodes)):
        console.warn(outage)
    rows = node_rows(nodes, swarm)
    common.show(console, flags, choose_view(rows), rows)


def _fetch(console: Console, reference: str) -> Any:
    return console.engine.get(f"/nodes/{quoted(common.own_node(console, reference))}")


def _inspect(console: Console, flags: Flags, arguments: list[str]) -> None:
    from cli.output.shapes import NODE  # noqa: PLC0415 -- only here

    common.check_pretty(flags)
    if not flags.is_on("pretty"):
        common.inspect_all(console, flags, arguments, lambda name: _fetch(console, name), NODE)
        return
    from cli.formats.node import pretty_node  # noqa: PLC0415 -- only here

    common.each(arguments, lambda name: console.write(pretty_node(_fetch(console, name))))


def _tasks(console: Console, flags: Flags, arguments: list[str]) -> None:
    from cli.formats.task import VIEW, task_rows  # noqa: PLC0415 -- only here

    tasks: list[Any] = []
    errors: list[SwarmError] = []
    for reference in arguments or ["self"]:
        try:
            node = _fetch(console, reference)
            wanted = common.filters_of(flags, node=[node["ID"]])
            tasks += console.engine.get("/tasks", {"filters": wanted})
        except SwarmError as error:
            errors.append(error)
    if tasks or not errors:
        form = flags.text("format")
        resolve = not flags.is_on("no-resolve") and (bool(form) or not flags.is_on("quiet"))
        rows = task_rows(
            tasks,
            common.service_names(console, resolve=resolve),
            common.node_names(console, resolve=resolve),
            now=console.now,
            truncate=not flags.is_on("no-trunc"),
            is_table=form.startswith("table") or not form,
        )
        common.show(console, flags, VIEW, rows)
    if errors:
        raise joined(errors)


def _change(
    console: Console,
    references: list[str],
    merge: Callable[[Any], bool],
    report: Callable[[str], str],
    *,
    force: bool = False,
) -> None:
    """Change the spec of each named node by `merge`, which returns whether it changed anything."""
    for reference in references:
        node = _fetch(console, reference)
        if merge(node):
            query = {"version": str(node["Version"]["Index"])} | ({"force": "1"} if force else {})
            answer = console.engine.post(f"/nodes/{node['ID']}/update", node["Spec"], query=query)
            common.print_warnings(console, answer)
            console.line(report(reference))


def _update(console: Console, flags: Flags, arguments: list[str]) -> None:
    demoted: list[str] = []

    def merge(node: Any) -> bool:
        spec = node["Spec"]
        if spec.get("Role") == "manager" and flags.text("role") == "worker":
            demoted.append(node["ID"])
        for name, field in (("role", "Role"), ("availability", "Availability")):
            if name in flags:
                spec[field] = flags[name]
        labels = (spec.get("Labels") or {}) | as_mapping(flags.many("label-add"))
        for key in flags.many("label-rm"):
            if key not in labels:
                raise CommandError(f"key {key} doesn't exist in node's labels")
            del labels[key]
        spec["Labels"] = labels
        common.print_label_warnings(console, as_mapping(flags.many("label-add")), "node")
        return True

    _change(console, arguments, merge, lambda reference: reference, force=flags.is_on("force"))
    _tell_old_keys(console, demoted)


def _drain(console: Console, flags: Flags, arguments: list[str]) -> None:
    from cli.commands.nodes import drain as node_drain  # noqa: PLC0415 -- only here
    from cli.commands.replication.following import DrainedVolumes  # noqa: PLC0415 -- only here
    from proto.services.choices import DRAIN_ORDER  # noqa: PLC0415 -- only here

    if flags.is_on("migrate-volumes"):
        from cli.commands.replication.moving import evacuate  # noqa: PLC0415 -- only here

        evacuate(console, [common.own_node(console, reference) for reference in arguments])
    drained: list[str] = []
    # The tasks that the user expects to be replaced without an interruption.
    moving: list[Any] = []

    def merge(node: Any) -> bool:
        spec = node["Spec"]
        spec["Availability"] = "drain"
        if "start-first" in flags:
            order = DRAIN_ORDER.words[flags.is_on("start-first")]
            spec["Labels"] = {**(spec.get("Labels") or {}), DRAIN_ORDER.label: order}
        is_late = DRAIN_ORDER.of(spec.get("Labels") or {}) == "start-first"
        if is_late or flags.is_on("wait"):
            tasks = node_drain.running_on(console, node["ID"])
            is_strict = is_late and not flags.is_on("force")
            refuses = is_strict and flags.is_on("wait")
            node_drain.warn_of_stranded(console, node["ID"], tasks, refuses_stops=refuses)
            moving.extend(tasks if is_strict else ())
        if is_late and flags.is_on("wait") and "start-first" not in flags:
            console.warn(
                f"node {node['Description']['Hostname']} has the label {DRAIN_ORDER.label}, so "
                "each task keeps running until its replacement is running; use "
                "--start-first=false to stop tasks immediately"
            )
        drained.append(node["ID"])
        return True

    volumes = DrainedVolumes(console) if flags.is_on("wait") else None
    _change(console, arguments, merge, lambda reference: reference)
    if volumes is not None:
        query = {"filters": filters({"node": drained})}
        common.await_end(console, query, "its containers", lambda: volumes.refuse_failed(drained))
        volumes.follow_moves(drained)
        node_drain.refuse_stranded(console, moving)


def _set_role(
    role: str, console: Console, flags: Flags, arguments: list[str], report: Callable[[str], str]
) -> None:
    def merge(node: Any) -> bool:
        if node["Spec"].get("Role") == role:
            console.line(f"Node {node['ID']} is already a {role}.")
            return False
        node["Spec"]["Role"] = role
        return True

    _change(console, arguments, merge, report, force=flags.is_on("force"))


def _promote(console: Console, flags: Flags, arguments: list[str]) -> None:
    _set_role(
        "manager", console, flags, arguments, "Node {} promoted to a manager in the swarm.".format
    )


_OLD_KEYS = (
    "Its manager certificate is no longer accepted once it is a worker (MANAGER STATUS in `swarm "
    "node ls` is then empty). Its disk held the root CA key, the join tokens and the unlock key: "
    "if they may have been compromised, rotate them with `swarm ca --rotate`, `swarm join-token "
    "--rotate worker`, `swarm join-token --rotate manager` and `swarm unlock-key --rotate`. "
    "Its audit records stay on it: run `swarm audit` there to read them."
)


def _tell_old_keys(console: Console, demoted: list[str]) -> None:
    """Tell a person what the disks of demoted managers had; scripts get what Docker prints."""
    if demoted and console.is_terminal:
        console.warn(_OLD_KEYS)


def _demote(console: Console, flags: Flags, arguments: list[str]) -> None:
    demoted: list[str] = []

    def report(reference: str) -> str:
        demoted.append(reference)
        return f"Manager {reference} demoted in the swarm."

    try:
        _set_role("worker", console, flags, arguments, report)
    finally:
        _tell_old_keys(console, demoted)


def _remove(console: Console, flags: Flags, arguments: list[str]) -> None:
    query = {"force": "1"} if flags.is_on("force") else {}

    def remove(reference: str) -> None:
        path = f"/nodes/{quoted(common.own_node(console, reference))}"
        common.print_warnings(console, console.engine.delete(path, query))
        console.line(reference)

    common.each(arguments, remove)


LIST = Spec(_list, (common.FILTER, common.FORMAT, common.QUIET_IDS), "[OPTIONS]")
INSPECT = Spec(
    _inspect,
    (common.INSPECT_FORMAT, common.PRETTY),
    "[OPTIONS] self|NODE [NODE...]",
    least=1,
    most=None,
)
TASKS = Spec(
    _tasks,
    common.TASKS,
    "[OPTIONS] [NODE...]",
    most=None,
)
UPDATE = with_collection(
    Spec(
        _update,
        (
            Flag("availability", "string", 'Availability of the node ("active", "pause", "drain")'),
            common.FORCE_EVICTION,
            Flag(
                "label-add",
                "list",
                'Add or update a node label ("key=value")',
                "",
                label,
                many=True,
            ),
            Flag("label-rm", "list", "Remove a node label if exists", many=True),
            Flag("role", "string", 'Role of the node ("worker", "manager")'),
        ),
        "[OPTIONS] NODE",
        least=1,
        most=1,
    )
)
DRAIN = Spec(
    _drain,
    (
        Flag("force", "", "With --start-first and --wait, also stop the tasks that cannot move"),
        Flag("migrate-volumes", "", "First move the local volumes of services to other nodes"),
        Flag(
            "start-first",
            "",
            "Start each replacement before stopping the old task, unless the task uses a local "
            "volume; saved in the node label swarm.drain.order",
        ),
        Flag("wait", "", "Wait until no tasks are running on the nodes"),
    ),
    "[OPTIONS] NODE [NODE...]",
    least=1,
    most=None,
)
PROMOTE = Spec(_promote, (common.FORCE_EVICTION,), "[OPTIONS] NODE [NODE...]", least=1, most=None)
DEMOTE = Spec(_demote, (common.FORCE_EVICTION,), "[OPTIONS] NODE [NODE...]", least=1, most=None)
REMOVE = Spec(
    _remove,
    (Flag("force", "", "Force remove a node from the swarm", "f"),),
    "[OPTIONS] NODE [NODE...]",
    least=1,
    most=None,
)
