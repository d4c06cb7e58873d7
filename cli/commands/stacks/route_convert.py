"""`swarm route convert`: prints the routes for the Traefik labels in compose files."""

from __future__ import annotations

from cli.commands.stacks.files import load_stack
from cli.commands.stacks.stack import CONFIG
from cli.errors import CommandError
from cli.parsing.flags import Flags
from cli.program import Console, Spec
from stack.traefik.conversion import convert
from stack.traefik.printing import to_compose_file

INCOMPLETE_EXIT_CODE = 2


def _convert(console: Console, flags: Flags, _arguments: list[str]) -> None:
    results = convert(load_stack(console, flags).manifest)
    if not results:
        raise CommandError("no service in these files is exposed by Traefik labels")
    console.write(to_compose_file(results))
    console.flush()
    if missing := [name for name, result in results.items() if result.missing]:
        raise CommandError(
            f"some routers of {', '.join(missing)} got no route: see NO ROUTE in the output",
            INCOMPLETE_EXIT_CODE,
        )
    if any(result.notes for result in results.values()):
        console.warn("Read the comments in the output before you deploy it.")


CONVERT = Spec(
    _convert, tuple(flag for flag in CONFIG.flags if flag.name != "skip-interpolation"), "[OPTIONS]"
)
