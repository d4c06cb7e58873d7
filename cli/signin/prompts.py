"""Reads names, passwords and codes. Prompts go to standard error, so that output can be piped."""

from __future__ import annotations

import sys
from getpass import getpass

from cli.errors import CommandError
from cli.files.contentfile import STDIN, given_text
from cli.parsing.flags import Flags


def has_terminal() -> bool:
    """Tell whether there is somebody to ask."""
    return sys.stdin.isatty()


def ask(prompt: str, flag: str, *, is_secret: bool = False) -> str:
    """Ask for a value.

    Raises:
        CommandError: there is no terminal, so the option `flag` is needed; or the answer is empty.
    """
    if not has_terminal():
        raise CommandError(f"standard input is not a terminal: specify {flag}")
    try:
        if is_secret:
            answer = getpass(f"{prompt}: ")
        else:
            print(f"{prompt}: ", end="", file=sys.stderr, flush=True)
            answer = sys.stdin.readline().strip()
    except EOFError:
        answer = ""
    if not answer:
        raise CommandError("nothing was entered")
    return answer


def secrets_from_stdin(*names: str) -> list[str]:
    """Read one secret from each line of standard input.

    Raises:
        CommandError: there are more or fewer lines, or one is empty.
    """
    lines = [line.removesuffix("\r") for line in given_text(STDIN).split("\n")]
    while len(lines) > len(names) and not lines[-1].strip():
        lines.pop()
    if len(lines) != len(names) or not all(lines):
        wanted = " and the ".join(names)
        if not any(lines):
            raise CommandError(f"standard input is empty: it must have the {wanted}")
        each = " each" * (len(names) > 1)
        raise CommandError(f"standard input must have only the {wanted}, on one line{each}")
    return lines


def read_secret_key(flags: Flags) -> str | None:
    """Return the S3 secret key that the flags name; None if they name none."""
    if flags.is_on("secret-key-stdin") and "secret-key-file" in flags:
        raise CommandError("specify either --secret-key-stdin or --secret-key-file, not both")
    if not flags.is_on("secret-key-stdin") and "secret-key-file" not in flags:
        return None
    path = STDIN if flags.is_on("secret-key-stdin") else flags["secret-key-file"]
    key, source = given_text(path).strip(), "standard input" if path == STDIN else path
    if not key:
        raise CommandError(f"{source} is empty: it must have the secret key")
    if "\n" in key:
        raise CommandError(f"{source} must have only the secret key, on one line")
    return key


def pem_in(path: str) -> str:
    """Return the text of a PEM file. An empty one is rejected, since it would mean the default."""
    text = given_text(path)
    if not text.strip():
        raise CommandError(f"{path} is empty: it must be a PEM file")
    return text


def password(*, is_from_stdin: bool, prompt: str = "Password") -> str:
    """Return the user's password; raises `CommandError` if there is none."""
    if is_from_stdin:
        return secrets_from_stdin("password")[0]
    return ask(prompt, "--password-stdin", is_secret=True)
