"""The commands `swarm trust require`, `ls` and `rm`."""

from __future__ import annotations

from typing import Any

from cli.collectionflag import COLLECTION
from cli.commands import common
from cli.commands.trust.keys import public_keys
from cli.errors import CommandError
from cli.output.views import Listing, Row
from cli.parsing.flags import Flag, Flags
from cli.program import Console, Spec
from proto.access.collections import ROOT, parse_collection
from proto.images.signatures.keys import SHORT_FINGERPRINT_LENGTH, public_pem
from proto.images.trust import POLICIES_PATH

_COLLECTION = COLLECTION._replace(help="Collection, with all below it (default: the cluster)")
_VIEW = Listing(
    headers={
        "ID": "ID",
        "Collection": "COLLECTION",
        "Kind": "KIND",
        "Keys": "KEYS",
        "MaxSeverity": "MAX SEVERITY",
        "Mode": "MODE",
        "Authority": "SET FROM",
    },
    columns=("Collection", "Kind", "Keys", "MaxSeverity", "Mode"),
)


def _row(policy: Any, flags: Flags) -> Row:
    length = None if flags.is_on("no-trunc") else SHORT_FINGERPRINT_LENGTH
    return {
        "ID": policy["Collection"],
        "Collection": policy["Collection"],
        "Kind": policy["Kind"],
        "Keys": ", ".join(key["Fingerprint"][:length] for key in policy["Keys"]),
        "MaxSeverity": policy["MaxSeverity"],
        "Mode": "warn-only" if policy["WarnOnly"] else "enforce",
        "Authority": policy["Authority"],
    }


def _list(console: Console, flags: Flags, _arguments: list[str]) -> None:
    policies = console.engine.get(POLICIES_PATH)
    common.show(console, flags, _VIEW, [_row(policy, flags) for policy in policies])


def _require(console: Console, flags: Flags, _arguments: list[str]) -> None:
    if "max-severity" in flags and not flags.text("max-severity").strip():
        raise CommandError("--max-severity is empty: name a severity, such as high")
    collection = flags.text("collection") or ROOT
    spec = {
        "Keys": [public_pem(key) for key in public_keys(flags.many("key"))],
        "MaxSeverity": flags.text("max-severity").strip().lower(),
        "WarnOnly": flags.is_on("warn-only"),
    }
    answer = console.engine.post(POLICIES_PATH, spec, query={"collection": collection})
    # This read also waits until the manager has the policy, which it needs for containers.
    policies = console.engine.get(POLICIES_PATH)
    rows = [_row(policy, flags) for policy in policies if policy["Collection"] == collection]
    common.show(console, flags, _VIEW, rows)
    common.print_warnings(console, answer)


def _remove(console: Console, flags: Flags, arguments: list[str]) -> None:
    def remove(collection: str) -> None:
        query = {"collection": collection, "kind": flags.text("kind") or None}
        console.engine.delete(POLICIES_PATH, query)
        console.line(collection)

    named = [*map(parse_collection, arguments), *filter(None, [flags.text("collection")])]
    if not named:
        raise CommandError("name a collection, or / for the cluster's policies")
    common.each(named, remove)
    console.engine.get(POLICIES_PATH)  # As in `_require`.


REQUIRE = Spec(
    _require,
    (
        _COLLECTION,
        Flag("key", "file", "Public key that may sign images (repeatable)", many=True),
        Flag(
            "max-severity",
            "string",
            "Worst finding that an image may have: negligible, low, medium, high or critical",
        ),
        Flag("warn-only", "", "Admit other images too, with a warning"),
    ),
    "[OPTIONS]",
)
LIST = Spec(_list, (common.FORMAT, common.NO_TRUNC), "[OPTIONS]")
REMOVE = Spec(
    _remove,
    (
        COLLECTION._replace(help="The collection, in place of the argument"),
        Flag("kind", "string", "Remove only this policy: signature or severity"),
    ),
    "[OPTIONS] COLLECTION [COLLECTION...]",
    most=None,
)
