"""The commands `ls`, `inspect` and `rm`, which are alike for all objects of access control."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

from cli.commands import common
from cli.connection.transport import quoted
from cli.errors import CommandError
from cli.output.views import Listing, Row
from cli.parsing.flags import Flag, Flags
from cli.program import Console, Spec

PREFIX = "/access/v1"
DESCRIPTION = Flag("description", "string", "Description")


def given(flags: Flags, members: Mapping[str, str]) -> dict[str, Any]:
    """Return the values of the flags that were given, by the names of their JSON members."""
    return {member: flags[name] for name, member in members.items() if name in flags}


def yes_no(*, value: bool) -> str:
    """Write a boolean for a table."""
    return "yes" if value else "no"


class Objects(NamedTuple):
    """One kind of object.

    Attributes:
        path: that of its routes, after `PREFIX`.
        operand: the word for one in the usage of commands.
        headers: the columns of `ls` by their fields, in their order.
        row_of: turns the API's JSON into a row of `ls`.
    """

    path: str
    operand: str
    headers: Mapping[str, str]
    row_of: Callable[[Any], Row]

    def address(self, reference: str) -> str:
        """Return the path of one object."""
        if not reference.strip("."):
            raise CommandError(f"invalid {self.operand.lower()} {reference!r}: use a name or an ID")
        return f"{PREFIX}{self.path}/{quoted(reference).replace('/', '%2F')}"

    def create(self, console: Console, body: Mapping[str, Any]) -> None:
        """Create an object, and print its ID."""
        console.line(console.engine.post(PREFIX + self.path, body)["ID"])

    def update(self, console: Console, reference: str, body: Mapping[str, Any]) -> None:
        """Change an object, and print its name."""
        if not body:
            raise CommandError("nothing to update: specify at least one option, see --help")
        console.engine.post(f"{self.address(reference)}/update", body)
        console.line(reference)

    def listing(self, *filters: Flag) -> Spec:
        """Declare `ls`; the values of `filters` become query parameters."""

        def run(console: Console, flags: Flags, _arguments: list[str]) -> None:
            query = {flag.name: flags.get(flag.name) for flag in filters}
            rows = [self.row_of(item) for item in console.engine.get(PREFIX + self.path, query)]
            view = Listing({"ID": "ID", **self.headers}, tuple(self.headers))
            common.show(console, flags, view, rows)

        return Spec(run, (common.FORMAT, common.QUIET_IDS, *filters), "[OPTIONS]")

    def inspection(self) -> Spec:
        """Declare `inspect`."""

        def run(console: Console, flags: Flags, arguments: list[str]) -> None:
            def fetch(reference: str) -> Any:
                return console.engine.get(self.address(reference))

            common.inspect_all(console, flags, arguments, fetch, {})

        usage = f"[OPTIONS] {self.operand} [{self.operand}...]"
        return Spec(run, (common.INSPECT_FORMAT,), usage, least=1, most=None)

    def removal(self) -> Spec:
        """Declare `rm`."""

        def run(console: Console, _flags: Flags, arguments: list[str]) -> None:
            def remove(reference: str) -> None:
                console.engine.delete(self.address(reference))
                console.line(reference)

            common.each(arguments, remove)

        return Spec(run, (), f"{self.operand} [{self.operand}...]", least=1, most=None)
