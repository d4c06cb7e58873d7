"""The commands of `swarm token`: API tokens for the HTTPS port."""

from __future__ import annotations

from cli.commands import common
from cli.commands.signin.client import warn_if_shortened
from cli.connection.transport import quoted
from cli.errors import CommandError
from cli.parsing.flags import Flag, Flags
from cli.program import Console, Spec
from cli.signin.listings import TOKENS, token_rows
from proto.parsing.units.durations import parse_seconds

_PATH = "/tokens/v1"


def _create(console: Console, flags: Flags, arguments: list[str]) -> None:
    if "user" in flags and "account" in flags:
        raise CommandError("specify only one of --user and --account")
    body = {
        "Name": arguments[0],
        "Account": flags.text("user") or flags.text("account"),
        "ExpirySeconds": flags.get("expiry"),
        "Roles": flags.many("role"),
        "Actions": flags.many("action"),
        "Collections": flags.many("collection"),
    }
    token = console.engine.post(_PATH, body)
    console.line(token["Token"])
    if not flags.is_on("quiet"):
        console.warn(f"This token is shown only once. It expires at {token['ExpiresAt'][:19]}Z.")
    warn_if_shortened(console, token, flags.get("expiry"))


def _list(console: Console, flags: Flags, _arguments: list[str]) -> None:
    common.show(console, flags, TOKENS, token_rows(console.engine.get(_PATH), console.now))


def _remove(console: Console, _flags: Flags, arguments: list[str]) -> None:
    def remove(reference: str) -> None:
        # Somebody who passes the token itself must not put its secret into a URL.
        shown = reference.split("_")[1] if reference.startswith("swt_") else reference
        console.engine.delete(f"{_PATH}/{quoted(shown)}")
        console.line(shown)

    common.each(arguments, remove)


CREATE = Spec(
    _create,
    (
        Flag("account", "string", "Service account that gets the token (administrators)"),
        Flag("action", "list", "Allow only this action, besides those of --role", many=True),
        Flag("collection", "list", "Allow only this collection and those below it", many=True),
        Flag(
            "expiry",
            "duration",
            'Validity period, such as 12h (default "30d")',
            parse=parse_seconds,
        ),
        Flag("quiet", "", "Only display the token", "q"),
        Flag("role", "list", "Allow only the actions of this role", many=True),
        Flag("user", "string", "User who gets the token (default: the caller)"),
    ),
    "[OPTIONS] TOKEN",
    least=1,
    most=1,
)
LIST = Spec(_list, (common.FORMAT, common.QUIET_IDS), "[OPTIONS]")
REMOVE = Spec(_remove, (), "TOKEN [TOKEN...]", least=1, most=None)
