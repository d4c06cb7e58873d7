"""The commands `swarm image retention`: rules for the names of the cluster's image store."""

from __future__ import annotations

from functools import partial

from cli.commands import common
from cli.commands.images.repo import parse_rule
from cli.errors import CommandError
from cli.output.views import Listing
from cli.parsing.flags import Flag, Flags
from cli.program import Console, Spec
from proto.images.storenames import RETENTION_PATH

_DAY_SECONDS = 86_400

VIEW = Listing(
    headers={"Names": "NAMES", "Last": "KEEP LAST", "Age": "KEEP FOR"},
    columns=("Names", "Last", "Age"),
)


def _format_age(seconds: float) -> str:
    for unit, length in (("d", _DAY_SECONDS), ("h", 3600), ("m", 60)):
        if seconds % length == 0:
            return f"{seconds // length:.0f}{unit}" if seconds else ""
    return f"{seconds:g}s"


def _list(console: Console, flags: Flags, _arguments: list[str]) -> None:
    rows = [
        {
            "Names": rule["Pattern"],
            "Last": str(rule["KeepLast"] or ""),
            "Age": _format_age(rule["KeepSeconds"]),
        }
        for rule in console.engine.get(RETENTION_PATH)["Retention"]
    ]
    common.show(console, flags, VIEW, rows)


def _set(console: Console, flags: Flags, _arguments: list[str]) -> None:
    if "keep" not in flags:
        raise CommandError("no rule is given: set --keep, or --keep none to remove all rules")
    rules = [rule for rule in flags["keep"] if rule is not None]
    console.engine.call("PUT", RETENTION_PATH, {}, body={"Retention": rules})


LIST = Spec(_list, (common.FORMAT,), "[OPTIONS]")
SET = Spec(
    _set,
    (
        Flag(
            "keep",
            "list",
            "Rule, such as names=shop:*,last=10,age=30d: other matching names go; or none",
            parse=partial(parse_rule, pattern_key="names"),
            many=True,
        ),
    ),
    "[OPTIONS]",
)
