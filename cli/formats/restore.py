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
        "Unchanged from when the backup was taken. Store it before this\n  "
        "manager restarts: swarm unlock-key"
        if answer["AutoLockManagers"]
        else "None is needed because autolock was off."
    )
    clients = ", ".join(answer["RevokedClients"]) or "none in the backup"
    return f"""\
Swarm {answer["ClusterID"]} restored to its state at {taken}
({counts}), with its root CA.
The current node ({answer["NodeID"]}) is its only manager.

Former nodes ({", ".join(answer["FormerNodes"])}):
  All are now workers and will soon be marked down; their tasks are then rescheduled, except those
  with a local volume. On each node that still exists, run:

    swarm rejoin {address}

  This also removes its containers of services that were created after the backup.
  Remove the other nodes with swarm node rm ID, including any you removed after the backup.
  While any worker is listed, even if it is down, users' tasks do not run on this manager unless
  you allow it: swarm access update --schedule-on-managers
Jobs:
  Unfinished jobs run again; scheduled runs that were missed since the backup are skipped.
Backups and alerts:
  Both resume, but backups wait if the target has newer ones than this file knows. Those, and
  deployments from git, resume with swarm backup-target takeover.
Join tokens:
  The old tokens are no longer valid; swarm join-token shows the new ones.
Clients ({clients}):
  Their certificates are revoked; issue new ones with swarm client create.
Unlock key:
  {lock}
"""


def images_report(count: int, *, is_included: bool) -> str:
    """Say what becomes of the images in the cluster's store."""
    source = "Restored from the backup." if is_included else "Fetched from the nodes that rejoin."
    return f"Images ({count}):\n  {source} swarm image ls --cluster shows those that are missing.\n"
