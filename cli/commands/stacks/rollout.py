"""Reports on a rollout while a command waits for it: its failures and addresses."""

from __future__ import annotations

from collections.abc import Mapping
from functools import cache, partial
from typing import Any

from cli.commands.stacks.addresses import describe_ports, find_address
from cli.commands.stacks.evidence import read_last_lines
from cli.commands.stacks.outcome import Ending, Outcome
from cli.errors import CommandError
from cli.formats.deployment import describe_failure
from cli.output.convergence import ServiceSnapshot
from cli.program import Console
from cli.specs.routes import has_routes
from proto.routing.proxywire import ROUTES_PATH
from proto.text import printable

_SECONDS_END = len("2006-01-02T15:04:05")
"""Up to there, times in UTC compare as texts."""


class RolloutReport:
    """What a waiting command prints besides the progress of its services."""

    def __init__(self, console: Console, outcome: Outcome, *, has_addresses: bool) -> None:
        """Report on the change that `outcome` follows."""
        self._console = console
        self._awaited = outcome.awaited
        self._applied_at = outcome.since[:_SECONDS_END]
        self._has_addresses = has_addresses
        self._find_node = cache(partial(find_address, console))
        self._explained: set[str] = set()
        self._warned: set[str] = set()
        self.with_ports: set[str] = set()
        self.with_routes: set[str] = set()

    def observe(self, views: Mapping[str, ServiceSnapshot]) -> bool:
        """Print what is new about the services; tell whether there was anything."""
        has_printed = False
        for name, view in views.items():
            failed = list(filter(self._has_failed_since, view.tasks))
            if failed and name not in self._explained and name in self._awaited:
                self._explain(name, max(failed, key=lambda task: task["CreatedAt"]))
                has_printed = True
            update = view.service.get("UpdateStatus") or {}
            is_new = name in self._awaited and name not in self._warned
            if update.get("Cause") == "password-kept" and is_new:
                self._warned.add(name)
                self._console.warn(f"service {name}: {printable(update['Message'])}")
        if self._has_addresses:
            has_printed |= self._print_addresses(views)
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

    def _print_addresses(self, views: Mapping[str, ServiceSnapshot]) -> bool:
        running = {
            name: view.service
            for name, view in views.items()
            if _runs_as_asked(view, is_settled=name not in self._awaited)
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

    def explain_failure(self, ending: Ending, views: Mapping[str, ServiceSnapshot]) -> CommandError:
        """Print the evidence that is still missing and what the cluster does; return the error."""
        self._console.flush()
        errors = {t["ID"]: t["Status"].get("Err") for view in views.values() for t in view.tasks}
        for failure in ending.failures:
            name, task_id = failure["Service"], failure["TaskID"]
            if name not in self._explained:
                error = printable(errors.get(task_id) or "")
                self._console.warn(describe_failure({"TaskError": error, "Node": ""} | failure))
                if task_id:
                    self._print_lines(name, task_id)
        for line in ending.aftermath:
            self._console.warn(line)
        advice = [
            f"Use `swarm service ps --no-trunc {name}` to see its tasks, and "
            f"`swarm service logs {name}` for their output."
            for name in [failure["Service"] for failure in ending.failures[:1]]
        ]
        return CommandError("\n".join([ending.error, *advice]))


def _runs_as_asked(view: ServiceSnapshot, *, is_settled: bool) -> bool:
    state = (view.service.get("UpdateStatus") or {}).get("State", "")
    is_running = any(task["Status"].get("State") == "running" for task in view.tasks)
    return is_running and (is_settled or state in {"", "updating", "completed"})


def _answers(route: Mapping[str, Any]) -> bool:
    is_certified = not (route["Certificate"] and route["Certificate"]["Error"])
    return bool(route["HealthyTasks"]) and not route["Error"] and is_certified
