"""The commands of `swarm domain`."""

from __future__ import annotations

from cli.collectionflag import COLLECTION
from cli.commands import common
from cli.errors import CommandError
from cli.output.views import Listing
from cli.parsing.flags import Flag, Flags
from cli.program import Console, Spec
from proto.routing.proxywire import DOMAINS_PATH

_VIEW = Listing(
    headers={"ID": "ID", "Domain": "DOMAIN", "Collection": "COLLECTION"},
    columns=("Domain", "Collection"),
)
_FORCE = Flag("force", "", "Also if routes stop being served", "f")


def _force(flags: Flags) -> dict[str, str]:
    return {"force": "1"} if flags.is_on("force") else {}


def _assign(console: Console, flags: Flags, arguments: list[str]) -> None:
    domain, *collections = [*arguments, *filter(None, [flags.text("collection")])]
    if len(collections) != 1:
        raise CommandError("name one collection: swarm domain assign DOMAIN COLLECTION")
    body = {"Domain": domain, "Collection": collections[0]}
    console.engine.post(DOMAINS_PATH, body, query=_force(flags))
    console.line(domain)


def _list(console: Console, flags: Flags, _arguments: list[str]) -> None:
    rows = [{"ID": row["Domain"], **row} for row in console.engine.get(DOMAINS_PATH)]
    common.show(console, flags, _VIEW, rows)


def _remove(console: Console, flags: Flags, arguments: list[str]) -> None:
    def remove(domain: str) -> None:
        console.engine.delete(DOMAINS_PATH, {"domain": domain, **_force(flags)})
        console.line(domain)

    common.each(arguments, remove)


ASSIGN = Spec(
    _assign,
    (COLLECTION._replace(help="The collection, in place of the argument"), _FORCE),
    "[OPTIONS] DOMAIN COLLECTION",
    least=1,
    most=2,
)
LIST = Spec(_list, (common.FORMAT,), "[OPTIONS]")
REMOVE = Spec(_remove, (_FORCE,), "[OPTIONS] DOMAIN [DOMAIN...]", least=1, most=None)
