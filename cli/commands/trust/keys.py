"""Reads the keys that users name, and `swarm trust generate-key`."""

from __future__ import annotations

import os
from collections.abc import Iterable
from pathlib import Path

from cryptography.hazmat.primitives.asymmetric import ec

from cli.errors import CommandError
from cli.files.contentfile import STDIN, given_text
from cli.files.privatefile import write_private
from cli.parsing.flags import Flag, Flags
from cli.program import Console, Spec
from cli.signin import prompts
from proto.images.signatures import keys
from proto.text import system_reason

PASSWORD_VARIABLE = "COSIGN_PASSWORD"  # noqa: S105 -- its name
_FROM_ENVIRONMENT = "env://"
_PUBLIC_MODE = 0o644


def _text_of(source: str) -> tuple[str, str]:
    """Return the text of a file, of standard input or of `env://NAME`, and its name for errors."""
    if "-----BEGIN" in source:
        raise CommandError("--key takes a file or env://NAME, not the key itself")
    if source.startswith(_FROM_ENVIRONMENT):
        name = source.removeprefix(_FROM_ENVIRONMENT)
        if name not in os.environ:
            raise CommandError(f"the environment variable {name} is not set")
        return os.environ[name], f"the environment variable {name}"
    if "://" in source:
        raise CommandError(f"unsupported key {source}: use a file or env://NAME")
    return given_text(source), "standard input" if source == STDIN else source


def public_keys(sources: Iterable[str]) -> list[keys.PublicKey]:
    """Read all public keys in some files."""
    return [key for source in sources for key in keys.load_public_keys(*_text_of(source))]


def private_key(source: str) -> keys.PrivateKey:
    """Read a private key, and ask for its password if it needs one."""
    text, name = _text_of(source)
    return keys.load_private_key(text, name, lambda: _password(f"Password for {name}"))


def _password(prompt: str) -> bytes:
    given = os.environ.get(PASSWORD_VARIABLE)
    if given is None:
        given = prompts.ask(prompt, f"the password in {PASSWORD_VARIABLE}", is_secret=True)
    return os.fsencode(given)


def _generate(console: Console, flags: Flags, _arguments: list[str]) -> None:
    prefix = flags.text("output-key-prefix") or "cosign"
    private, public = Path(f"{prefix}.key"), Path(f"{prefix}.pub")
    for path in (private, public):
        if os.path.lexists(path):
            raise CommandError(f"{path} already exists: remove it, or set --output-key-prefix")
    password = _password("Password for the private key")
    if password != _password("Repeat the password"):
        raise CommandError("the passwords do not match")
    key = ec.generate_private_key(ec.SECP256R1())
    try:
        write_private(private, keys.encrypted_pem(key, password, os.urandom).encode())
        try:
            write_private(public, keys.public_pem(key.public_key()).encode(), mode=_PUBLIC_MODE)
        except OSError:
            private.unlink()
            raise
    except OSError as error:
        raise CommandError(
            f"cannot write {private} and {public}: {system_reason(error)}"
        ) from error
    console.line(f"Private key written to {private}")
    console.line(f"Public key {keys.short_fingerprint(key.public_key())} written to {public}")


GENERATE = Spec(
    _generate,
    (Flag("output-key-prefix", "path", "Write PATH.key and PATH.pub (default cosign)"),),
    "[OPTIONS]",
)
