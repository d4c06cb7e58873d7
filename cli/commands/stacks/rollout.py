"""Reports on a rollout while a command waits for it: failures, addresses, and its outcome."""

from __future__ import annotations

import time
from collections.abc import Mapping
from functools import cache, partial
from http import HTTPStatus
from typing import Any

from cli.commands import common
from cli.commands.stacks.addresses import describe_ports, find_address
from cli.commands.stacks.evidence import read_last_lines
from cli.commands.stacks.objects import stack_path
from cli.errors import CommandError, DaemonError
from cli.formats.deployment import describe_aftermath, describe_failure, is_open
from cli.output.convergence import ServiceSnapshot
from cli.program import Console
from cli.specs.routes import has_routes
from proto.deployments.outcomes import DeploymentOutcome
from proto.routing.proxywire import ROUTES_PATH
from proto.text import printable

_SECONDS_END = len("2006-01-02T15:04:05")
"""Up to there, times in UTC compare as texts."""
_RECORD_SECONDS = 1.0
_VERDICT_SECONDS_MAX = 3.0
"""How long the leader is given to see what this client has seen."""
_RETURN_SECONDS_MAX = 60.0


class RolloutReport:
    """What a waiting command prints besides the progress of its services."""

    def __init__(
        self, console: Console, stack: str, plan: Mapping[str, Any], *, has_addresses: bool
    ) -> None:
        """Follow the deployment of a plan; an empty plan stands for another kind of change."""
        self._console = console
        self._stack = stack
        self._number: int = plan.get("Deployment", 0)
        self._applied_at: str = plan.get("AppliedAt", "")[:_SECONDS_END]
        self._has_addresses = has_addresses
        self._read_at = console.monotonic
        self._find_node = cache(partial(find_address, console))
        self._explained: set[str] = set()
        self.with_ports: set[str] = set()
        self.with_routes: set[str] = set()

    def observe(self, views: Mapping[str, ServiceSnapshot], settled: set[str]) -> bool:
        """Print what is new about the services; tell whether there was anything."""
        has_printed = False
        for name, view in views.items():
            failed = list(filter(self._has_failed_since, view.tasks))
            if failed and name not in self._explained and name not in settled:
                self._explain(name, max(failed, key=lambda task: task["CreatedAt"]))
                has_printed = True
        if self._has_addresses:
            has_printed |= self._print_addresses(views, settled)
        return has_printed

    def _has_failed_since(self, task: Mapping[str, Any]) -> bool:
        status = task["Status"]
        is_later = bool(self._applied_at) and status.get("Timestamp", "") >= self._applied_at
        return is_later and status.get("State") in {"failed", "rejected"}

    def _explain(self, name: str, task: Mapping[str, Any]) -> None:
        self._console.flush()
        error = printable(task["Status"].get("Err") or task["Status"]["State"])
        self._console.warn(f"A task of service {name} has failed: {error}")
        self._print_lines(name, task["ID"])

    def _print_lines(self, name: str, task_id: str) -> None:
        self._explained.add(name)
        for line in read_last_lines(self._console, name, task_id):
            self._console.warn(line)

    def _print_addresses(self, views: Mapping[str, ServiceSnapshot], settled: set[str]) -> bool:
        running = {
            name: view.service
            for name, view in views.items()
            if _runs_as_asked(view, is_settled=name in settled)
        }
        lines = []
        for name in sorted(running.keys() - self.with_ports):
            self.with_ports.add(name)
            if ports := list(describe_ports(running[name], self._find_node)):
                lines.append(f"Service {name} is available at {', '.join(ports)}")
        routed = {name for name, service in running.items() if has_routes(service["Spec"])}
        routes = self._console.engine.get(ROUTES_PATH) if routed - self.with_routes else []
        for name in sorted(routed - self.with_routes):
            own = [route for route in routes if route["ServiceName"] == name]
            if own and all(map(_answers, own)):
                self.with_routes.add(name)
                lines += [f"Service {name} is available at {route['URL']}" for route in own]
        for line in lines:
            self._console.line(line)
        return bool(lines)

    def find_failure(self) -> str:
        """Return why the leader has found the deployment failed, as when it is stuck; else ""."""
        if self._console.monotonic - self._read_at < _RECORD_SECONDS:
            return ""
        self._read_at = self._console.monotonic
        return _summarize_failure(self._read_record())

    def conclude(self) -> None:
        """Let the record confirm a success, and raise an error if it does not."""
        if reason := _summarize_failure(self._await_record()):
            raise CommandError(reason)

    def explain_failure(self) -> None:
        """Print the evidence that is still missing, and what the cluster does about the failure.

        Raises:
            CommandError: under `up`, something has gone back, so the tasks say nothing more.
        """
        record = self._await_record()
        if record is None or record["Outcome"] != DeploymentOutcome.FAILED:
            return
        self._console.flush()
        for failure in record["Failures"]:
            if failure["Service"] not in self._explained:
                self._console.warn(describe_failure(failure))
                if failure["TaskID"]:
                    self._print_lines(failure["Service"], failure["TaskID"])
        for line in describe_aftermath(self._stack, record):
            self._console.warn(line)
        if self._has_addresses and (
            record["ReturnedTo"] or any(failure["RolledBack"] for failure in record["Failures"])
        ):
            raise CommandError(f"deployment {self._number} of stack {self._stack} has failed")

    def _await_record(self) -> Any:
        began = self._console.monotonic
        while (record := self._read_record()) is not None and is_open(record):
            seconds = _RETURN_SECONDS_MAX if record["IsReturning"] else _VERDICT_SECONDS_MAX
            if self._console.monotonic - began > seconds:
                break
            time.sleep(common.POLL_SECONDS)
        return record

    def _read_record(self) -> Any:
        if not self._number:
            return None
        try:
            return self._console.engine.get(stack_path(self._stack, f"deployments/{self._number}"))
        except DaemonError as error:
            if not error.is_not_found and error.status != HTTPStatus.FORBIDDEN:
                raise
            return None  # The stack was removed, or the user may only deploy it.


def _summarize_failure(record: Any) -> str:
    if record is None or record["Outcome"] != DeploymentOutcome.FAILED:
        return ""
    return "\n".join(
        f"service {failure['Service']} failed to start: {failure['Message']}"
        + (f": {failure['TaskError']}" if failure["TaskError"] else "")
        for failure in record["Failures"]
    )


def _runs_as_asked(view: ServiceSnapshot, *, is_settled: bool) -> bool:
    state = (view.service.get("UpdateStatus") or {}).get("State", "")
    is_running = any(task["Status"].get("State") == "running" for task in view.tasks)
    return is_running and (is_settled or state in {"", "updating", "completed"})


def _answers(route: Mapping[str, Any]) -> bool:
    is_certified = not (route["Certificate"] and route["Certificate"]["Error"])
    return bool(route["HealthyTasks"]) and not route["Error"] and is_certified
