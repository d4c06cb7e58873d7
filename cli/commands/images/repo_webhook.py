"""The commands of `swarm repo webhook`, and `swarm repo deliveries`."""

from __future__ import annotations

from typing import Any

from cli.commands import common
from cli.commands.access.common import yes_no
from cli.commands.images.repo import address, ago
from cli.connection.transport import quoted
from cli.output.views import Listing, Row
from cli.parsing.flags import Flag, Flags
from cli.program import Console, Spec
from cli.signin.prompts import pem_in, secrets_from_stdin
from proto.images.registry import REGISTRY_PATH

_TARGETS = f"{REGISTRY_PATH}/webhook-targets"


def _add(console: Console, flags: Flags, arguments: list[str]) -> None:
    path, url = f"{address(arguments[0])}/webhooks", arguments[1]
    wanted = [
        *(["URL"] if url == "-" else []),
        *(["secret"] if flags.is_on("secret-stdin") else []),
    ]
    read = dict(zip(wanted, secrets_from_stdin(*wanted) if wanted else (), strict=True))
    body = {"URL": read.get("URL", url), "Secret": read.get("secret", "")}
    console.line(console.engine.post(path, body)["ID"])


def _list(console: Console, flags: Flags, arguments: list[str]) -> None:
    found = console.engine.get(f"{address(arguments[0])}/webhooks")
    rows = [{**row, "Signed": yes_no(value=row["IsSigned"])} for row in found]
    headers = {name: name.upper() for name in ("ID", "URL", "Signed", "Pending", "Failed")}
    headers["LastError"] = "LAST ERROR"
    common.show(console, flags, Listing(headers, tuple(headers)), rows)


def _remove(console: Console, _flags: Flags, arguments: list[str]) -> None:
    def remove(webhook_id: str) -> None:
        console.engine.delete(f"{address(arguments[0])}/webhooks/{quoted(webhook_id)}")
        console.line(webhook_id)

    common.each(arguments[1:], remove)


def _deliveries(console: Console, flags: Flags, arguments: list[str]) -> None:
    def row(found: Any) -> Row:
        webhook_id = found["WebhookID"]
        return {
            "Target": f"webhook {webhook_id}" if webhook_id else f"service {found['Service']}",
            "Event": f"{found['Action']} {found['Tag'] or found['Digest']}",
            "Created": ago(console, found["CreatedAt"]),
            "State": "pending" if found["NextAttemptAt"] else "failed",
            "Attempts": found["Attempts"],
            "Error": found["Error"],
        }

    columns = ("Target", "Event", "Created", "State", "Attempts", "Error")
    rows = [row(found) for found in console.engine.get(f"{address(arguments[0])}/deliveries")]
    common.show(console, flags, Listing({name: name.upper() for name in columns}, columns), rows)


def _change_targets(console: Console, body: dict[str, Any]) -> None:
    if any(body.values()) or "CACertificate" in body:
        console.engine.post(_TARGETS, body)
    for target in console.engine.get(_TARGETS)["Targets"]:
        console.line(target)


def _allow(console: Console, flags: Flags, arguments: list[str]) -> None:
    body: dict[str, Any] = {"Add": arguments}
    if "ca" in flags:
        body["CACertificate"] = "" if flags["ca"] == "none" else pem_in(flags["ca"])
    _change_targets(console, body)


def _disallow(console: Console, _flags: Flags, arguments: list[str]) -> None:
    _change_targets(console, {"Remove": arguments})


_ONE = "[OPTIONS] OWNER/NAME"
_SECRET = Flag("secret-stdin", "", "Sign the requests with a secret from STDIN")
_CA = Flag("ca", "string", "PEM file with CAs to trust for all webhooks, or none")
ADD = Spec(_add, (_SECRET,), f"{_ONE} URL|-", least=2, most=2)
LIST = Spec(_list, (common.FORMAT, common.QUIET_IDS), _ONE, least=1, most=1)
REMOVE = Spec(_remove, (), "OWNER/NAME WEBHOOK [WEBHOOK...]", least=2, most=None)
DELIVERIES = Spec(_deliveries, (common.FORMAT,), _ONE, least=1, most=1)
ALLOW = Spec(_allow, (_CA,), "[OPTIONS] [URL...]", most=None)
DISALLOW = Spec(_disallow, (), "URL [URL...]", least=1, most=None)
