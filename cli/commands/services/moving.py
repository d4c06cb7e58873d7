"""The commands that move, stop and start the tasks of services."""

from __future__ import annotations

import time
from typing import Any

from cli.commands import common
from cli.commands.services.service import fetch, put_service, wait_for
from cli.connection.transport import filters
from cli.consent import with_consent
from cli.errors import CommandError, DaemonError
from cli.parsing.flags import Flag, Flags, unsigned
from cli.plans.projects import mark_stopped
from cli.program import Console, Spec
from proto.services.choices import STOPPED


def _rebalance(console: Console, flags: Flags, arguments: list[str]) -> None:
    from cli.formats.moves import VIEW, move_rows  # noqa: PLC0415 -- only here

    if bool(arguments) is flags.is_on("all"):
        raise CommandError("specify the services to rebalance, or use --all")
    query = {"service": fetch(console, arguments[0])["ID"]} if arguments else {}
    if "max-moves" in flags:
        query["moves"] = str(flags["max-moves"])
    if flags.is_on("dry-run"):
        moves = console.engine.get("/doctor/v1/balance", query)
    else:
        moves = console.engine.post("/services/rebalance", query=query)
    if not moves and not flags.text("format"):
        console.line("No task needs to move to another node.")
        return
    common.show(console, flags, VIEW, move_rows(moves))
    if not flags.is_on("dry-run") and not flags.is_on("detach"):
        _follow(console, list(dict.fromkeys(one["ServiceID"] for one in moves)))


def _follow(console: Console, waiting: list[str]) -> None:
    """Wait until all services have moved their tasks, and say how each has ended."""
    from cli.formats.moves import outcome_of  # noqa: PLC0415 -- only here

    console.flush()
    while waiting:
        for service_id in tuple(waiting):
            outcome = _outcome(console, service_id, outcome_of)
            if outcome is not None:
                console.line(outcome)
                console.flush()
                waiting.remove(service_id)
        if waiting:
            time.sleep(common.POLL_SECONDS)


def _outcome(console: Console, service_id: str, outcome_of: Any) -> str | None:
    try:
        service = fetch(console, service_id)
    except DaemonError as error:
        if error.is_not_found:
            return f"{service_id}: the service was removed"
        raise
    found: str | None = outcome_of(service)
    return found


def _stop(console: Console, flags: Flags, arguments: list[str]) -> None:
    stopped: list[str] = []

    def stop(reference: str) -> None:
        service = fetch(console, reference)
        spec = service["Spec"]
        mark_stopped(spec)
        common.print_warnings(console, put_service(console, service, spec))
        console.line(reference)
        stopped.append(service["ID"])

    try:
        common.each(arguments, stop)
    finally:
        if stopped and not flags.is_on("detach"):
            common.await_end(console, {"filters": filters({"service": stopped})}, "its containers")


def _start(console: Console, flags: Flags, arguments: list[str]) -> None:
    started: list[str] = []

    def start(reference: str) -> None:
        service = fetch(console, reference)
        spec = service["Spec"]
        replicated = spec["Mode"].get("Replicated") or {}
        labels = spec.get("Labels") or {}
        if STOPPED.label not in labels:
            raise CommandError(f"service {reference} is not stopped")
        spec["Labels"] = {key: text for key, text in labels.items() if key != STOPPED.label}
        if not replicated.get("Replicas", 1):
            replicated["Replicas"] = STOPPED.of(labels)
        common.print_warnings(console, put_service(console, service, spec))
        console.line(reference)
        started.append(reference)

    try:
        common.each(arguments, start)
    finally:
        for reference in () if flags.is_on("detach") else started:
            wait_for(console, reference, quiet=flags.is_on("quiet"), is_new_version=False)


REBALANCE = Spec(
    _rebalance,
    (
        Flag("all", "", "Rebalance all services", "a"),
        common.DETACH,
        Flag("dry-run", "", "Only show which tasks would move"),
        common.FORMAT,
        Flag("max-moves", "uint", "Maximum number of tasks to move (default 1000)", "", unsigned),
    ),
    "[OPTIONS] [SERVICE]",
    most=1,
)
STOP = with_consent(
    Spec(
        _stop,
        (common.DETACH, common.QUIET_PROGRESS),
        "[OPTIONS] SERVICE [SERVICE...]",
        least=1,
        most=None,
    )
)
START = with_consent(
    Spec(
        _start,
        (common.DETACH, common.QUIET_PROGRESS),
        "[OPTIONS] SERVICE [SERVICE...]",
        least=1,
        most=None,
    )
)
