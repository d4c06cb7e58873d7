"""What the commands of `swarm stack` share: a stack's name, and its objects."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from cli.connection.transport import Answer, filters, quoted
from cli.errors import CommandError, DaemonError
from cli.program import Console
from proto.deployments.stacks import check_stack_name
from proto.errors import InvalidError
from proto.parsing.names import NAMESPACE_LABEL


def stack_filter(name: str, **more: Sequence[str]) -> dict[str, str | None]:
    """Return the query for the objects of a stack, with more filters if there are any."""
    return {"filters": filters({"label": [f"{NAMESPACE_LABEL}={name}"], **more})}


def checked_name(name: str) -> str:
    """Return a stack's name if it is valid.

    Raises:
        CommandError: it is not.
    """
    try:
        check_stack_name(name)
    except InvalidError as error:
        raise CommandError(error.message) from None
    return name


def remove_one(console: Console, noun: str, name: str, identifier: str) -> None:
    """Remove an object of a stack; another may have removed it meanwhile."""
    console.line(f"Removing {noun} {name}")
    console.flush()
    try:
        console.engine.delete(f"/{noun}s/{identifier}")
    except DaemonError as error:
        if not error.is_not_found:
            raise


def stack_path(stack: str, operation: str) -> str:
    """Return the path of an operation on a stack."""
    return f"/stacks/v1/{quoted(stack)}/{operation}"


def fetch_project(console: Console, stack: str) -> Any:
    """Return the JSON of `WireStoredProject`."""
    return ask_for_project(console, stack)()


def ask_for_project(console: Console, stack: str) -> Answer:
    """Do as `fetch_project`, along with the next request."""
    return console.engine.ask(stack_path(stack, "project"))


def fetch_deployed_files(console: Console, stack: str) -> Any:
    """Return the texts of the compose files of a stack's newest revision, by their names."""
    if not (revisions := console.engine.get(stack_path(stack, "revisions"))):
        return {}
    newest = console.engine.get(stack_path(stack, f"revisions/{revisions[0]['Revision']}"))
    return newest["ComposeFiles"]
