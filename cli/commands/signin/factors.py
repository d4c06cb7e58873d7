"""`swarm user passwd` and `swarm totp`: users change their own password and second factor."""

from __future__ import annotations

from cli.commands import common
from cli.connection.transport import quoted
from cli.errors import CommandError
from cli.parsing.flags import Flag, Flags
from cli.program import Console, Spec
from cli.signin import prompts

_TOTP_PATH = "/signin/v1/totp"


def _change_password(console: Console, flags: Flags, _arguments: list[str]) -> None:
    if flags.is_on("password-stdin"):
        old, new = prompts.secrets_from_stdin("current password", "new password")
    else:
        old = prompts.password(is_from_stdin=False, prompt="Current password")
        new = prompts.password(is_from_stdin=False, prompt="New password")
        if new != prompts.password(is_from_stdin=False, prompt="New password again"):
            raise CommandError("the new passwords differ")
    console.engine.post("/signin/v1/password", {"Password": old, "NewPassword": new})
    console.line("The password is changed, and your other sessions have ended.")


def _enable(console: Console, flags: Flags, _arguments: list[str]) -> None:
    password = prompts.password(is_from_stdin=flags.is_on("password-stdin"))
    key = console.engine.post(_TOTP_PATH, {"Password": password})
    console.write(f"Key:  {key['Secret']}\nURI:  {key['URI']}\n")
    if not prompts.has_terminal():
        console.warn("Add the key to an authenticator app, and run: swarm totp confirm CODE")
        return
    console.engine.close()  # The manager would close it while the user is busy.
    console.warn("Add the key to an authenticator app, and enter the code that it shows.")
    _confirm(console, flags, [prompts.ask("TOTP code", "a code")])


def _confirm(console: Console, _flags: Flags, arguments: list[str]) -> None:
    console.engine.post(f"{_TOTP_PATH}/confirm", {"Code": arguments[0]})
    console.line("TOTP is enabled.")


def _disable(console: Console, flags: Flags, _arguments: list[str]) -> None:
    password = prompts.password(is_from_stdin=flags.is_on("password-stdin"))
    code = flags.text("totp") or prompts.ask("TOTP code", "--totp")
    console.engine.post(f"{_TOTP_PATH}/disable", {"Password": password, "Code": code})
    console.line("TOTP is disabled.")


def _reset(console: Console, _flags: Flags, arguments: list[str]) -> None:
    def reset(user: str) -> None:
        console.engine.delete(f"{_TOTP_PATH}/{quoted(user)}")
        console.line(user)

    common.each(arguments, reset)


_PASSWORD = Flag("password-stdin", "", "Take the password from stdin")
PASSWD = Spec(
    _change_password,
    (Flag("password-stdin", "", "Take the current and the new password from two lines of stdin"),),
    "[OPTIONS]",
)
ENABLE = Spec(_enable, (_PASSWORD,), "[OPTIONS]")
CONFIRM = Spec(_confirm, (), "CODE", least=1, most=1)
DISABLE = Spec(
    _disable, (_PASSWORD, Flag("totp", "string", "Code of the authenticator app")), "[OPTIONS]"
)
RESET = Spec(_reset, (), "USER [USER...]", least=1, most=None)
