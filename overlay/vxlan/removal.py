"""Removes networks that this node does not need any more, in the background.

The kernel takes some 20 ms to remove a network's links. Only a new network with the same VXLAN
identifier has to wait for that, with `wait_for`.
"""

from __future__ import annotations

import threading
from collections.abc import Mapping
from pathlib import Path

import structlog

from overlay.vxlan import segment
from proto.errors import reason_of

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()


class Removals:
    """The networks that are being removed. Only one call may run at a time."""

    def __init__(self) -> None:
        """Begin without networks."""
        self._threads: dict[int, threading.Thread] = {}

    def begin(self, networks: Mapping[Path, int]) -> None:
        """Unmount the namespaces at once, and remove their links in a thread.

        Args:
            networks: the VXLAN identifier of each network, by its namespace.

        Raises:
            OSError: a namespace's file could not be removed.
        """
        if not networks:
            return
        descriptors = [segment.abandon(namespace) for namespace in networks]
        thread = threading.Thread(
            target=_demolish,
            args=([one for one in descriptors if one is not None],),
            name="swarm-network-removal",
            daemon=True,
        )
        thread.start()
        self._threads = {vni: one for vni, one in self._threads.items() if one.is_alive()}
        self._threads |= dict.fromkeys(networks.values(), thread)

    def wait_for(self, vni: int) -> None:
        """Wait until a removed network's VXLAN identifier is free."""
        thread = self._threads.pop(vni, None)
        if thread is not None:
            thread.join()

    def wait(self) -> None:
        """Wait until everything is removed."""
        for vni in list(self._threads):
            self.wait_for(vni)


def _demolish(descriptors: list[int]) -> None:
    for descriptor in descriptors:
        try:
            segment.demolish(descriptor)
        except OSError as error:
            log.warning("network_links_not_removed", reason=reason_of(error))
