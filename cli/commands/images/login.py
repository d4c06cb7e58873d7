"""The commands `swarm login` and `swarm logout`: credentials for registries."""

from __future__ import annotations

import sys

from cli.connection.dockerconfig import folder
from cli.connection.registry import HUB_KEY, erase, key_of, store, stored
from cli.errors import CommandError, DaemonError
from cli.files.contentfile import STDIN, given_text
from cli.parsing.flags import Flag, Flags
from cli.program import Console, Spec

UNAUTHORIZED = 401
NOT_A_TERMINAL = "Error: Cannot perform an interactive login from a non TTY device"


def _log_in(console: Console, flags: Flags, arguments: list[str]) -> None:
    key = key_of(arguments[0] if arguments else "")
    username, password = flags.text("username"), _given_password(console, flags)
    if not username and not password and _has_renewed(console, key):
        console.line("Login Succeeded")
        return
    if not (username and password):
        username, password = _asked(console, key, username, password)
    token = _check(console, key, username, password)
    if store(key, username, password, token):
        console.warn(
            f"\nWARNING! Your credentials are stored unencrypted in '{folder() / 'config.json'}'.\n"
            "Configure a credential helper to remove this warning. See\n"
            "https://docs.docker.com/go/credential-store/\n"
        )
    console.line("Login Succeeded")


def _given_password(console: Console, flags: Flags) -> str:
    """Return the password from standard input or the command line; "" if neither has one."""
    if "password" in flags:
        if flags.is_on("password-stdin"):
            raise CommandError(
                "conflicting options: cannot specify both --password and --password-stdin"
            )
        if not flags.text("password"):
            raise CommandError("password is empty")
        console.warn("WARNING! Using --password via the CLI is insecure. Use --password-stdin.")
        return flags.text("password")
    if not flags.is_on("password-stdin"):
        return ""
    if not flags.text("username"):
        raise CommandError("the --password-stdin option requires --username to be set")
    password = given_text(STDIN).removesuffix("\n").removesuffix("\r")
    if not password:
        raise CommandError("password is empty: nothing was read from standard input")
    return password


def _has_renewed(console: Console, key: str) -> bool:
    """Log in with the stored credentials; return whether there are some that still count."""
    found = stored(key)
    username, password = found.get("username", ""), found.get("password", "")
    if not username or not password:
        return False
    console.warn(f"Authenticating with existing credentials... [Username: {username}]")
    try:
        _check(console, key, username, password)
    except DaemonError as error:
        if error.status != UNAUTHORIZED:
            raise
        console.warn(f"Login did not succeed, error: {error.message}")
        return False
    return True


def _asked(console: Console, key: str, username: str, password: str) -> tuple[str, str]:
    """Ask the user for what was not given."""
    if not sys.stdin.isatty():
        raise CommandError(NOT_A_TERMINAL)
    from getpass import getpass  # noqa: PLC0415 -- only for people

    if not username:
        known = stored(key).get("username", "")
        console.write(f"Username ({known}): " if known else "Username: ")
        console.flush()
        username = sys.stdin.readline().strip() or known
        if not username:
            raise CommandError("Error: Non-null Username Required")
    if not password:
        try:
            password = getpass("Password: ")
        except EOFError:
            password = ""
        if not password:
            raise CommandError("Error: Password Required")
    return username, password


def _check(console: Console, key: str, username: str, password: str) -> str:
    """Have the daemon ask the registry; return an identity token if it gives one."""
    body = {"username": username, "password": password, "serveraddress": key}
    return str(console.engine.post("/auth", body).get("IdentityToken") or "")


def _log_out(console: Console, _flags: Flags, arguments: list[str]) -> None:
    key = key_of(arguments[0] if arguments else "")
    console.line(f"Removing login credentials for {key}")
    erase(key)


_SERVER = f"Defaults to Docker Hub ({HUB_KEY}) if no server is specified."
LOGIN = Spec(
    _log_in,
    (
        Flag("password", "string", "Password or Personal Access Token (PAT)", "p"),
        Flag("password-stdin", "", "Take the Password or Personal Access Token (PAT) from stdin"),
        Flag("username", "string", "Username", "u"),
    ),
    f"[OPTIONS] [SERVER]\n\n{_SERVER}",
    most=1,
)
LOGOUT = Spec(_log_out, (), f"[SERVER]\n\n{_SERVER}", most=1)
