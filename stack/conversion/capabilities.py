"""Names of capabilities as users write them. Pure."""

from __future__ import annotations

from collections.abc import Iterable

ALL = "ALL"
RESET = "RESET"


def capability(text: str) -> str:
    """Return the kernel's name of a capability: `CAP_NET_ADMIN` for `net_admin`."""
    name = text.strip().upper()
    if name in {ALL, RESET} or name.startswith("CAP_"):
        return name
    return f"CAP_{name}"


def effective_capabilities(
    added: Iterable[str], dropped: Iterable[str]
) -> tuple[list[str], list[str]]:
    """Return the lists of added and dropped capabilities, sorted and without contradictions.

    `ALL` replaces all others in its list. A capability that is in both lists is added.
    """
    adds = set(map(capability, added)) - {RESET}
    drops = set(map(capability, dropped)) - {RESET} - adds
    return [ALL] if ALL in adds else sorted(adds), [ALL] if ALL in drops else sorted(drops)
