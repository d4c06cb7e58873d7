"""The query parameters that accept the consequences of a change. Pure."""

from __future__ import annotations

from collections.abc import Mapping

from proto.services.consequences import (
    Client,
    Consent,
    Harm,
    parse_harms,
)

CONSENT_QUERY = {
    "accept": f"The harm that the change may do, separated by commas: {', '.join(Harm)}.",
    "ask": "With 1, the client asks its user, so a dry run lists the harm instead of failing.",
}


def read_consent(query: Mapping[str, str], *, is_dockers_route: bool = False) -> Consent:
    """Read a request's parameters. Docker's clients send neither.

    Raises:
        InvalidError: a harm is unknown.
    """
    is_dockers = is_dockers_route and not any(name in query for name in CONSENT_QUERY)
    asks = query.get("ask", "").lower() in {"1", "true"}
    return Consent(
        parse_harms(query.get("accept", "")), asks, Client.DOCKER if is_dockers else Client.SWARM
    )


def read_node_consent(query: Mapping[str, str], *, is_forced: bool) -> Consent:
    """Do the same for a change of nodes, whose `force` accepts that tasks stop."""
    consent = read_consent(query, is_dockers_route=True)
    return consent.add([Harm.STOP_TASKS]) if is_forced else consent
