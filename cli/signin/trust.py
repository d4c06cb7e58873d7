"""Decides which CA verifies the HTTPS port. Nothing secret is sent until one has."""

from __future__ import annotations

import contextlib
import re
import ssl
from http import HTTPStatus
from pathlib import Path
from typing import Any, NamedTuple

from cli.connection.endpoint import DaemonAddress
from cli.connection.transport import Engine
from cli.errors import CommandError, DaemonError
from cli.program import Console
from cli.signin import prompts
from proto.access.signin import certificates_in, fingerprint_of
from proto.errors import InvalidError

_OPTIONS_PATH = "/signin/v1"
_HOW_TO_CHECK = "An administrator sees it with: swarm web inspect"


class Trusted(NamedTuple):
    """A verified port: how to reach it, its CA ("" for the system's), and its providers."""

    address: DaemonAddress
    ca_pem: str
    providers: dict[str, str]


class _UntrustedError(CommandError):
    """The server's certificate is not valid for this CA or host."""


def fingerprint(text: str) -> str:
    """Read a SHA-256 fingerprint, as `swarm web inspect` or OpenSSL prints it."""
    digits = text.strip().lower().removeprefix("sha256").replace(":", "")
    if not re.fullmatch(r"[0-9a-f]{64}", digits):
        raise InvalidError("must be a SHA-256 fingerprint, such as sha256: and 64 hex digits")
    return f"sha256:{digits}"


def _options(address: DaemonAddress) -> tuple[str, dict[str, str]]:
    """Return the CA certificates and the providers that a server announces."""
    try:
        with contextlib.closing(Engine(address, is_versioned=False)) as engine:
            found: Any = engine.get(_OPTIONS_PATH)
        return str(found["CA"]), {str(row["Name"]): str(row["Type"]) for row in found["Providers"]}
    except (DaemonError, KeyError, TypeError) as error:
        if isinstance(error, DaemonError) and error.status == HTTPStatus.SERVICE_UNAVAILABLE:
            raise
        reason = f" ({error.message})" if isinstance(error, DaemonError) else ""
        raise CommandError(
            f"{address.host} is not the HTTPS port of a swarm{reason}; an administrator opens "
            "that with: swarm web enable"
        ) from None
    except CommandError as error:
        cause = error.__cause__
        if isinstance(cause, ssl.SSLCertVerificationError):
            message = f"cannot verify the certificate of {address.host}: {cause.verify_message}"
            raise _UntrustedError(message) from None
        if isinstance(cause, ConnectionRefusedError):
            raise CommandError(
                f"cannot connect to {address.host}: connection refused; an administrator opens "
                "the HTTPS port with: swarm web enable"
            ) from None
        if isinstance(cause, ssl.SSLError):
            raise CommandError(f"cannot connect to {address.host} with TLS: {cause}") from None
        raise


def verified_by(host: str, folder: Path, ca_pem: str) -> Trusted:
    """Verify a port by a CA, which is stored in `folder`; "" stands for the system's CAs."""
    file = folder / "ca.pem"
    file.unlink(missing_ok=True)
    if ca_pem:
        file.write_text(ca_pem)
    address = DaemonAddress(host, str(folder), has_tls=True)
    return Trusted(address, ca_pem, _options(address)[1])


def _announced(host: str, folder: Path) -> dict[str, str]:
    """Return the CA certificates that an unverified server claims to have, by fingerprint."""
    pem = _options(DaemonAddress(host, str(folder), has_tls=True, is_verified=False))[0]
    try:
        found = {fingerprint_of(certificate): certificate for certificate in certificates_in(pem)}
    except ValueError:
        found = {}
    if not found:
        raise CommandError(f"{host} has not sent a valid CA certificate")
    return found


def verified_by_fingerprint(host: str, folder: Path, wanted: str) -> Trusted:
    """Verify a port by the CA with this fingerprint, and by no other that the server sends."""
    announced = _announced(host, folder)
    if wanted not in announced:
        raise CommandError(
            f"the CA of {host} has the fingerprint {next(iter(announced))}, not {wanted}: this is "
            "another swarm, its CA was rotated, or the connection is being intercepted"
        )
    return verified_by(host, folder, announced[wanted])


def verified_somehow(console: Console, host: str, folder: Path, known_pem: str) -> Trusted:
    """Verify a port by the CA of an earlier sign-in, by the system's, or by asking the user."""
    for ca_pem in dict.fromkeys((known_pem, "")):
        with contextlib.suppress(_UntrustedError):  # The next way is tried.
            return verified_by(host, folder, ca_pem)
    shown, ca_pem = next(iter(_announced(host, folder).items()))
    trusted = verified_by(host, folder, ca_pem)  # A wrong host name is not worth a question.
    if known_pem:
        console.warn(f"WARNING! The CA of {host} has changed since the last sign-in.")
    if not prompts.has_terminal():
        raise CommandError(
            f"the CA of {host} is not trusted: specify its fingerprint with --fingerprint, or its "
            f"certificate with --ca-file. {_HOW_TO_CHECK}"
        )
    console.warn(f"The CA of {host} has the fingerprint\n\n    {shown}\n\n{_HOW_TO_CHECK}")
    answer = prompts.ask("Is it the same? [yes/no]", "--fingerprint")
    if answer.lower() not in {"y", "yes", shown}:
        raise CommandError("the sign-in has been cancelled")
    return trusted
