"""Shows the progress of a stack's services until the cluster says how the change has ended."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Mapping
from typing import Any

from cli.commands import common
from cli.commands.stacks.objects import stack_filter
from cli.commands.stacks.outcome import Outcome
from cli.commands.stacks.rollout import RolloutReport
from cli.errors import CommandError
from cli.output.convergence import Convergence, Line, ServiceSnapshot
from cli.output.progress import ProgressDisplay
from cli.program import Console
from cli.specs.routes import has_routes
from proto.deployments.outcomes import Goal


class _Progress:
    """Shows one service after the other, each until all its tasks run."""

    def __init__(self, console: Console, names: Collection[str]) -> None:
        self._console, self._left = console, list(names)
        self._watches = {name: Convergence() for name in names}
        self._display: ProgressDisplay | None = None

    def restart(self) -> None:
        """Begin again below other output, which has moved the lines that change in place."""
        if self._console.is_terminal:
            self._display = None

    def show(self, views: Mapping[str, ServiceSnapshot], *, is_over: bool) -> None:
        while self._left:
            name, lines = self._left[0], list[Line]()
            if self._display is None:
                self._display = ProgressDisplay(is_terminal=self._console.is_terminal)
                lines.append(Line("", f"Service {name}"))
            step = self._watches[name].describe(views[name]) if name in views else None
            lines += step.lines if step else []
            self._console.control("".join(map(self._display.show, lines)))
            if not is_over and step and not (step.is_done and self._left[1:]):
                break
            self._left, self._display = self._left[1:], None
        self._console.flush()


def await_stack(
    console: Console,
    outcome: Outcome,
    *,
    quiet: bool,
    has_addresses: bool = False,
    seconds_max: int = 0,
) -> set[str]:
    """Wait for the outcome of a change; return the services whose ports were printed.

    An interrupt ends the command, and the services go on.

    Raises:
        SwarmError: the change has not succeeded, or that cannot be told.
    """
    report = RolloutReport(console, outcome, has_addresses=has_addresses)
    progress, began = _Progress(console, () if quiet else outcome.awaited), console.monotonic
    try:
        while True:
            ending = outcome.poll()
            views = _read_services(console, outcome.stack, outcome.services)
            if report.observe(views):
                progress.restart()
            if ending is not None and ending.error:
                raise report.explain_failure(ending, views)
            progress.show(views, is_over=ending is not None)
            if ending is not None:
                break
            if 0 < seconds_max < console.monotonic - began:
                raise CommandError(
                    f"stack {outcome.stack} is not ready after {seconds_max} s. The change stays "
                    f"in effect: see `swarm ps -p {outcome.stack}`."
                )
            common.pause_polling(console, began)
    except KeyboardInterrupt:
        if not quiet:
            console.line("Operation continuing in background.")
            console.line(f"Use `swarm stack ps {outcome.stack}` to check progress.")
        raise
    if outcome.goal is not Goal.STARTED:
        if not quiet:
            console.write("".join(f"verify: Service {n} converged\n" for n in outcome.awaited))
        routed = {name for name, view in views.items() if has_routes(view.service["Spec"])}
        _print_routes(console, routed - report.with_routes)
    return report.with_ports


def _print_routes(console: Console, services: set[str]) -> None:
    if services:
        from cli.commands.services.route import print_addresses  # noqa: PLC0415 -- only with routes

        print_addresses(console, services)


def _read_services(
    console: Console, stack: str, names: Collection[str]
) -> dict[str, ServiceSnapshot]:
    """Look at those of the stack's services that still exist."""
    services = console.engine.get("/services", stack_filter(stack))
    tasks = console.engine.get("/tasks", stack_filter(stack, **common.UP_TO_DATE))
    active = common.select_active(console.engine.get("/nodes"))
    by_service: defaultdict[str, list[Any]] = defaultdict(list)
    for task in tasks:
        by_service[task["ServiceID"]].append(task)
    return {
        service["Spec"]["Name"]: ServiceSnapshot(service, by_service[service["ID"]], active)
        for service in services
        if service["Spec"]["Name"] in names
    }
