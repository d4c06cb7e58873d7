"""Waits until all services of a stack run, or one of them fails."""

from __future__ import annotations

import time
from collections import defaultdict
from collections.abc import Callable, Mapping
from typing import Any

from cli.commands import common
from cli.commands.stacks.objects import stack_filter
from cli.errors import CommandError
from cli.output.convergence import (
    Convergence,
    Line,
    ProgressStep,
    ServiceSnapshot,
    UpdateStoppedError,
)
from cli.output.failures import Failures, rollback_reason
from cli.output.progress import ProgressDisplay
from cli.program import Console
from cli.specs.routes import has_routes


class _Watch:
    """Follows one service until it has converged."""

    def __init__(self, name: str, earlier: str) -> None:
        self._name = name
        self._earlier = earlier
        self._convergence = Convergence(name)
        self._failures = Failures()
        self.step = ProgressStep([])
        self.has_routes = False

    def observe(self, view: ServiceSnapshot, now: float) -> None:
        if self.step.is_done:
            return
        self.has_routes = has_routes(view.service["Spec"])
        advice = (
            f"Use `swarm service ps --no-trunc {self._name}` to see its tasks, and "
            f"`swarm service logs {self._name}` for their output."
        )
        reason = self._failures.observe(view, now)
        if reason:
            raise CommandError(f"service {self._name} failed to start: {reason}\n{advice}")
        reason = rollback_reason(view.service, self._earlier)
        if reason:
            raise CommandError(
                f"service {self._name} is rolling back to its previous version: {reason}\n{advice}"
            )
        try:
            self.step = self._convergence.observe(view, now)
        except UpdateStoppedError as error:
            raise CommandError(f"{self._name}: {error.message}") from error


def await_stack(console: Console, stack: str, services: Mapping[str, str], *, quiet: bool) -> None:
    """Wait for all services at once, and show the progress of one after the other.

    An interrupt ends the command, and the services go on.

    Args:
        console: where the user is.
        stack: the name of the stack.
        services: the names of the services, each with when its last update had begun before it was
            deployed (see `update_began`).
        quiet: whether to show no progress.

    Raises:
        SwarmError: a service fails or is rolled back, its update paused, or the daemon cannot be
            reached any more.
    """
    watches = {name: _Watch(name, earlier) for name, earlier in services.items()}
    try:
        for name, watch in watches.items():
            display = ProgressDisplay(is_terminal=console.is_terminal)
            lines = [Line("", f"Service {name}")]
            while True:
                if not watch.step.is_done:
                    _observe(console, stack, watches)
                if not quiet:
                    console.control("".join(map(display.show, [*lines, *watch.step.lines])))
                    console.flush()
                if watch.step.is_done:
                    break
                lines = []
                time.sleep(common.POLL_SECONDS)
        if routed := {name for name, watch in watches.items() if watch.has_routes}:
            from cli.commands.services.route import print_addresses  # noqa: PLC0415 -- only with routes

            print_addresses(console, routed)
    except KeyboardInterrupt:
        if not quiet:
            console.line("Operation continuing in background.")
            console.line(f"Use `swarm stack ps {stack}` to check progress.")
        raise


def convergence_of(console: Console, stack: str, services: Mapping[str, str]) -> Callable[[], bool]:
    """Return a function that looks once whether `await_stack` would return, and raises like it."""
    watches = {name: _Watch(name, earlier) for name, earlier in services.items()}

    def has_converged() -> bool:
        _observe(console, stack, watches)
        return all(watch.step.is_done for watch in watches.values())

    return has_converged


def _observe(console: Console, stack: str, watches: dict[str, _Watch]) -> None:
    """Look at all services of the stack once."""
    services = console.engine.get("/services", stack_filter(stack))
    tasks = console.engine.get("/tasks", stack_filter(stack, **common.UP_TO_DATE))
    active = common.active_nodes(console)
    found = {service["Spec"]["Name"]: service for service in services}
    by_service: defaultdict[str, list[Any]] = defaultdict(list)
    for task in tasks:
        by_service[task["ServiceID"]].append(task)
    for name, watch in watches.items():
        if name not in found:
            raise CommandError(f"service {name} was removed during the deployment")
        own = by_service[found[name]["ID"]]
        watch.observe(ServiceSnapshot(found[name], own, active), console.monotonic)
