"""Who may give a volume the commands that its backups run in tasks. Pure."""

from __future__ import annotations

from collections.abc import Mapping

from manager.access.rights import Rights
from proto.services.choices import backup_commands_in


def require_backup_commands(
    rights: Rights, collection: str, labels: Mapping[str, str], former: Mapping[str, str] = {}
) -> None:
    """Deny new commands in a volume's labels to a caller who may not run commands there."""
    if backup_commands_in(labels) - backup_commands_in(former):
        rights.require(
            "container.exec", collection, "the dump, restore or check command of a volume"
        )
