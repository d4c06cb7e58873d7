"""The header by which a context learns where the managers of its cluster are. Pure."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

MANAGERS_HEADER = "Swarm-Managers"
"""A request that has it gets it back from a manager, with a `ManagerList`."""
HOSTS_MAX = 32


class ManagerList(NamedTuple):
    """The ID of a cluster, and the IP addresses of its managers in the order to try them."""

    cluster: str = ""
    hosts: Sequence[str] = ()

    def format(self) -> str:
        """Return the value of the header."""
        return " ".join((self.cluster, *self.hosts[:HOSTS_MAX]))


def parse_manager_list(text: str) -> ManagerList:
    """Read the header; without one, the list has no cluster."""
    cluster, *hosts = text.split() or [""]
    return ManagerList(cluster, hosts[:HOSTS_MAX])
