"""The commands of `swarm client`: certificates for using a cluster from other machines."""

from __future__ import annotations

import shlex
from collections.abc import Mapping
from pathlib import Path
from shutil import rmtree
from typing import Any

from cli.commands import common
from cli.connection.contexts import (
    DOCKER,
    StoredContext,
    check_name,
    exists,
    made,
    read,
    tls_folder,
    write,
)
from cli.connection.transport import Engine, quoted, user_of_certificate
from cli.errors import CommandError
from cli.files.privatefile import DIRECTORY_MODE, write_private
from cli.parsing.flags import Flag, Flags
from cli.program import Console, Spec
from gotext.durations import parse_instant
from proto.access.csr import new_key_and_csr
from proto.access.signin import env_script
from proto.errors import InvalidError
from proto.parsing.address import MANAGER_PORT, join_port
from proto.parsing.units.durations import parse_seconds

_CLOCK_SKEW_SECONDS = 60
EXPIRY_DEFAULT = "90d"


def issued(
    console: Console, name: str, seconds: float | None = None, *, is_renewal: bool = False
) -> tuple[str, dict[str, bytes]]:
    """Make a key, and have a manager certify it; return the client's ID and its files by name."""
    answer, files = certified(console.engine, name, seconds, {"Renew": is_renewal})
    return answer["ID"], files


def certified(
    engine: Engine, name: str, seconds: float | None, more: Mapping[str, object]
) -> tuple[Any, dict[str, bytes]]:
    """Do what `issued` does, with `more` members in the request; return the whole response."""
    key, request = new_key_and_csr(name)
    body = {
        "Name": name,
        "CertificateRequest": request.decode(),
        "ExpirySeconds": parse_seconds(EXPIRY_DEFAULT) if seconds is None else seconds,
        **more,
    }
    answer = engine.post("/clients/v1", body)
    return answer, {
        "ca.pem": (answer["Roots"] + answer.get("WebCA", "")).encode(),
        "cert.pem": answer["Certificate"].encode(),
        "key.pem": key,
    }


def warn_if_shortened(console: Console, answer: Any, seconds: float | None) -> None:
    """Tell the user if a new credential expires earlier than they have asked."""
    end = parse_instant(answer.get("ExpiresAt") or "")
    if end and seconds and end < console.now + seconds - _CLOCK_SKEW_SECONDS:
        console.warn(
            f"warning: it expires at {answer['ExpiresAt'][:19]}Z, with the credential that you "
            "have used to create it"
        )


def _create(console: Console, flags: Flags, arguments: list[str]) -> None:
    (name,) = arguments
    context = flags.text("context")
    is_renewal = flags.is_on("renew")
    if context and not is_renewal:
        _refuse_context(context)
    is_in_folder = "output" in flags or not context
    folder = Path(flags.text("output") or name).absolute()
    if is_in_folder:
        _make_folder(folder, is_renewal=is_renewal)
    files_at = folder if is_in_folder else tls_folder(context) / DOCKER
    # A revoked certificate has no row that says whose it was.
    if is_renewal and (former := user_of_certificate(str(files_at))):
        flags = Flags({"user": former} | flags)
    client_id = ""
    # Now, as a client that renews its own certificate is cut off afterwards.
    host = _address(console)
    try:
        more = {"Renew": is_renewal} | ({"User": flags["user"]} if "user" in flags else {})
        answer, files = certified(console.engine, name, flags.get("expiry"), more)
        client_id, user = answer["ID"], answer.get("User", "")
        if is_in_folder:
            script = {"env.sh": env_script(client_id, host, str(folder))} if user else {}
            _save(folder, files | script)
        if context:
            write(_stored(context, host, files))
    except BaseException:
        if is_in_folder and not is_renewal:
            rmtree(folder)
        if client_id and not is_renewal:  # Nobody has the key, so the certificate is of no use.
            console.engine.delete(f"/clients/v1/{client_id}")
        raise
    warn_if_shortened(console, answer, flags.get("expiry"))
    if flags.is_on("quiet"):
        console.line(client_id)
        return
    console.write(_advice(name, host, context, str(folder) if is_in_folder else "", user))


def _user(text: str) -> str:
    """Read --user. An empty variable in a script must not yield an administrator's certificate."""
    if not text:
        raise InvalidError("must name a user")
    return text


def _refuse_context(name: str) -> None:
    """Refuse the name of a context that exists, before a certificate is issued for it."""
    check_name(name)
    if exists(name):
        raise CommandError(f'context "{name}" already exists')


def _stored(name: str, host: str, files: Mapping[str, bytes]) -> StoredContext:
    """Return a context with new certificates; one that exists keeps everything else."""
    if not exists(name):
        return made(name, host, files)
    former = read(name)
    return StoredContext(name, former.meta, {**former.tls, DOCKER: dict(files)})


def _make_folder(folder: Path, *, is_renewal: bool) -> None:
    try:
        folder.mkdir(mode=DIRECTORY_MODE, parents=True, exist_ok=is_renewal)
    except FileExistsError:
        raise CommandError(
            f"{folder} exists: choose another directory with --output, or replace "
            "the client's certificate with --renew"
        ) from None
    except OSError as error:
        raise CommandError(f"cannot create {folder}: {error.strerror}") from error


def _save(folder: Path, files: Mapping[str, bytes]) -> None:
    try:
        for file, content in files.items():
            write_private(folder / file, content)
    except OSError as error:
        raise CommandError(f"cannot write to {folder}: {error.strerror}") from error


def _advice(name: str, host: str, context: str, folder: str, user: str = "") -> str:
    """Return what the user is told about a new certificate."""
    places = [f"in {folder}"] if folder else []
    uses = []
    if folder and user:
        uses.append(f". {shlex.quote(folder + '/env.sh')}")
    elif folder:
        uses.append(f"export DOCKER_HOST={host} DOCKER_TLS_VERIFY=1 DOCKER_CERT_PATH={folder}")
    if context:
        places.append(f'in the context "{context}"')
        uses += [f"swarm --context {context} node ls", f"docker --context {context} node ls"]
    power = f"the rights of {user}" if user else "full control of this swarm and its managers"
    lines = [
        f"The certificate and private key of client {name} are {' and '.join(places)}.",
        f"Anyone who has them has {power}. To use them:",
        "",
        *(f"    {use}" for use in uses),
    ]
    return "".join(f"{line}\n" for line in lines)


def _address(console: Console) -> str:
    """Return the address at which other machines reach the manager that was asked."""
    if not console.engine.host.startswith(("unix:", "ssh:")):
        return console.engine.host
    swarm = console.engine.get("/info")["Swarm"]
    for manager in swarm["RemoteManagers"] or ():
        if manager["NodeID"] == swarm["NodeID"]:
            return f"tcp://{manager['Addr']}"
    return f"tcp://{join_port(swarm['NodeAddr'], MANAGER_PORT)}"


def _list(console: Console, flags: Flags, _arguments: list[str]) -> None:
    from cli.formats.client import VIEW, VIEW_WITH_USERS, client_rows  # noqa: PLC0415 -- only here
    from cli.output.views import render  # noqa: PLC0415 -- only here

    rows = client_rows(console.engine.get("/clients/v1"), console.now)
    view = VIEW_WITH_USERS if any(row["User"] for row in rows) else VIEW
    console.write(render(view, rows, flags.text("format"), quiet=flags.is_on("quiet")))


def _revoke(console: Console, _flags: Flags, arguments: list[str]) -> None:
    def revoke(reference: str) -> None:
        console.engine.delete(f"/clients/v1/{quoted(reference)}")
        console.line(reference)

    common.each(arguments, revoke)


CREATE = Spec(
    _create,
    (
        Flag("context", "string", "Also create a context with this name, which docker can use too"),
        Flag(
            "expiry",
            "duration",
            f'Validity period of the certificate, such as 12h or 30d (default "{EXPIRY_DEFAULT}")',
            parse=parse_seconds,
        ),
        Flag(
            "output",
            "string",
            "Output directory (default: a directory named after the client)",
            "o",
        ),
        Flag("quiet", "", "Only display the ID", "q"),
        Flag("renew", "", "Replace the client's existing certificate and files"),
        Flag("user", "string", "Give it only the rights of this user", parse=_user),
    ),
    "[OPTIONS] CLIENT",
    least=1,
    most=1,
)
LIST = Spec(_list, (common.FORMAT, common.QUIET_IDS), "[OPTIONS]")
REVOKE = Spec(_revoke, (), "CLIENT [CLIENT...]", least=1, most=None)
