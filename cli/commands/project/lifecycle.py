"""The commands `swarm restart`, `swarm stop` and `swarm start`."""

from __future__ import annotations

from collections.abc import Collection
from typing import Any

from cli.commands import common, habits
from cli.commands.project.locating import LOCATING, Project, open_project
from cli.commands.project.timeout import TIMEOUT, check_timeout
from cli.commands.services import moving
from cli.commands.services.create import RESTART as RESTART_SERVICE
from cli.commands.stacks.outcome import Outcome
from cli.commands.stacks.wait import await_stack
from cli.consent import with_consent
from cli.parsing.flags import Flag, Flags
from cli.plans.projects import (
    is_completed,
    is_job,
    is_stopped,
    is_unstarted,
    list_dependencies,
    order_services,
)
from cli.program import Console, Run, Spec
from proto.deployments.outcomes import Goal

_NEW_CONTAINERS = "note: services start again in new containers, and keep only their mounted data"


def _stop(console: Console, flags: Flags, arguments: list[str]) -> None:
    project, wanted = open_project(console, flags), []
    for name, service in project.select(arguments).items():
        if is_job(service) and not arguments:
            if not is_completed(service) or "NextExecution" in service.get("JobStatus", ()):
                console.warn(f"warning: {name} is a job, which cannot be stopped")
        elif is_unstarted(service):
            continue
        elif is_job(service) or not is_completed(service):  # `start` would run it again.
            wanted.append(service)
    check_timeout(console, flags, wanted)
    if wanted:
        console.warn(_NEW_CONTAINERS)
    for services in reversed(order_services(project.stack, wanted)):
        moving.STOP.run(console, flags, [service["Spec"]["Name"] for service in services])


def _start(console: Console, flags: Flags, arguments: list[str]) -> None:
    project = open_project(console, flags)
    wanted = [
        service
        for service in project.select(arguments).values()
        if is_stopped(service) or (arguments and is_completed(service))
    ]
    needed = {
        other["ID"]: other
        for service in wanted
        for other in list_dependencies(project.stack, service, project.services.values())
        if is_stopped(other)
    }
    wanted += [other for other in needed.values() if other not in wanted]
    if not wanted:
        console.warn("No service needs to be started.")
    start_services(console, flags, project, wanted)


def _restart(console: Console, flags: Flags, arguments: list[str]) -> None:
    project = open_project(console, flags)
    wanted = [
        service
        for service in project.select(arguments).values()
        if arguments or not (is_job(service) or is_completed(service))
    ]
    check_timeout(console, flags, wanted)
    console.warn(_NEW_CONTAINERS if wanted else "No service needs to be restarted.")
    start_services(console, flags, project, wanted)


def start_services(
    console: Console, flags: Flags, project: Project, wanted: Collection[Any]
) -> None:
    """Start the stopped services and restart the others, each after those that it depends on."""
    for services in order_services(project.stack, wanted):
        for service in services:
            spec = moving.START if is_stopped(service) else RESTART_SERVICE
            spec.run(console, Flags(detach=True), [service["Spec"]["Name"]])
    if wanted and not flags.is_on("detach"):
        names = [service["Spec"]["Name"] for service in wanted]
        outcome = Outcome(console, project.stack, Goal.SERVING, names)
        seconds_max = flags.get(common.WAIT_TIMEOUT.name, 0)
        await_stack(console, outcome, quiet=flags.is_on("quiet"), seconds_max=seconds_max)


def _declare(run: Run, own: Flag, hidden: tuple[Flag, ...]) -> Spec:
    flags = (*LOCATING, common.DETACH, common.QUIET_PROGRESS, own)
    return with_consent(Spec(run, flags, "[OPTIONS] [SERVICE...]", most=None, habits=hidden))


RESTART = _declare(_restart, TIMEOUT, habits.RESTART)
START = _declare(_start, common.WAIT_TIMEOUT, habits.START)
STOP = _declare(_stop, TIMEOUT, habits.STOP)
