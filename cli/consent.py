"""The flag --accept, and the question that a terminal gets about a change's consequences."""

from __future__ import annotations

import sys
from collections.abc import Collection, Mapping
from typing import TYPE_CHECKING, Any

from cli.connection.transport import Query
from cli.errors import DaemonError, DeclinedError
from cli.parsing.flags import Flag, Flags
from cli.program import Console, Spec

if TYPE_CHECKING:
    from proto.services.consequences import Harm

_ACCEPT, _ASK = "accept", "ask"


def _parse_harms(text: str) -> frozenset[Harm]:
    from proto.services.consequences import parse_harms  # noqa: PLC0415 -- `swarm` has to start fast

    return parse_harms(text)


ACCEPT = Flag(
    _ACCEPT,
    "list",
    "Accept a harm that a refusal has named, such as leave-data",
    parse=_parse_harms,
    many=True,
)


def list_accepted(flags: Flags) -> frozenset[Harm]:
    """Return the harms that --accept names."""
    return frozenset(harm for harms in flags.many(ACCEPT.name) for harm in harms)


def accept_harms(console: Console, harms: Collection[str]) -> None:
    """Let all further requests of a command accept some harms."""
    if harms:
        query = console.engine.common_query
        words = filter(None, (query.get(_ACCEPT), *sorted(harms)))
        console.engine.common_query = {**query, _ACCEPT: ",".join(words)}


def with_consent(spec: Spec) -> Spec:
    """Give a command the flag. All its requests then have the parameter; reads ignore it."""

    def run(console: Console, flags: Flags, arguments: list[str]) -> None:
        accept_harms(console, list_accepted(flags))
        spec.run(console, flags, arguments)

    return spec._replace(run=run, flags=(*spec.flags, ACCEPT))


def post_change(
    console: Console,
    path: str,
    body: object,
    *,
    query: Query = {},  # noqa: B006 -- never changed
    headers: Mapping[str, str] = {},
    may_ask: bool = True,
) -> Any:
    """Send a change of services. In a terminal, ask about its harm, once for a command.

    Raises:
        DaemonError: the daemon refused.
        DeclinedError: the user has not agreed.
    """
    asks = may_ask and console.is_terminal and sys.stdin is not None and sys.stdin.isatty()
    # With `ask`, a dry run would only list the harm.
    query = {**query, _ASK: str(int(asks and not query.get("dryRun")))}
    try:
        return console.engine.post(path, body, query=query, headers=headers)
    except DaemonError as error:
        found = error.consequences
        if not asks or not found or not all(row["IsQuestion"] for row in found):
            raise
    shown = [row["Message"] for row in found]
    console.write("".join(f"{text}\n" for text in shown) + "Go on? [y/N] ")
    console.flush()
    harms = sorted({row["Harm"] for row in found})
    if sys.stdin.readline().strip().lower() not in {"y", "yes"}:
        raise DeclinedError(f"nothing was changed; --accept {','.join(harms)} skips this question")
    accept_harms(console, harms)
    answer = console.engine.post(path, body, query=query, headers=headers)
    return answer | {"Warnings": [text for text in answer["Warnings"] or () if text not in shown]}
