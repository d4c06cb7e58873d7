"""What the result of a deployment lists, since nobody has read the commit's plan."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

import msgspec

from proto.objects import GitDeployment, Service
from proto.services.portaddresses import read_addresses

_ENTRIES_MAX = 50
_ENTRY_CHARACTERS_MAX = 500


def shorten_list(entries: Iterable[str]) -> tuple[str, ...]:
    """Return the distinct entries that are stored; a last one counts the others."""
    found = list(dict.fromkeys(entry.strip()[:_ENTRY_CHARACTERS_MAX] for entry in entries))
    omitted = len(found) - _ENTRIES_MAX
    return (*found[:_ENTRIES_MAX], f"and {omitted} more") if omitted > 0 else tuple(found)


def add_changes(
    row: GitDeployment, before: Sequence[Service], after: Sequence[Service]
) -> GitDeployment:
    """Add the removed services, the volumes that are no longer mounted, and the new ports."""
    removed = {old.spec.name for old in before} - {new.spec.name for new in after}
    return msgspec.structs.replace(
        row,
        removed_services=shorten_list(sorted(removed)),
        left_volumes=shorten_list(sorted(_list_volumes(before) - _list_volumes(after))),
        opened_ports=shorten_list(sorted(_list_ports(after) - _list_ports(before))),
    )


def _list_volumes(services: Iterable[Service]) -> set[str]:
    mounts = (mount for service in services for mount in service.spec.task.container.mounts)
    return {mount.source for mount in mounts if mount.type == "volume" and mount.source}


def _list_ports(services: Iterable[Service]) -> set[str]:
    return {
        f"{address_of(port.protocol, port.published_port) or '*'}:{port.published_port or 'any'}"
        f"->{port.target_port}/{port.protocol} ({service.spec.name})"
        for service in services
        for address_of in [read_addresses(service.spec.labels)]
        for port in service.endpoint.ports
    }
