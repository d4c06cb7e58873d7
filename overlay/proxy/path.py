"""Decides when this node's links for the HTTPS proxies are created, compared and removed.

Like `overlay.fabric`, which uses it, this blocks. It loads `links` only once the proxy is enabled.
"""

from __future__ import annotations

import socket
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING

import structlog

from overlay.instance import Instance
from overlay.kernel import netns
from overlay.kernel.nft import Nft
from overlay.kernel.tables import table_names
from overlay.state import NetworkState
from proto.errors import SwarmError, reason_of
from proto.ids import ContainerID, NodeID

if TYPE_CHECKING:
    from overlay.proxy.links import ProxyLinks

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()


class ProxyPath:
    """This node's part of the way from the proxies to the tasks.

    Args:
        instance: the daemon's.
        node_id: this node.
        nft: for the rules in the node's own namespace.
        home: descriptor of that namespace.
        state: the node's copy of the cluster's networks.
        use_tunnel: sets the encrypted tunnels up, or raises an error.

    Attributes:
        bridged: the addresses of the containers on the NAT bridge. Another thread may change them.
        has_tunnel: whether the encrypted link is in use, and its tunnels work.
        repairs: how often a check found something that another program had changed.
    """

    def __init__(
        self,
        instance: Instance,
        node_id: NodeID,
        nft: Nft,
        home: int,
        *,
        state: NetworkState,
        use_tunnel: Callable[[], object],
    ) -> None:
        """Leave the kernel as it is."""
        self._instance = instance
        self._node_id = node_id
        self._nft = nft
        self._home = home
        self._state = state
        self._use_tunnel = use_tunnel
        self._links: ProxyLinks | None = None
        self._tunnel_error = ""
        self.bridged: dict[ContainerID, str] = {}
        self.has_tunnel = False
        self.repairs = 0

    def adopt(self, addresses: Mapping[ContainerID, str]) -> None:
        """Keep the targets of an earlier daemon that lead to these live containers."""
        self.bridged.update(addresses)
        if self._is_in_kernel():
            self._loaded().follow_containers(self._state)

    def follow(self, *, have_targets_changed: bool, have_peers_changed: bool) -> None:
        """Apply an update of the state."""
        if have_targets_changed or have_peers_changed or self._is_stale:
            self._apply(is_thorough=have_peers_changed)

    def is_target(self, container_id: ContainerID) -> bool:
        """Tell whether `follow_containers` is needed when a container comes or goes."""
        access = self._state.proxy_access
        if access is None:
            return self._links is not None
        return self._is_stale or any(t.container_id == container_id for t in access.targets)

    def follow_containers(self) -> None:
        """Lead the targets to the containers in `bridged`."""
        if self._links is not None:
            self._links.follow_containers(self._state)

    def check(self, *, have_rules_changed: bool, is_tunnel_up: Callable[[], bool]) -> None:
        """Repair what other programs have changed."""
        links = self._links
        if links is None or self._state.version == 0:
            return
        self.has_tunnel = self.has_tunnel and is_tunnel_up()
        if self._apply(is_thorough=have_rules_changed) or links.ensure_links(self._state):
            log.warning("proxy_links_repaired")
            self.repairs += 1

    def remove(self) -> None:
        """Remove the links and the rules, also those of an earlier daemon."""
        if self._is_in_kernel():
            self._loaded().remove()
        self._links = None

    @property
    def _is_stale(self) -> bool:
        return self._links is not None and not self._links.is_known()

    def _is_in_kernel(self) -> bool:
        netns.enter_namespace(self._home)
        links = {name for _, name in socket.if_nameindex()}
        has_link = not links.isdisjoint(self._instance.proxy_links)
        return has_link or self._instance.proxy_table in table_names("inet")

    def _loaded(self) -> ProxyLinks:
        if self._links is None:
            from overlay.proxy.links import ProxyLinks  # noqa: PLC0415 -- only when used

            self._links = ProxyLinks(
                self._instance, self._node_id, self._nft, self._home, self.bridged
            )
        return self._links

    def _apply(self, *, is_thorough: bool) -> bool:
        """Apply the state; tell whether a link or a chain differed from it."""
        access = self._state.proxy_access
        if access is None or not access.needs_encryption:
            self.has_tunnel = False
        elif is_thorough or not self.has_tunnel:
            self.has_tunnel = self._node_id in self._state.peers and self._try_tunnel()
        if access is not None:
            links = self._loaded()
            return links.follow(self._state, has_tunnel=self.has_tunnel, is_thorough=is_thorough)
        if self._links is not None:
            self.remove()
        return False

    def _try_tunnel(self) -> bool:
        """Set the tunnels up; a failure concerns the routes to encrypted networks only."""
        try:
            self._use_tunnel()
        except (OSError, SwarmError) as error:
            if reason_of(error) != self._tunnel_error:
                log.warning("encrypted_routes_not_served", reason=reason_of(error))
            self._tunnel_error = reason_of(error)
            return False
        self._tunnel_error = ""
        return True
