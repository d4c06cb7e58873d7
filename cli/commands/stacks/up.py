"""What `swarm up` adds to a deployment: a confirmation before it, and the addresses after it."""

from __future__ import annotations

import sys
from collections.abc import Collection, Mapping
from functools import cache, partial
from typing import TYPE_CHECKING, Any

from cli.commands import common
from cli.commands.stacks.addresses import describe_ports, find_address
from cli.commands.stacks.files import LoadedStack
from cli.commands.stacks.objects import fetch_project, stack_filter
from cli.commands.stacks.preflight import check_before_build
from cli.commands.stacks.project import describe_mounts
from cli.errors import CommandError
from cli.formats.stack import plan_lines
from cli.parsing.flags import Flags
from cli.plans.projects import is_idle
from cli.program import Console
from proto.text import printable
from stack.conversion.requests import Conversion
from stack.report import LoadError

if TYPE_CHECKING:
    from stack.builds import ServiceBuild


def review_project(
    console: Console,
    flags: Flags,
    stack: str,
    loaded: LoadedStack,
    conversion: Conversion,
    *,
    builds: Mapping[str, ServiceBuild],
) -> LoadedStack:
    """Print the mounts, and return the stack as confirmed if it needs that and the user agrees.

    Raises:
        CommandError: with all problems; or the user has not agreed.
    """
    assert loaded.project is not None
    confirmed = loaded._replace(project=loaded.project | {"Confirmed": True})
    stored = fetch_project(console, stack)
    is_foreign = stored["Meaning"] and loaded.project["Origin"] not in {"", stored["Origin"]}
    plan: Any = {}
    if is_foreign or builds or loaded.problems or any(conversion.faults()):
        try:
            plan = check_before_build(console, flags, stack, confirmed, conversion, builds)
        except LoadError as error:
            raise CommandError(error.message) from None
    for line in describe_mounts(loaded):
        console.line(line)
    if not (question := printable(plan.get("Question", ""), 1000)):
        return loaded
    from cli.commands.stacks.origin import name_folder  # noqa: PLC0415 -- only for projects

    # The same folder may have got a git remote since.
    if not (loaded.settings and stored["Origin"] == name_folder(loaded.settings.directory)):
        _confirm_change(console, flags, stack, question, plan)
    return confirmed


def _confirm_change(console: Console, flags: Flags, stack: str, question: str, plan: Any) -> None:
    if flags.is_on("dry-run"):
        console.warn(f"warning: {question}, so a deployment needs a confirmation")
        return
    common.print_warnings(console, plan)
    for line in plan_lines(plan["Changes"]):
        console.line(line)
    if not flags.is_on("yes"):
        console.write(f"The {question}.\nChange it? [y/N] ")
        console.flush()
        if sys.stdin.readline().strip().lower() not in {"y", "yes"}:
            console.line("")
            raise CommandError(
                f"stack {stack} was not changed: confirm with --yes, or choose another name"
            )


def report_services(
    console: Console, stack: str, deployed: Collection[str], skipped: Collection[str] = ()
) -> None:
    """Print the published ports, and name the services that the files no longer have.

    Of the `skipped` ones there is nothing more to say.
    """
    services = console.engine.get("/services", stack_filter(stack))
    node = cache(partial(find_address, console))
    for service in sorted(services, key=lambda service: service["Spec"]["Name"]):
        name = service["Spec"]["Name"]
        if name in skipped or is_idle(service):
            continue
        if name not in deployed:
            console.warn(
                f"warning: service {name} is of another file, or of an inactive profile: "
                "--prune removes it"
            )
        elif ports := list(describe_ports(service, node)):
            console.line(f"Service {name} is available at {', '.join(ports)}")
