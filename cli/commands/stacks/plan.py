"""Sends a deployment or a rollback to the leader, and reports its plan."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING, Any

from cli.commands import common
from cli.commands.stacks.objects import stack_path
from cli.consent import post_change
from cli.errors import CommandError, DaemonError, DeclinedError
from cli.formats.stack import applied_lines, plan_lines
from cli.parsing.flags import Flags
from cli.program import Console
from proto.deployments.outcomes import Goal

if TYPE_CHECKING:
    from cli.commands.stacks.outcome import Outcome

CHANGES_EXIT_CODE = 2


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
    except DaemonError, DeclinedError:
        raise
    except CommandError as error:
        if is_dry_run:
            raise
        raise CommandError(
            f"{error.message}\nThe stack was changed either completely or not at all: "
            "`swarm stack history` shows which."
        ) from error


def request_plan(console: Console, flags: Flags, stack: str, body: object) -> Any:
    """Return the plan of a deployment before its build or upload; a terminal is asked now."""
    may_ask = not (flags.is_on("dry-run") or flags.is_on("yes"))
    path = stack_path(stack, "deploy")
    return post_change(console, path, body, query={"dryRun": "1"}, may_ask=may_ask)


def report_plan(
    console: Console, flags: Flags, stack: str, plan: Mapping[str, Any], *, is_up: bool = False
) -> set[str]:
    """Print what was done or would be done, and wait for its outcome unless detached.

    With `is_up`, leave out what has not changed, and print addresses as they answer. Return the
    services whose ports were printed.
    """
    common.print_warnings(console, plan)
    if flags.is_on("dry-run"):
        console.write("".join(f"{line}\n" for line in plan_lines(plan["Changes"])))
        console.flush()
        if any(change["Action"] != "run" for change in plan["Changes"]):
            raise CommandError("", CHANGES_EXIT_CODE)
        return set()
    lines = applied_lines(stack, plan, has_unchanged=not is_up)
    console.write("".join(f"{line}\n" for line in lines))
    console.flush()
    is_detached = flags.is_on("detach") and not flags.is_on("wait")
    if (is_detached and not is_up) or flags.is_on("watch"):
        return set()
    from cli.commands.stacks.wait import await_stack  # noqa: PLC0415 -- only for waiting

    outcome = follow_plan(console, stack, plan, is_detached=is_detached)
    quiet = is_detached or flags.is_on("quiet")
    seconds_max = flags.get("wait-timeout", 0)
    return await_stack(console, outcome, quiet=quiet, has_addresses=is_up, seconds_max=seconds_max)


def follow_plan(
    console: Console, stack: str, plan: Mapping[str, Any], *, is_detached: bool = False
) -> Outcome:
    """Return the outcome of a plan. A detached command awaits only the start of its own tasks."""
    from cli.commands.stacks.outcome import Outcome  # noqa: PLC0415 -- only for waiting

    changed = {change["Name"] for change in plan["Changes"] if change["Kind"] == "service"}
    awaited = [
        row["Name"]
        for row in plan["Services"]
        if (row["Name"] in changed if is_detached else not row.get("IsSettled"))
    ]
    return Outcome(console, stack, Goal.STARTED if is_detached else Goal.SETTLED, awaited, plan)
