"""Connects the commands with click: `Command`, `LazyGroup`, and the `Console` that a command uses.

The table in `cli.main` names the module of each command. It is imported only when the command runs,
so that the program starts fast.
"""

from __future__ import annotations

import importlib
import os
import sys
from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple, Self, override

import click

from cli.connection.choice import chosen_endpoint
from cli.connection.transport import Engine
from cli.errors import CommandError, OutputClosedError
from cli.parsing import flags as flag_parser
from cli.parsing.flags import Flag, FlagError, Flags
from proto.clock import SystemClock
from proto.late import split_name
from proto.text import did_you_mean, printable_lines

HELP_WIDTH = 80
HELP_COLUMN_MAX = 38
HELP_FLAG = Flag("help", "", "Show this message", short="h")


class Console:
    """Gives a command access to the daemon, the two outputs and the clocks."""

    def __init__(self, host: str = "", context: str = "") -> None:
        """Keep the values of --host and --context, of which one may be given."""
        self.host = host
        self.context = context
        # The words and flags of the command, which decide whether another manager will do.
        self.command: tuple[Sequence[str], Flags] | None = None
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
        from cli.connection.turning import connect_context  # noqa: PLC0415 -- only with a context
        from cli.plans.scope import is_for_cluster  # noqa: PLC0415 -- the same

        may_turn = self.command is not None and is_for_cluster(*self.command)
        return connect_context(endpoint, self.warn, may_turn=may_turn)

    def require_own_node(self, what: str) -> None:
        """Refuse something that is meant for the context's own node, if another answers."""
        if self.engine.endpoint.has_turned:
            raise CommandError(f"{what} is meant for the context's own node, which does not answer")

    @classmethod
    def at(cls, host: str) -> Self:
        """Return a console for the daemon at an address, whatever the environment chooses."""
        console = cls(host)
        console._engine = Engine(host, console.warn)
        return console

    def again(self) -> Self:
        """Return another console for the same daemon, with a connection of its own."""
        return self.beside(self)

    @classmethod
    def beside(cls, console: Console) -> Self:
        """Return such a console of this class."""
        other = cls()
        other._engine = Engine(console.engine.endpoint, other.warn)
        other.engine.common_query = console.engine.common_query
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


_PROJECT_OPTIONS = frozenset({"-f", "--file", "-p", "--project-name", "--env-file", "--profile"})
"""Compose has these before its command."""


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


class Command(click.Command):
    """A click command that parses its flags by the rules of Docker's client."""

    def __init__(self, name: str, spec: Spec, summary: str) -> None:
        """Make a click command from a declaration."""
        super().__init__(name, help=summary, add_help_option=False)
        self.spec = spec

    @override
    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Parse the command line, and put the result into `ctx.meta`."""
        if ctx.resilient_parsing:
            return []
        known = (*self.spec.flags, HELP_FLAG)
        if any(flag.short == "h" for flag in self.spec.flags):
            known = (*self.spec.flags, HELP_FLAG._replace(short=""))
        try:
            found, rest = flag_parser.parse(
                args, (*known, *self.spec.habits), interspersed=self.spec.interspersed
            )
        except FlagError as error:
            raise FlagError(f"{error.message}\n\n{self.hint(ctx)}") from error
        if found.is_on("help"):
            click.echo(self.get_help(ctx))
            ctx.exit()
        self._check_count(ctx, rest)
        ctx.meta["arguments"] = (found, rest)
        return []

    def _check_count(self, ctx: click.Context, rest: list[str]) -> None:
        least, most = self.spec.least, self.spec.most
        if least <= len(rest) and (most is None or len(rest) <= most):
            return
        path = ctx.command_path
        if most == 0:
            raise CommandError(f"swarm: '{path}' accepts no arguments\n\n{self.hint(ctx)}")
        bound = "" if least == most else "at least " if len(rest) < least else "at most "
        number = least if len(rest) < least or least == most else most
        wants = f"requires {bound}{number} argument{'' if number == 1 else 's'}"
        usage = f"{self.get_usage(ctx)}\n\nSee '{path} --help' for more information"
        raise CommandError(f"swarm: '{path}' {wants}\n\n{usage}")

    def hint(self, ctx: click.Context) -> str:
        """Return the usage of the command and a hint at its help, for an error message."""
        path = ctx.command_path
        return f"{self.get_usage(ctx)}\n\nRun '{path} --help' for more information"

    @override
    def get_usage(self, ctx: click.Context) -> str:
        """Return the usage of the command."""
        return f"Usage:  {ctx.command_path} {self.spec.usage}".rstrip()

    @override
    def get_help(self, ctx: click.Context) -> str:
        """Return the help in the format of Docker's client."""
        parts = [self.get_usage(ctx), self.help or ""]
        if self.spec.flags:
            parts.append("Options:\n" + "\n".join(_help_lines(self.spec.flags)))
        return "\n\n".join(parts)

    @override
    def invoke(self, ctx: click.Context) -> Any:
        """Run the command."""
        found, rest = ctx.meta["arguments"]
        console = ctx.find_object(Console)
        assert console is not None
        console.command = (ctx.command_path.split()[1:], found)
        try:
            self.spec.run(console, found, rest)
            sys.stdout.flush()
        except BrokenPipeError as error:
            # Click would treat this error as its own and choose another exit code.
            raise OutputClosedError from error


def _help_lines(flags: tuple[Flag, ...]) -> list[str]:
    import textwrap  # noqa: PLC0415 -- only for help

    names = []
    for flag in sorted(flags, key=lambda flag: flag.name):
        short = f"-{flag.short}, " if flag.short else "    "
        names.append((f"  {short}--{flag.name} {flag.kind}".rstrip(), flag.help))
    column = min(HELP_COLUMN_MAX, max(len(name) for name, _ in names) + 3)
    lines = []
    for name, text in names:
        wrapped = textwrap.wrap(text, max(20, HELP_WIDTH - column)) or [""]
        if len(name) + 2 > column:
            lines.append(name)
            name = ""  # noqa: PLW2901 -- the text starts on a line of its own
        lines.append(name.ljust(column) + wrapped[0])
        lines += [" " * column + line for line in wrapped[1:]]
    return lines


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


def declare_command(spec: Spec, summary: str, *, hidden: bool = False) -> Entry:
    """Return the row of a command, whose `spec` is a `proto.late.LateName`."""
    module, name = split_name(spec)
    return Entry(module.removeprefix("cli."), name, summary, hidden)


class LazyGroup(click.Group):
    """A group that imports a command's module when the command is used."""

    def __init__(
        self,
        name: str,
        tables: Mapping[str, Mapping[str, Entry]],
        table: str,
        summary: str,
        *,
        params: list[click.Parameter] | None = None,
        callback: Callable[..., object] | None = None,
    ) -> None:
        """Make a group with the commands in `tables[table]`."""
        super().__init__(name, help=summary, params=params, callback=callback)
        self._tables = tables
        self._table = tables[table]

    @override
    def list_commands(self, ctx: click.Context) -> list[str]:
        """Return the names of the commands."""
        return [name for name, entry in self._table.items() if not entry.hidden]

    def summary_of(self, name: str) -> str:
        """Return what the help says of a command, without importing it."""
        return self._table[name].summary

    @override
    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        """Import and return a command; None if it does not exist."""
        entry = self._table.get(cmd_name)
        if entry is None:
            return None
        if not entry.module:
            return LazyGroup(cmd_name, self._tables, entry.name, entry.summary)
        module = importlib.import_module(f"cli.{entry.module}")
        return Command(cmd_name, getattr(module, entry.name), entry.summary)

    @override
    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """Find the command. If there is none, the message is that of Docker's client."""
        if args[0] == "help" and ctx.parent is None:
            # `swarm help service create` is `swarm service create --help`.
            args = [*args[1:], "--help"]
            if len(args) == 1:
                click.echo(self.get_help(ctx))
                ctx.exit()
        command = self.get_command(ctx, args[0])
        if command is None and not ctx.resilient_parsing:
            path = ctx.command_path
            usage = f"Usage:  {path}\n\n" if ctx.parent is not None else ""
            raise CommandError(
                f"swarm: unknown command: {path} {args[0]}{self._near(args[0])}\n\n{usage}"
                f"Run '{path} --help' for more information"
            )
        return args[0], command, args[1:]

    def _near(self, word: str) -> str:
        """Return which command may be meant: one of this group, or of the same name elsewhere."""
        from cli.help_sections import DESTRUCTIVE  # noqa: PLC0415 -- only for this message

        names = self.list_commands(click.Context(self))
        near = did_you_mean(word, [name for name in names if name not in DESTRUCTIVE])
        if near or word in DESTRUCTIVE or self._table is not self._tables["swarm"]:
            return near
        paths = [f"swarm {name} {word}" for name, table in self._tables.items() if word in table]
        return f"; did you mean {' or '.join(paths)}?" if paths else ""

    @override
    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Show the help when no command was named."""
        if not args and not ctx.resilient_parsing:
            click.echo(self.get_help(ctx))
            ctx.exit()
        try:
            return super().parse_args(ctx, args)
        except click.NoSuchOption as error:
            if ctx.parent is None and error.option_name in _PROJECT_OPTIONS:
                name = error.option_name
                raise FlagError(f"{name} comes after the command, as in swarm up {name}") from error
            raise

    @override
    def get_help(self, ctx: click.Context) -> str:
        """Return the help, which lists the commands without importing them."""
        names = self.list_commands(ctx)
        width = max(map(len, names)) + 2
        sections, options = {"Commands": names}, ""
        if ctx.parent is None:
            from cli.help_sections import SECTIONS  # noqa: PLC0415 -- only for help

            sections = {title: words.split() for title, words in SECTIONS.items()}
            options = (
                "\n\nGlobal Options:\n"
                "  -c, --context string   Name of the context to use (overrides SWARM_HOST,\n"
                '                         DOCKER_HOST and "swarm context use")\n'
                "  -H, --host string      Daemon socket to connect to (SWARM_HOST, DOCKER_HOST)\n"
                "  -v, --version          Print the version and quit"
            )
        lines = []
        for title, members in sections.items():
            lines += ["", f"{title}:"]
            lines += [f"  {name.ljust(width)}{self.summary_of(name)}" for name in members]
        return (
            f"Usage:  {ctx.command_path} COMMAND\n\n{self.help}\n"
            + "\n".join(lines)
            + options
            + f"\n\nRun '{ctx.command_path} COMMAND --help' for more information on a command."
        )
