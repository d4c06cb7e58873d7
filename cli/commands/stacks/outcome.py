"""Asks the cluster how a change of a stack has ended. The client judges no task itself.

A deployment's record says so. Where there is none, as after a restart or a deployment that has
changed nothing, a manager judges each service.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from http import HTTPStatus
from typing import Any, NamedTuple

from cli.commands.common import STALE_SECONDS_MAX
from cli.commands.stacks.objects import stack_path
from cli.errors import CommandError, DaemonError
from cli.formats.deployment import describe_aftermath, summarize_failures
from cli.program import Console
from proto.deployments.outcomes import DeploymentOutcome, Goal
from proto.services.applicationwire import PROGRESS_PATH

_UNFINISHED: Mapping[str, str] = {
    DeploymentOutcome.REPLACED: "was replaced by a later one before it had finished",
    DeploymentOutcome.CANCELLED: "was cancelled: its services were rolled back or removed",
    DeploymentOutcome.PAUSED: "is paused, by a user or a step: see `swarm stack ps {stack}`, and "
    "go on with `swarm service update --resume SERVICE`",
}


class Ending(NamedTuple):
    """How a change has ended; it has succeeded if there is no error.

    Attributes:
        failures: the JSON of each, with at least `Service`, `Message` and `TaskID`.
        aftermath: what the cluster has done about them.
    """

    error: str = ""
    failures: tuple[Any, ...] = ()
    aftermath: tuple[str, ...] = ()


class Outcome:
    """The outcome of one command's change.

    Attributes:
        services: the names of all that the command is about.
        awaited: those of them that have yet to reach the goal.
        since: the leader's time of the change, if it is known.
    """

    def __init__(
        self,
        console: Console,
        stack: str,
        goal: Goal,
        awaited: Collection[str],
        plan: Mapping[str, Any] | None = None,
    ) -> None:
        """Follow some services, and the deployment of a plan if there is one."""
        plan = plan or {}
        self._console, self._number = console, plan.get("Deployment", 0)
        self._stale_since: float | None = None
        self.stack, self.goal, self.awaited = stack, goal, awaited
        self.services = {*awaited, *(row["Name"] for row in plan.get("Services", ()))}
        self.since: str = plan.get("AppliedAt", "")

    def poll(self) -> Ending | None:
        """Ask once; return None while the change goes on.

        Raises:
            CommandError: the cluster cannot tell.
        """
        engine, now = self._console.engine, self._console.monotonic
        stale_answers = engine.stale_answers
        try:
            ending = self._ask()
        except (CommandError, DaemonError) as error:
            raise self._give_up(error.message) from error
        if engine.stale_answers == stale_answers:
            self._stale_since = None
            return ending
        self._stale_since = now if self._stale_since is None else self._stale_since
        if now - self._stale_since >= STALE_SECONDS_MAX:
            raise self._give_up(f"this manager's state has been stale for {STALE_SECONDS_MAX:g} s")
        return None

    def _give_up(self, reason: str) -> CommandError:
        return CommandError(
            f"cannot tell how the change of stack {self.stack} ends: {reason}\nIt stays in effect: "
            f"see `swarm ps -p {self.stack}`, if need be on another manager."
        )

    def _ask(self) -> Ending | None:
        if (record := self._read_record()) is None:
            return self._ask_services()
        outcome = record["Outcome"]
        is_superseded = outcome == DeploymentOutcome.REPLACED or record["ReturnedTo"]
        if self.goal is not Goal.SETTLED and not is_superseded:
            return self._ask_services()  # The rest of the deployment is not this command's part.
        if outcome == DeploymentOutcome.SUCCEEDED:
            return Ending()
        if outcome == DeploymentOutcome.FAILED:
            failures, aftermath = tuple(record["Failures"]), describe_aftermath(self.stack, record)
            ending = Ending(summarize_failures(self.stack, record), failures, tuple(aftermath))
            return None if record["IsReturning"] else ending
        if outcome in _UNFINISHED:
            reason = _UNFINISHED[outcome].format(stack=self.stack)
            return Ending(f"deployment {self._number} of stack {self.stack} {reason}")
        return None

    def _read_record(self) -> Any:
        if not self._number:
            return None
        try:
            return self._console.engine.get(stack_path(self.stack, f"deployments/{self._number}"))
        except DaemonError as error:
            if not error.is_not_found and error.status != HTTPStatus.FORBIDDEN:
                raise
            return None  # The stack was removed, or the user may only deploy it.

    def _ask_services(self) -> Ending | None:
        if not self.awaited:
            return Ending()
        query = {"stack": self.stack, "until": self.goal.value, "since": self.since or None}
        found = {row["Name"]: row for row in self._console.engine.get(PROGRESS_PATH, query)}
        if gone := [name for name in self.awaited if name not in found]:
            return Ending(f"service {gone[0]} was removed during the deployment")
        rows = [found[name] for name in self.awaited]
        failures = tuple(
            {"Service": row["Name"], "Message": "", "TaskID": ""} | row
            for row in rows
            if row["State"] == "failed"
        )
        if failures:
            lines = (f"service {row['Name']} failed to start: {row['Message']}" for row in failures)
            return Ending("\n".join(lines), failures)
        return Ending() if all(row["State"] == "done" for row in rows) else None
