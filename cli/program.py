"""The parts of a command: its `Spec`, its `Entry` in the tables, and the `Console` that it uses."""

from __future__ import annotations

import importlib
import os
import sys
from collections.abc import Callable, Mapping, Sequence
from typing import NamedTuple, Self

from cli.connection.choice import chosen_endpoint
from cli.connection.endpoint import DaemonAddress
from cli.connection.transport import Engine
from cli.connection.turning import connect_context
from cli.errors import CommandError
from cli.parsing.flags import Flag, Flags
from cli.plans.scope import is_for_cluster
from proto.clock import SystemClock
from proto.late import split_name
from proto.text import printable_lines


class Console:
    """Gives a command access to the daemon, the two outputs and the clocks."""

    def __init__(self, host: str = "", context: str = "") -> None:
        """Keep the values of --host and --context, of which one may be given."""
        self.host = host
        self.context = context
        # The words and flags of the command, which decide whether another manager will do.
        self.command: tuple[Sequence[str], Flags] | None = None
        # Returns all commands, for the one that completes a command line.
        self.load_tables: Callable[[], Tables] = dict
        self._engine: Engine | None = None

    @property
    def engine(self) -> Engine:
        """The client of the daemon.

        Raises:
            CommandError: the user has named a context that does not exist.
        """
        if self._engine is None:
            self._engine = self._connect()
        return self._engine

    def _connect(self) -> Engine:
        endpoint = chosen_endpoint(self.host, self.context, self.warn)
        if not endpoint.context:
            return Engine(endpoint, self.warn)
        may_turn = self.command is not None and is_for_cluster(*self.command)
        return connect_context(endpoint, self.warn, may_turn=may_turn)

    def require_own_node(self, what: str) -> None:
        """Refuse something that is meant for the context's own node, if another answers."""
        if self.engine.endpoint.has_turned:
            raise CommandError(f"{what} is meant for the context's own node, which does not answer")

    @classmethod
    def at(cls, daemon: DaemonAddress | str) -> Self:
        """Return a console for the daemon at an address, whatever the environment chooses."""
        console = cls(daemon if isinstance(daemon, str) else "")
        console._engine = Engine(daemon, console.warn)
        return console

    def again(self) -> Self:
        """Return another console for the same daemon, with a connection of its own."""
        other = self.at(self.engine.endpoint)
        other.engine.common_query = self.engine.common_query
        return other

    @classmethod
    def within(cls, console: Console) -> Self:
        """Return a console of this class that shares the connection of another."""
        other = cls(console.host, console.context)
        other._engine = console.engine
        return other

    def close(self) -> None:
        """Close the connection with the daemon, if there is one."""
        if self._engine is not None:
            self._engine.close()

    @property
    def now(self) -> float:
        """The time in seconds since 1970."""
        return SystemClock().wall()

    @property
    def monotonic(self) -> float:
        """The time in seconds on a clock that is never set, for measuring durations."""
        return SystemClock().monotonic()

    @property
    def is_terminal(self) -> bool:
        """Whether the output goes to a terminal."""
        return sys.stdout.isatty()

    @property
    def has_colours(self) -> bool:
        """Whether the output goes to a terminal whose user wants colours. Source: no-color.org."""
        is_plain = os.environ.get("NO_COLOR") or os.environ.get("TERM") == "dumb"
        return self.is_terminal and not is_plain

    def write(self, text: str) -> None:
        """Write text, with control characters escaped, since part of the text comes from others."""
        sys.stdout.write(printable_lines(text))

    def line(self, text: str = "") -> None:
        """Write a line, with control characters escaped."""
        self.write(text + "\n")

    def control(self, text: str) -> None:
        """Write text without escaping it, for moving the cursor. It must not come from others."""
        sys.stdout.write(text)

    def flush(self) -> None:
        """Flush the output."""
        sys.stdout.flush()

    def warn(self, text: str) -> None:
        """Write a line to standard error."""
        sys.stdout.flush()
        sys.stderr.write(printable_lines(text) + "\n")


type Run = Callable[[Console, Flags, list[str]], None]


class Spec(NamedTuple):
    """The declaration of a command.

    Attributes:
        run: the function that carries out the command.
        flags: the flags that the command has.
        usage: the text behind the command's name in the help, such as "[OPTIONS] SERVICE".
        least: the least number of arguments.
        most: the largest number of arguments; None for any number.
        interspersed: whether flags may follow the first argument.
        habits: further flags, which the help leaves out: they have no effect, or a refusal.
    """

    run: Run
    flags: tuple[Flag, ...] = ()
    usage: str = ""
    least: int = 0
    most: int | None = 0
    interspersed: bool = True
    habits: tuple[Flag, ...] = ()


class Entry(NamedTuple):
    """A row of the table of commands.

    Attributes:
        module: the command's module below `cli`; "" for a group.
        name: the name of the `Spec` in that module; for a group, the name of its table.
        summary: the description in the help.
        hidden: whether the help leaves the command out, because it is an alias.
    """

    module: str
    name: str
    summary: str
    hidden: bool = False

    def load(self) -> Spec:
        """Import the command's module, and return its declaration."""
        spec: Spec = getattr(importlib.import_module(f"cli.{self.module}"), self.name)
        return spec


type Tables = Mapping[str, Mapping[str, Entry]]
"""Commands by group and name. The group `swarm` is the program itself."""


def declare_command(spec: Spec, summary: str, *, hidden: bool = False) -> Entry:
    """Return the row of a command, whose `spec` is a `proto.late.LateName`."""
    module, name = split_name(spec)
    return Entry(module.removeprefix("cli."), name, summary, hidden)
