"""Sends a deployment or a rollback to the leader, and reports its plan."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from http import HTTPStatus
from typing import Any

from cli.commands import common
from cli.commands.stacks.objects import stack_path
from cli.consent import post_change
from cli.errors import CommandError, DaemonError, DeclinedError
from cli.formats.stack import applied_lines, plan_lines
from cli.parsing.flags import Flags
from cli.program import Console

CHANGES_EXIT_CODE = 2


def fetch_project(console: Console, stack: str) -> Any:
    """Return the JSON of `WireStoredProject`; None if the cluster has no such stacks yet."""
    try:
        return console.engine.get(stack_path(stack, "project"))
    except DaemonError as error:
        if error.status not in {HTTPStatus.NOT_FOUND, HTTPStatus.NOT_IMPLEMENTED}:
            raise
        return None


def send_plan(
    console: Console,
    flags: Flags,
    path: str,
    body: object,
    revision: str | None = None,
    *,
    uploaded_to: Iterable[str] = (),
) -> Any:
    """Send a deployment or a rollback, with --dry-run only to get its plan; return the plan."""
    is_dry_run = flags.is_on("dry-run")
    query = {"dryRun": "1" if is_dry_run else None, "revision": revision}
    query["volumes"] = "1" if flags.is_on("volumes") else None
    query["onFailure"] = flags.text("on-failure") or None
    query["uploadedTo"] = ",".join(uploaded_to) or None
    try:
        may_ask = not (is_dry_run or flags.is_on("yes"))
        return post_change(console, path, body, query=query, may_ask=may_ask)
    except (DaemonError, DeclinedError):
        raise
    except CommandError as error:
        if is_dry_run:
            raise
        raise CommandError(
            f"{error.message}\nThe stack was changed either completely or not at all: "
            "`swarm stack history` shows which."
        ) from error


def report_plan(
    console: Console, flags: Flags, stack: str, plan: Mapping[str, Any], *, is_up: bool = False
) -> set[str]:
    """Print what was done or would be done, and wait for the tasks if the flags ask for that.

    With `is_up`, leave out what has not changed, and print addresses as they answer. Return the
    services whose ports were printed.
    """
    common.print_warnings(console, plan)
    if flags.is_on("dry-run"):
        has_changes = any(change["Action"] != "run" for change in plan["Changes"])
        report_dry_run(console, plan_lines(plan["Changes"]), has_changes=has_changes)
        return set()
    lines = applied_lines(stack, plan, has_unchanged=not is_up)
    console.write("".join(f"{line}\n" for line in lines))
    console.flush()
    if not _waits(flags):
        return set()
    from cli.commands.stacks.rollout import RolloutReport  # noqa: PLC0415 -- only for waiting
    from cli.commands.stacks.wait import await_stack  # noqa: PLC0415

    report = RolloutReport(console, stack, plan, has_addresses=is_up)
    settled = [row["Name"] for row in plan["Services"] if is_up and row.get("IsSettled")]
    services, quiet = planned_services(plan), flags.is_on("quiet")
    await_stack(console, stack, services, quiet=quiet, report=report, settled=settled)
    return report.with_ports


def _waits(flags: Flags) -> bool:
    return flags.is_on("wait") or not flags.get("detach", True)


def planned_services(plan: Mapping[str, Any]) -> dict[str, str]:
    """Return the services of a plan as `await_stack` takes them."""
    return {service["Name"]: service["EarlierUpdate"] for service in plan["Services"]}


def report_dry_run(console: Console, lines: Iterable[str], *, has_changes: bool) -> None:
    """Print a plan, and end with `CHANGES_EXIT_CODE` if it changes the stack."""
    console.write("".join(f"{line}\n" for line in lines))
    console.flush()
    if has_changes:
        raise CommandError("", CHANGES_EXIT_CODE)


def await_if_asked(console: Console, flags: Flags, stack: str, services: Mapping[str, str]) -> None:
    """Wait with --wait or --detach=false; `services` is as for `await_stack`."""
    if _waits(flags):
        from cli.commands.stacks.wait import await_stack  # noqa: PLC0415 -- only for waiting

        await_stack(console, stack, services, quiet=flags.is_on("quiet"))
