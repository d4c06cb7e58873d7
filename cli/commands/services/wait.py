"""Shows the progress of one service until a manager says how it ends. The client judges no task."""

from __future__ import annotations

import time
from collections.abc import Mapping
from math import inf
from typing import Any

from cli.commands import common
from cli.connection.transport import filters, quoted
from cli.errors import CommandError, DaemonError
from cli.output.convergence import (
    Convergence,
    Line,
    ServiceSnapshot,
    explain_early_end,
    is_scheduled_run_going,
)
from cli.output.progress import ProgressDisplay
from cli.program import Console
from proto.deployments.outcomes import Goal
from proto.services.applicationwire import PROGRESS_PATH

_UNHEARD_SECONDS = 10.0
"""A new leader shows a crashed task as running until its node has reconnected."""


class _Wait:
    """Asks for the verdict on a service, and for what to show meanwhile."""

    def __init__(self, console: Console, reference: str, goal: Goal) -> None:
        self._console, self._reference, self._goal = console, reference, goal
        self._progress = Convergence()
        self._id: str = console.engine.get(f"/services/{quoted(reference)}")["ID"]
        self._leader, self._elected_at, self._fresh_at = "", -inf, console.monotonic

    def poll(self) -> tuple[list[Line], bool]:
        """Return the lines to show, and whether the command has succeeded.

        Raises:
            CommandError: it has failed, or the manager cannot tell.
        """
        engine = self._console.engine
        stale_answers = engine.stale_answers
        try:
            verdicts = engine.get(PROGRESS_PATH, {"service": self._id, "until": self._goal.value})
        except DaemonError as error:
            raise self._give_up(error.message) from error
        view, now = self._read_service(), self._console.monotonic
        if engine.stale_answers > stale_answers:
            if now - self._fresh_at >= (seconds := common.STALE_SECONDS_MAX):
                raise self._give_up(f"this manager's state has been stale for {seconds:g} s")
            return [], False
        self._fresh_at = now
        if not verdicts:
            raise self._give_up("you may not list it")
        update, step = view.service.get("UpdateStatus") or {}, self._progress.describe(view)
        if update.get("Cause") == "step-pause":
            return [Line("update", update["Message"])], True
        if verdicts[0]["State"] == "failed":
            raise self._explain_failure(verdicts[0], view)
        is_done = verdicts[0]["State"] == "done" and now - self._elected_at >= _UNHEARD_SECONDS
        if "JobStatus" in view.service or explain_early_end(view):
            return step.lines, is_done and not is_scheduled_run_going(view.service)
        if not is_done:
            waiting = Line("verify", "Waiting to verify that tasks are stable...")
            return step.lines + [waiting] * (step.is_done and self._goal is Goal.SETTLED), False
        if (view.service["Spec"]["Mode"].get("Replicated") or {}).get("Replicas") == 0:
            query: dict[str, str | None] = {"filters": filters({"service": [self._id]})}
            common.await_end(self._console, query, "its containers")
        self._warn_of_password(update)
        lines = [*step.lines, Line("verify", f"Service {self._reference} converged")]
        is_back = update.get("State") == "rollback_completed"
        return lines + [Line("rollback", update.get("Message", ""))] * is_back, True

    def _warn_of_password(self, update: Mapping[str, Any]) -> None:
        if update.get("Cause") == "password-kept":
            self._console.warn(f"service {self._reference}: {update['Message']}")

    def _read_service(self) -> ServiceSnapshot:
        engine = self._console.engine
        service = engine.get(f"/services/{self._id}")
        wanted = filters({"service": [self._id], **common.UP_TO_DATE})
        tasks, nodes = engine.get("/tasks", {"filters": wanted}), engine.get("/nodes")
        leaders = (node["ID"] for node in nodes if (node.get("ManagerStatus") or {}).get("Leader"))
        former, self._leader = self._leader, next(leaders, self._leader)
        if former and former != self._leader:
            self._elected_at = self._console.monotonic
        return ServiceSnapshot(service, tasks, common.select_active(nodes))

    def _give_up(self, reason: str) -> CommandError:
        return CommandError(
            f"cannot tell whether service {self._reference} runs: {reason}. The change stays in "
            f"effect: see `swarm service ps {self._reference}`, if need be on another manager"
        )

    def _explain_failure(self, verdict: Mapping[str, Any], view: ServiceSnapshot) -> CommandError:
        update = view.service.get("UpdateStatus") or {}
        if update.get("State", "").endswith("paused"):
            verb = "rollback" if update["State"] == "rollback_paused" else "update"
            return CommandError(f"service {verb} paused: {update.get('Message', '')}")
        errors = (t["Status"].get("Err") for t in view.tasks if t["ID"] == verdict.get("TaskID"))
        reason = ": ".join(filter(None, (verdict["Message"], *errors)))
        name = verdict["Name"]
        return CommandError(f"service {name} has failed: {reason}\nSee `swarm service ps {name}`.")


def await_service(console: Console, reference: str, *, quiet: bool, is_new_version: bool) -> None:
    """Wait until a service's tasks serve, and a new version has outlived its monitoring time.

    An interrupt ends the command, and the service goes on.

    Raises:
        SwarmError: it has failed, its update has paused, or that cannot be told.
    """
    display = ProgressDisplay(is_terminal=console.is_terminal)
    try:
        wait = _Wait(console, reference, Goal.SETTLED if is_new_version else Goal.SERVING)
        while True:
            lines, is_done = wait.poll()
            if not quiet:
                console.control("".join(map(display.show, lines)))
                console.flush()
            if is_done:
                return
            time.sleep(common.POLL_SECONDS)
    except KeyboardInterrupt:
        if not quiet:
            console.line("Operation continuing in background.")
            console.line(f"Use `swarm service ps {reference}` to check progress.")
