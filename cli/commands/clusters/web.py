"""The commands of `swarm web`: the managers' HTTPS port."""

from __future__ import annotations

import time
from typing import Any

from cli.commands import common
from cli.commands.routing.certificate import warn_about
from cli.errors import CommandError, DaemonError
from cli.output.views import inspect
from cli.parsing.flags import Flag, Flags, unsigned
from cli.program import Console, Spec
from cli.signin.listings import web_text
from cli.signin.prompts import pem_in
from proto.access.signin import UI_MISSING, UI_PATH, UI_SETUP_PATH, WEB_PORT_DEFAULT
from proto.parsing.address import join_port
from proto.routing.routes import parse_host

APPLY_SECONDS_MAX = 30.0
_PATH = "/web/v1"
_POLL_SECONDS = 0.05


def _settled(console: Console) -> Any:
    """Wait until each reachable manager has applied the settings, or has failed to."""
    deadline = console.monotonic + APPLY_SECONDS_MAX
    while True:
        found = console.engine.get(_PATH)
        is_pending = any(row["State"] == "pending" for row in found["Managers"])
        if not is_pending or console.monotonic >= deadline:
            return found
        time.sleep(_POLL_SECONDS)


def _is_connected_by(console: Console, port: int) -> bool:
    """Tell whether this command may be using the HTTPS port itself."""
    return console.engine.endpoint.has_tls and console.engine.host.endswith(f":{port}")


def _enable(console: Console, flags: Flags, _arguments: list[str]) -> None:
    if ("cert" in flags) != ("key" in flags):
        raise CommandError("specify both --cert and --key, or neither")
    former = console.engine.get(_PATH)["Port"]
    body = {"Port": flags.get("port", former or WEB_PORT_DEFAULT), "Hosts": flags.many("host")}
    if "cert" in flags:
        body |= {"Certificate": pem_in(flags["cert"]), "Key": pem_in(flags["key"])}
    if host := flags.text("certificate-for"):
        body["CertificateFor"] = host
    console.engine.post(_PATH, body, query={"keep": None if flags.is_on("reset") else "1"})
    if former != body["Port"] and _is_connected_by(console, former):
        console.line(f"The HTTPS port is moving to {body['Port']}.")
        return
    if host:
        warn_about(console, {parse_host(host)})
    found = _settled(console)
    console.write(web_text(found))
    _show_ui(console, found)
    if failed := [row["Name"] for row in found["Managers"] if row["State"] == "failed"]:
        raise CommandError(
            f"the HTTPS port is enabled, but not open on {', '.join(failed)}; it opens there as "
            "soon as the cause is fixed"
        )


def _show_ui(console: Console, found: Any) -> None:
    """Print the UI's address, and the link that creates the first administrator."""
    opened = [row for row in found["Managers"] if row["State"] == "open"]
    if lacking := [row["Name"] for row in opened if not row.get("HasUI")]:
        console.warn(f"The web UI is missing on {', '.join(lacking)}. {UI_MISSING}")
    url = next((row["URL"] for row in opened if row.get("HasUI")), None)
    if url is None:
        return
    issued = [found["HostCertificate"]["Host"]] if found.get("HostCertificate") else []
    names = (*issued, *found["Hosts"], *(found["Certificate"] or {}).get("Hosts", ()))
    if host := next((name for name in names if "*" not in name), ""):
        url = f"https://{join_port(host, found['Port'])}"
    console.line(f"Web UI:       {url}{UI_PATH}")
    if found["HasAdministrator"]:
        return
    try:
        link = console.engine.post(f"{_PATH}/setup")
    except DaemonError as error:
        console.warn(
            f"There is no setup link: {error.message}\nCreate the first administrator with: swarm "
            "user create --admin --password-stdin NAME"
        )
        return
    console.line(f"Setup link:   {url}{UI_SETUP_PATH}#{link['Token']}")
    console.line("The link creates the first administrator. It works once, within an hour.")


def _disable(console: Console, _flags: Flags, _arguments: list[str]) -> None:
    former = console.engine.get(_PATH)["Port"]
    console.engine.delete(_PATH)
    if not _is_connected_by(console, former):
        _settled(console)
    console.line("The HTTPS port is disabled.")


def _inspect(console: Console, flags: Flags, _arguments: list[str]) -> None:
    found, form = console.engine.get(_PATH), flags.text("format")
    console.write(inspect([found], form, {}) if form else web_text(found))


ENABLE = Spec(
    _enable,
    (
        Flag("cert", "string", "PEM file with the certificate and its issuers (default: root CA)"),
        Flag(
            "certificate-for",
            "string",
            "Host name whose certificate comes from the proxy",
        ),
        Flag("host", "list", "Name or address at which clients reach the port", many=True),
        Flag("key", "string", "PEM file with the certificate's private key"),
        Flag(
            "port",
            "uint",
            f"TCP port (default: the present one, or {WEB_PORT_DEFAULT})",
            "p",
            parse=unsigned,
        ),
        Flag("reset", "", "Drop the hosts and the certificate that this command does not name"),
    ),
    "[OPTIONS]",
)
DISABLE = Spec(_disable)
INSPECT = Spec(_inspect, (common.INSPECT_FORMAT,), "[OPTIONS]")
