"""Sends a deployment or a rollback to the leader, and reports its plan."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from http import HTTPStatus
from typing import Any

from cli.commands import common
from cli.connection.transport import quoted
from cli.consent import post_change
from cli.errors import CommandError, DaemonError, DeclinedError
from cli.formats.stack import applied_lines, plan_lines
from cli.parsing.flags import Flags
from cli.program import Console

CHANGES_EXIT_CODE = 2


def stack_path(stack: str, operation: str) -> str:
    """Return the path of an operation on a stack."""
    return f"/stacks/v1/{quoted(stack)}/{operation}"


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


def report_plan(console: Console, flags: Flags, stack: str, plan: Mapping[str, Any]) -> None:
    """Print what was done or would be done, and wait for the tasks if the flags ask for that."""
    common.print_warnings(console, plan)
    if flags.is_on("dry-run"):
        has_changes = any(change["Action"] != "run" for change in plan["Changes"])
        report_dry_run(console, plan_lines(plan["Changes"]), has_changes=has_changes)
        return
    console.write("".join(f"{line}\n" for line in applied_lines(stack, plan)))
    console.flush()
    await_if_asked(console, flags, stack, planned_services(plan))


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
    if flags.is_on("wait") or not flags.get("detach", True):
        from cli.commands.stacks.wait import await_stack  # noqa: PLC0415 -- only for waiting

        await_stack(console, stack, services, quiet=flags.is_on("quiet"))
