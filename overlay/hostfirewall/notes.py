"""Tells `host` that this node sends or receives volumes. The kernel keeps the note."""

from __future__ import annotations

from overlay.kernel.nft import closing_soon, open_nft
from overlay.kernel.tables import Chain, Rule, Table
from proto.volumes.replication.wire import REPLICATION_PORT
from proto.world import external


@external
def note_replication_port(table_name: str, is_used: bool) -> None:  # noqa: FBT001 -- for a thread
    """Have the port opened in the host's firewalls, or closed. This blocks."""
    chains = (
        [Chain("sw_note", "", (Rule("return", f"port {REPLICATION_PORT}"),))] if is_used else []
    )
    with closing_soon(open_nft()) as nft:
        Table("inet", table_name).ensure(nft, chains)
