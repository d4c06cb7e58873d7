"""The commands of `swarm stack env`."""

from __future__ import annotations

from typing import Any

from cli.collectionflag import with_collection
from cli.commands import common
from cli.commands.stacks.objects import checked_name, stack_path
from cli.consent import with_consent
from cli.errors import CommandError
from cli.files.contentfile import STDIN, given_text
from cli.output.views import Listing
from cli.parsing.flags import Flag, Flags
from cli.program import Console, Spec
from cli.signin.prompts import ask, has_terminal

_COLUMNS = ("Name", "Value", "Secret")
_VARIABLES = Listing({name: name.upper() for name in _COLUMNS}, _COLUMNS)
_PREVIEWS = Flag("previews", "", "The variables of the stack's previews, instead of its own")


def _call(console: Console, flags: Flags, stack: str, change: object = None) -> Any:
    path = stack_path(checked_name(stack), "variables")
    query = {"previews": "1" if flags.is_on("previews") else None}
    return console.engine.call("POST" if change else "GET", path, query, body=change)


def _change(console: Console, flags: Flags, stack: str, change: object) -> None:
    collection = _call(console, flags, stack, change)["Collection"]
    where = "" if collection in {"", "/"} else f", in collection {collection}"
    console.warn(f"The change takes effect at the next deployment{where}.")


def _read_secret(names: list[str]) -> dict[str, str]:
    if len(names) != 1 or "=" in names[0]:
        raise CommandError(
            "--secret takes one NAME, and reads its value from standard input: arguments are "
            "visible to other users and stay in the shell's history"
        )
    if has_terminal():
        return {names[0]: ask("Value", "a value", is_secret=True)}
    text = given_text(STDIN)
    line = text.removesuffix("\n").removesuffix("\r")
    return {names[0]: text if "\n" in line else line}  # A key of several lines stays as it is.


def _set(console: Console, flags: Flags, arguments: list[str]) -> None:
    stack, *pairs = arguments
    is_secret, values = flags.is_on("secret"), dict[str, str]()
    if "env-file" in flags:
        from stack.variables.dotenv import read_dotenv  # noqa: PLC0415 -- slow to load

        values = read_dotenv(given_text(flags["env-file"]), {}, flags["env-file"])
    if is_secret and (pairs or "env-file" not in flags):
        values |= _read_secret(pairs)
    elif not all("=" in pair for pair in pairs):
        raise CommandError("write NAME=VALUE, or use --secret to read a value from standard input")
    else:
        values |= dict(pair.split("=", 1) for pair in pairs)
    if not values:
        raise CommandError("no variable was given: write NAME=VALUE")
    variables = [{"Name": k, "Value": value, "Secret": is_secret} for k, value in values.items()]
    _change(console, flags, stack, {"Set": variables})


def _remove(console: Console, flags: Flags, arguments: list[str]) -> None:
    _change(console, flags, arguments[0], {"Remove": arguments[1:]})


def _list(console: Console, flags: Flags, arguments: list[str]) -> None:
    rows = [
        {**variable, "Secret": "yes" if variable["Secret"] else ""}
        for variable in _call(console, flags, arguments[0])["Variables"]
    ]
    common.show(console, flags, _VARIABLES, rows)


def _show(console: Console, _flags: Flags, arguments: list[str]) -> None:
    stack, name = arguments
    path = f"{stack_path(checked_name(stack), 'variables')}/show"
    console.line(console.engine.call("POST", path, {"variable": name})["Value"])


SHOW = with_collection(Spec(_show, (), "[OPTIONS] STACK NAME", least=2, most=2))
SET = with_collection(
    with_consent(
        Spec(
            _set,
            (
                Flag("env-file", "file", "Set all variables of a file in the syntax of .env"),
                Flag("secret", "", "Read the value from STDIN, and never show it again"),
                _PREVIEWS,
            ),
            "[OPTIONS] STACK [NAME=VALUE...]",
            least=1,
            most=None,
        )
    )
)
REMOVE = with_collection(
    with_consent(Spec(_remove, (_PREVIEWS,), "[OPTIONS] STACK NAME [NAME...]", least=2, most=None))
)
LIST = with_collection(Spec(_list, (common.FORMAT, _PREVIEWS), "[OPTIONS] STACK", least=1, most=1))
