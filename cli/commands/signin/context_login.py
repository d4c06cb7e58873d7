"""`swarm context login` and `logout`: sign in on the HTTPS port, and keep a certificate."""

from __future__ import annotations

import contextlib
import re
import secrets
import tempfile
from collections.abc import Mapping
from http import HTTPStatus
from pathlib import Path
from typing import Any

from cli.commands.signin.client import certified
from cli.commands.signin.context import USE, forget_current
from cli.connection import contexts, dockerconfig
from cli.connection.choice import chosen_context
from cli.connection.contexts import DOCKER, StoredContext
from cli.connection.transport import Engine, quoted
from cli.errors import CommandError, DaemonError
from cli.files.contentfile import given_text
from cli.parsing.flags import Flag, Flags, unsigned
from cli.program import Console, Spec
from cli.signin import prompts, trust
from proto.access.signin import CODE_REQUIRED, LOCAL_PROVIDER, WEB_PORT_DEFAULT, certificates_in
from proto.parsing.address import join_port, split_port
from proto.parsing.units.durations import parse_seconds

LOGIN_EXPIRY_DEFAULT = "30d"
_SESSION_PATH = "/signin/v1/session"
_HTTPS_PORT = 443
_CLIENT_KEY = "SwarmClientID"
"""The member of a context's metadata that names the certificate of its sign-in."""


def _address(url: str) -> tuple[str, int]:
    scheme, _, rest = url.rpartition("://")
    rest = rest.removesuffix("/").removesuffix("/ui")  # As a browser shows it.
    if scheme not in {"", "https", "tcp"} or set(rest) & set("/@?#"):
        raise CommandError("the address must have the form https://HOST:PORT")
    return split_port(
        rest, "address", default=_HTTPS_PORT if scheme == "https" else WEB_PORT_DEFAULT
    )


def _client_of(context: StoredContext) -> str:
    return str((context.meta.get("Metadata") or {}).get(_CLIENT_KEY) or "")


def _former(name: str) -> StoredContext | None:
    """Return the context of an earlier sign-in, which this one replaces."""
    contexts.check_name(name)
    former = contexts.read(name) if contexts.exists(name) else None
    if former is not None and not _client_of(former):
        raise CommandError(f'context "{name}" already exists: choose another --name')
    return former


def _trusted(
    console: Console, flags: Flags, host: str, folder: Path, former: StoredContext | None
) -> trust.Trusted:
    if "fingerprint" in flags and "ca-file" in flags:
        raise CommandError("specify only one of --fingerprint and --ca-file")
    if "fingerprint" in flags:
        return trust.verified_by_fingerprint(host, folder, flags["fingerprint"])
    if "ca-file" in flags:
        roots = certificates_in(given_text(flags["ca-file"], "replace"))
        if not roots:
            raise CommandError(f"{flags['ca-file']} has no PEM certificate")
        return trust.verified_by(host, folder, "".join(roots))
    known = former.tls.get(DOCKER, {}).get("ca.pem", b"") if former and former.host == host else b""
    return trust.verified_somehow(console, host, folder, known.decode(errors="replace"))


def _provider(flags: Flags, providers: Mapping[str, str]) -> str:
    """Return the name of the provider to use; "" for an account of the cluster itself."""
    name, choices = flags.text("provider"), ", ".join([LOCAL_PROVIDER, *providers])
    if not name and providers and not flags.has_any("username") and prompts.has_terminal():
        name = prompts.ask(f"Sign in with ({choices})", "--provider")
    if name not in {"", LOCAL_PROVIDER, *providers}:
        raise CommandError(f'there is no identity provider "{name}": use one of {choices}')
    return name if name in providers else ""


def _sign_in(console: Console, flags: Flags, trusted: trust.Trusted) -> Any:
    provider = _provider(flags, trusted.providers)
    with contextlib.closing(Engine(trusted.address, is_versioned=False)) as engine:
        if trusted.providers.get(provider) == "oidc":
            from cli.signin.browser import authorize  # noqa: PLC0415 -- only for OIDC

            if flags.has_any("username", "password-stdin", "totp"):
                raise CommandError(f"{provider} signs users in with a browser, not with a password")
            port, opens = flags.get("callback-port", 0), not flags.is_on("no-browser")
            asked = authorize(console, engine, provider, port, opens_browser=opens)
            return engine.post(_SESSION_PATH, asked)
        asked = {
            "Provider": provider,
            "Username": flags.text("username") or prompts.ask("Username", "--username"),
            "Password": prompts.password(is_from_stdin=flags.is_on("password-stdin")),
        }
        try:
            return engine.post(_SESSION_PATH, asked | {"Code": flags.text("totp")})
        except DaemonError as error:
            if error.reason != CODE_REQUIRED:
                raise
        if not prompts.has_terminal():
            raise CommandError(f"{CODE_REQUIRED}: specify it with --totp")
        engine.close()  # The manager would close it while the user looks for the code.
        return engine.post(_SESSION_PATH, asked | {"Code": prompts.ask("TOTP code", "--totp")})


def _store(engine: Engine, name: str, user: str, trusted: trust.Trusted, seconds: float) -> None:
    """Have a certificate issued, and write the context."""
    stem = re.sub(r"[^A-Za-z0-9]+", "-", user).strip("-")[:40]
    client = f"{stem or 'user'}-login-{secrets.token_hex(4)}"
    answer, files = certified(engine, client, seconds, {"IsSession": True})
    # The port has the operator's certificate, or one of the proxy's issuer for this host.
    if answer.get("WebCA") or f"//{answer.get('WebHost', '')}:" in engine.host.lower():
        del files["ca.pem"]
        files |= {"ca.pem": trusted.ca_pem.encode()} if trusted.ca_pem else {}
    context = contexts.made(name, engine.host, files, description=_description(user))
    context.meta["Metadata"][_CLIENT_KEY] = answer["ID"]
    try:
        contexts.write(context)
    except CommandError:
        engine.delete(f"/clients/v1/{answer['ID']}")
        raise


def _log_in(console: Console, flags: Flags, arguments: list[str]) -> None:
    hostname, port = _address(arguments[0])
    host = f"tcp://{join_port(hostname, port)}"
    name = flags.text("name") or re.sub(r"[^A-Za-z0-9_.]+", "-", hostname).strip("-").ljust(2, "_")
    former = _former(name)
    with tempfile.TemporaryDirectory() as folder:
        trusted = _trusted(console, flags, host, Path(folder), former)
        session = _sign_in(console, flags, trusted)
        address = trusted.address._replace(token=session["Token"])
        with contextlib.closing(Engine(address, is_versioned=False)) as engine:
            try:
                seconds = flags.get("expiry") or parse_seconds(LOGIN_EXPIRY_DEFAULT)
                _store(engine, name, session["User"], trusted, seconds)
                if former is not None and not _revoke_former(engine, former):
                    _warn_of_former(console, former, host, session["User"])
            finally:
                engine.delete(_SESSION_PATH)
    if flags.is_on("use"):
        USE.run(console, Flags(), [name])
    else:
        console.line(name)
        console.warn(f"Signed in as {session['User']}. To use it: swarm context use {name}")


def _revoke_former(engine: Engine, former: StoredContext) -> bool:
    """Revoke the certificate of a replaced context; tell whether it was found."""
    try:
        engine.delete(f"/clients/v1/{quoted(_client_of(former))}")
    except DaemonError as error:
        if not error.is_not_found:  # Otherwise it is gone, or another user's.
            raise
        return False
    return True


def _warn_of_former(console: Console, former: StoredContext, host: str, user: str) -> None:
    """Warn if the replaced context was for another user or host: its certificate may be valid."""
    description = (former.meta.get("Metadata") or {}).get("Description")
    if (former.host, description) != (host, _description(user)):
        console.warn(
            f"WARNING! This has replaced a context for another user or host ({former.host}), "
            "whose certificate may still be valid. Its user or an administrator can revoke it: "
            f"swarm client revoke {_client_of(former)}"
        )


def _description(user: str) -> str:
    return f"Signed in as {user}"


def _log_out(console: Console, flags: Flags, arguments: list[str]) -> None:
    name = (
        arguments[0] if arguments else chosen_context(console.host, console.context, console.warn)
    )
    if not (contexts.exists(name) and _client_of(contexts.read(name))):
        raise CommandError(f'context "{name}" was not created by: swarm context login')
    try:
        with contextlib.closing(Engine(contexts.endpoint_in(name), is_versioned=False)) as engine:
            engine.delete(_SESSION_PATH)
    except (CommandError, DaemonError) as error:
        status = error.status if isinstance(error, DaemonError) else None
        is_void = status in {HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN}
        if not is_void and not flags.is_on("force"):
            raise CommandError(
                f"{error.message}\nThe certificate was not revoked; --force removes the context "
                "anyway."
            ) from error
    contexts.remove(name)
    dockerconfig.change(lambda found: forget_current(found, name))
    console.line(name)


LOGIN = Spec(
    _log_in,
    (
        Flag("ca-file", "string", "Verify the server with this CA certificate"),
        Flag("callback-port", "uint", "Loopback port for an OIDC redirect", parse=unsigned),
        Flag(
            "expiry",
            "duration",
            f'Validity period of the context (default "{LOGIN_EXPIRY_DEFAULT}")',
            parse=parse_seconds,
        ),
        Flag("fingerprint", "string", "SHA-256 fingerprint of the CA", parse=trust.fingerprint),
        Flag("name", "string", "Name of the context (default: the host)"),
        Flag("no-browser", "", "Only print the address of an OIDC provider's page"),
        Flag("password-stdin", "", "Take the password from stdin"),
        Flag("provider", "string", "Identity provider to sign in with (default: a local account)"),
        Flag("totp", "string", "Code of the authenticator app"),
        Flag("use", "", "Make it the current context"),
        Flag("username", "string", "User name", "u"),
    ),
    "[OPTIONS] URL\n\nURL has the form https://HOST:PORT.",
    least=1,
    most=1,
)
LOGOUT = Spec(
    _log_out,
    (Flag("force", "", "Remove the context even if its certificate cannot be revoked", "f"),),
    "[OPTIONS] [CONTEXT]",
    most=1,
)
