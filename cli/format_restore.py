"""Says what a restore has brought back, and what is left for the operator to do. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import UTC, datetime
from typing import Any


def restore_report(answer: Mapping[str, Any], address: str) -> str:
    """Describe the daemon's answer; `address` is that of the new manager."""
    taken = datetime.fromtimestamp(answer["TakenAt"], UTC).strftime("%Y-%m-%d %H:%M:%S UTC")
    counts = ", ".join(
        f"{kind.lower()}: {answer[kind]}" for kind in ("Services", "Networks", "Secrets", "Configs")
    )
    lock = (
        "It is the one that was valid when the backup was taken. Store it before this\n"
        "  manager restarts: swarm unlock-key"
        if answer["AutoLockManagers"]
        else "Managers need no key, as autolock was off."
    )
    clients = ", ".join(answer["RevokedClients"]) or "the backup has none"
    return f"""\
Swarm {answer["ClusterID"]} restored as it was at {taken}
({counts}), with its root certificate.
The current node ({answer["NodeID"]}) is its only manager.

Former nodes ({", ".join(answer["FormerNodes"])}):
  All are workers now and soon count as down; then their tasks start elsewhere, except those
  with a local volume. On each one that still exists, run:

    swarm rejoin {address}

  That also removes its containers of services that were created since the backup.
  Remove the other nodes with swarm node rm ID, also those that you had removed since then.
Jobs:
  Those that had not ended run again; scheduled runs that were due since then are left out.
Join tokens:
  The former ones are refused; swarm join-token shows the new ones.
Clients ({clients}):
  Their certificates are revoked; swarm client create issues others.
Unlock key:
  {lock}
"""
