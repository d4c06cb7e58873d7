"""Waits until all services of a stack run, or one of them fails."""

from __future__ import annotations

import time
from collections import defaultdict
from collections.abc import Callable, Collection, Mapping
from typing import Any

from cli.commands import common
from cli.commands.stacks.objects import stack_filter
from cli.commands.stacks.rollout import RolloutReport
from cli.errors import CommandError, DaemonError, UnreachableError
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
from proto.errors import SwarmError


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
        self.has_routes = has_routes(view.service["Spec"])
        if self.step.is_done:
            return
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


def await_stack(
    console: Console,
    stack: str,
    services: Mapping[str, str],
    *,
    quiet: bool,
    report: RolloutReport | None = None,
    settled: Collection[str] = (),
) -> None:
    """Wait for all services at once, and show the progress of one after the other.

    An interrupt ends the command, and the services go on.

    Args:
        console: where the user is.
        stack: the name of the stack.
        services: the names of the services, each with when its last update had begun before it was
            deployed (see `update_began`).
        quiet: whether to show no progress.
        report: prints failures and addresses as they appear, and follows the deployment's record.
        settled: the services for which there is nothing to wait.

    Raises:
        SwarmError: a service fails or is rolled back, its update paused, or the daemon cannot be
            reached any more.
    """
    watches = {name: _Watch(name, earlier) for name, earlier in services.items()}
    for name in settled:
        watches[name].step = ProgressStep([], is_done=True)
    report = report or RolloutReport(console, stack, {}, has_addresses=False)

    def look() -> bool:
        failure = report.find_failure()  # First, so that the watches see the same and say more.
        views = _read_services(console, stack, watches)
        has_printed = report.observe(views, set(settled))
        _observe(console, watches, views)
        if failure:
            raise CommandError(failure)
        return has_printed

    try:
        look()
        for name, watch in watches.items():
            if name not in settled:
                _show_progress(console, name, watch, look, quiet=quiet)
        routed = {name for name, watch in watches.items() if watch.has_routes}
        _print_routes(console, routed - report.with_routes)
        report.conclude()
    except SwarmError as error:
        if not isinstance(error, DaemonError | UnreachableError):
            report.explain_failure()
        raise
    except KeyboardInterrupt:
        if not quiet:
            console.line("Operation continuing in background.")
            console.line(f"Use `swarm stack ps {stack}` to check progress.")
        raise


def _print_routes(console: Console, services: set[str]) -> None:
    if services:
        from cli.commands.services.route import print_addresses  # noqa: PLC0415 -- only with routes

        print_addresses(console, services)


def _show_progress(
    console: Console, name: str, watch: _Watch, look: Callable[[], bool], *, quiet: bool
) -> None:
    display = ProgressDisplay(is_terminal=console.is_terminal)
    lines = [Line("", f"Service {name}")]
    while True:
        if not quiet:
            console.control("".join(map(display.show, [*lines, *watch.step.lines])))
        console.flush()
        if watch.step.is_done:
            return
        lines = []
        time.sleep(common.POLL_SECONDS)
        if look() and console.is_terminal:  # Other lines have moved those that change in place.
            display = ProgressDisplay(is_terminal=True)
            lines = [Line("", f"Service {name}")]


def convergence_of(console: Console, stack: str, services: Mapping[str, str]) -> Callable[[], bool]:
    """Return a function that looks once whether `await_stack` would return, and raises like it."""
    watches = {name: _Watch(name, earlier) for name, earlier in services.items()}

    def has_converged() -> bool:
        _observe(console, watches, _read_services(console, stack, watches))
        return all(watch.step.is_done for watch in watches.values())

    return has_converged


def _observe(
    console: Console, watches: Mapping[str, _Watch], views: Mapping[str, ServiceSnapshot]
) -> None:
    for name, watch in watches.items():
        watch.observe(views[name], console.monotonic)


def _read_services(
    console: Console, stack: str, names: Collection[str]
) -> dict[str, ServiceSnapshot]:
    """Look at all services of the stack once."""
    stale_answers = console.engine.stale_answers
    services = console.engine.get("/services", stack_filter(stack))
    tasks = console.engine.get("/tasks", stack_filter(stack, **common.UP_TO_DATE))
    active = common.active_nodes(console)
    is_stale = console.engine.stale_answers > stale_answers
    found = {service["Spec"]["Name"]: service for service in services}
    by_service: defaultdict[str, list[Any]] = defaultdict(list)
    for task in tasks:
        by_service[task["ServiceID"]].append(task)
    for name in names:
        if name not in found:
            raise CommandError(f"service {name} was removed during the deployment")
    return {
        name: ServiceSnapshot(found[name], by_service[found[name]["ID"]], active, is_stale)
        for name in names
    }
