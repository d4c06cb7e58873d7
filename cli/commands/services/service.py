"""The commands `swarm service ls`, `ps`, `inspect`, `scale`, `rollback` and `rm`."""

from __future__ import annotations

from typing import Any

from cli.commands import common
from cli.connection.transport import Query, filters, quoted
from cli.consent import post_change, with_consent
from cli.errors import CommandError, DaemonError, joined
from cli.parsing.flags import Flag, Flags, unsigned
from cli.program import Console, Spec
from proto.errors import InvalidError, SwarmError

OUTPUTS_MAX = 10
"""For how many failed tasks their last output is shown."""


def _list(console: Console, flags: Flags, _arguments: list[str]) -> None:
    from cli.formats.service import VIEW, service_rows  # noqa: PLC0415 -- only here

    query = {"status": "true", "filters": common.filters_of(flags)}
    rows = service_rows(console.engine.get("/services", query), console.now)
    common.show(console, flags, VIEW, rows)


def fetch(console: Console, reference: str, query: Query = {}) -> Any:  # noqa: B006 -- never changed
    """Return a service. If it does not exist, the error's message is that of Docker's client."""
    try:
        return console.engine.get(f"/services/{quoted(reference)}", query)
    except DaemonError as error:
        if error.is_not_found:
            raise DaemonError(error.status, f"service {reference} not found") from error
        raise


def _shown(console: Console, reference: str) -> Any:
    """Get a service with the defaults in the place of what its spec leaves out, as Docker does."""
    return fetch(console, reference, {"insertDefaults": "true"})


def _inspect(console: Console, flags: Flags, arguments: list[str]) -> None:
    from cli.output.shapes import SERVICE  # noqa: PLC0415 -- only here

    common.check_pretty(flags)
    if not flags.is_on("pretty"):
        common.inspect_all(console, flags, arguments, lambda name: _shown(console, name), SERVICE)
        return
    from cli.formats.service import pretty_service  # noqa: PLC0415 -- only here

    def show(reference: str) -> None:
        service = _shown(console, reference)
        networks = service["Spec"]["TaskTemplate"].get("Networks") or []
        names = {item["Target"]: _network_name(console, item["Target"]) for item in networks}
        console.write(pretty_service(service, names, console.now))

    common.each(arguments, show)


def _network_name(console: Console, identifier: str) -> str:
    try:
        return str(console.engine.get(f"/networks/{quoted(identifier)}")["Name"])
    except DaemonError:
        return identifier  # As in Docker's client, a removed network is shown by its ID.


def find_services(console: Console, references: list[str]) -> tuple[dict[str, Any], list[str]]:
    """Find services by ID, by name, or by the beginning of an ID.

    Returns:
        The services by ID, and the references that match no service.

    Raises:
        CommandError: the beginning of an ID matches several services.
    """
    by_id = console.engine.get("/services", {"filters": filters({"id": references})})
    by_name = console.engine.get("/services", {"filters": filters({"name": references})})
    found: dict[str, Any] = {}
    missing: list[str] = []
    for reference in references:
        exact = [service for service in by_id if service["ID"] == reference]
        exact += [service for service in by_name if service["Spec"].get("Name") == reference]
        fits = exact[:1] or [service for service in by_id if service["ID"].startswith(reference)]
        if len(fits) > 1:
            raise CommandError(f"multiple services found with provided prefix: {reference}")
        if fits:
            found[fits[0]["ID"]] = fits[0]
        else:
            missing.append(f"no such service: {reference}")
    return found, missing


def _with_output(console: Console, tasks: list[Any]) -> list[Any]:
    """Add what the last failed task of each slot has written at its end to its error."""
    from cli.commands.services.lastoutput import last_lines  # noqa: PLC0415 -- only here
    from cli.formats.explain import last_failed  # noqa: PLC0415 -- only here

    slots: dict[tuple[str, int, str], list[Any]] = {}
    for task in tasks:
        slot = task.get("Slot", 0)
        key = (task.get("ServiceID", ""), slot, "" if slot else task.get("NodeID", ""))
        slots.setdefault(key, []).append(task)
    failed = filter(None, map(last_failed, slots.values()))
    for task in sorted(failed, key=lambda one: str(one["Status"].get("Timestamp")))[-OUTPUTS_MAX:]:
        if lines := last_lines(console, task):
            task["Status"]["Err"] = f"{task['Status'].get('Err', '')}; output: {' | '.join(lines)}"
    return tasks


def _tasks(console: Console, flags: Flags, arguments: list[str]) -> None:
    from cli.formats.task import VIEW, task_rows  # noqa: PLC0415 -- only here
    from proto.services.updates import UPDATE_HELD  # noqa: PLC0415 -- only here
    from proto.text import printable  # noqa: PLC0415 -- only here

    found, missing = find_services(console, arguments)
    services = {key: service["Spec"].get("Name", "") for key, service in found.items()}
    if not services:
        raise CommandError("\n".join(missing))
    given = dict(flags)
    given["filter"] = [
        (key, common.own_node(console, value) if key == "node" else value)
        for key, value in flags.many("filter")
    ]
    wanted = common.filters_of(Flags(given), service=list(services))
    tasks = console.engine.get("/tasks", {"filters": wanted})
    resolve = not flags.is_on("no-resolve")
    form = flags.text("format")
    if flags.is_on("no-trunc") and not form and not flags.is_on("quiet"):
        tasks = _with_output(console, tasks)
    rows = task_rows(
        tasks,
        services if resolve else {},
        common.node_names(console, resolve=resolve and (bool(form) or not flags.is_on("quiet"))),
        now=console.now,
        truncate=not flags.is_on("no-trunc") and not flags.is_on("quiet"),
        is_table=form.startswith("table") or not form,
    )
    common.show(console, flags, VIEW, rows)
    for key, service in found.items():
        message = (service.get("UpdateStatus") or {}).get("Message", "")
        if UPDATE_HELD in message and not (form or flags.is_on("quiet")):  # No task shows that.
            console.warn(f"service {services[key]}: {printable(message)}")
    if missing:
        raise CommandError("\n".join(missing))


def wait_for(
    console: Console, reference: str, *, quiet: bool = False, is_new_version: bool = True
) -> None:
    """Show the progress of a service until a manager says how it ends; see `await_service`."""
    from cli.commands.services.wait import await_service  # noqa: PLC0415 -- only when attached

    await_service(console, reference, quiet=quiet, is_new_version=is_new_version)


def scale_one(console: Console, reference: str, text: str) -> int:
    """Set the number of a service's replicas, which the user has typed; return it."""
    try:
        replicas = unsigned(text)
    except InvalidError as error:
        raise CommandError(f"invalid replicas value {text}: {error.message}") from error
    service = fetch(console, reference)
    mode = service["Spec"].get("Mode") or {}
    if mode.get("Replicated") is not None:
        mode["Replicated"]["Replicas"] = replicas
    elif mode.get("ReplicatedJob") is not None:
        mode["ReplicatedJob"]["TotalCompletions"] = replicas
    else:
        raise CommandError("scale can only be used with replicated or replicated-job mode")
    common.print_warnings(console, put_service(console, service, service["Spec"]))
    return replicas


def put_service(
    console: Console,
    service: Any,
    spec: Any,
    *,
    query: dict[str, str] | None = None,
    headers: dict[str, str] | None = None,
) -> Any:
    """Write a service's spec. This fails if the service has changed since it was read."""
    version = {"version": str(service["Version"]["Index"])}
    return post_change(
        console,
        f"/services/{service['ID']}/update",
        spec,
        query={**version, **(query or {})},
        headers=headers or {},
    )


def _scale(console: Console, flags: Flags, arguments: list[str]) -> None:
    for argument in arguments:
        reference, _, count = argument.partition("=")
        if not reference or not count:
            raise CommandError(
                f"invalid scale specifier '{argument}'.\nSee 'swarm service scale --help'.\n\n"
                "Usage:  swarm service scale SERVICE=REPLICAS [SERVICE=REPLICAS...]\n\n"
                "Scale one or multiple replicated services"
            )
    errors: list[SwarmError] = []
    scaled: list[str] = []
    for argument in arguments:
        reference, _, count = argument.partition("=")
        try:
            replicas = scale_one(console, reference, count)
        except SwarmError as error:
            errors.append(SwarmError(f"{reference}: {error.message}"))
            continue
        console.line(f"{reference} scaled to {replicas}")
        scaled.append(reference)
    for reference in scaled if not flags.is_on("detach") else ():
        try:
            wait_for(console, reference)
        except SwarmError as error:
            errors.append(SwarmError(f"{reference}: {error.message}"))
    if errors:
        raise joined(errors)


def return_to_previous(console: Console, reference: str, version: str = "previous") -> None:
    """Return a service to its previous spec, or a kept one, without waiting for its tasks."""
    service = fetch(console, reference)
    answer = put_service(console, service, service["Spec"], query={"rollback": version})
    common.print_warnings(console, answer)


def order_update(console: Console, flags: Flags, reference: str, order: str) -> None:
    """Pause, resume or cancel a service's update; wait for a resumed one, without --detach."""
    service = fetch(console, reference)
    put_service(console, service, service["Spec"], query={"progress": order})
    console.line(reference)
    if order == "resume" and not flags.is_on("detach"):
        wait_for(console, reference, quiet=flags.is_on("quiet"))


def roll_back(console: Console, flags: Flags, reference: str) -> None:
    """Return a service to a former spec, and without --detach wait until it has converged."""
    return_to_previous(console, reference, str(flags.get("to", "previous")))
    console.line(reference)
    if not flags.is_on("detach"):
        wait_for(console, reference, quiet=flags.is_on("quiet"))


def _rollback(console: Console, flags: Flags, arguments: list[str]) -> None:
    roll_back(console, flags, arguments[0])


def _remove(console: Console, _flags: Flags, arguments: list[str]) -> None:
    def remove(reference: str) -> None:
        console.engine.delete(f"/services/{quoted(reference)}")
        console.line(reference)

    common.each(arguments, remove)


LIST = Spec(_list, (common.FILTER, common.FORMAT, common.QUIET_IDS), "[OPTIONS]")
INSPECT = Spec(
    _inspect,
    (common.INSPECT_FORMAT, common.PRETTY),
    "[OPTIONS] SERVICE [SERVICE...]",
    least=1,
    most=None,
)
TASKS = Spec(
    _tasks,
    common.TASKS,
    "[OPTIONS] SERVICE [SERVICE...]",
    least=1,
    most=None,
)
SCALE = with_consent(
    Spec(_scale, (common.DETACH,), "SERVICE=REPLICAS [SERVICE=REPLICAS...]", least=1, most=None)
)
_TO = Flag(
    "to",
    "version",
    "Version to roll back to, from `swarm service history` (default: the previous version)",
    "",
    unsigned,
)
ROLLBACK = with_consent(
    Spec(
        _rollback, (common.DETACH, common.QUIET_PROGRESS, _TO), "[OPTIONS] SERVICE", least=1, most=1
    )
)
REMOVE = Spec(_remove, (), "SERVICE [SERVICE...]", least=1, most=None)
