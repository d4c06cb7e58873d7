"""Keeps the node's tunnels in line with its peers, and finds out to which of them they lead.

Like `overlay.fabric`, which uses it, this blocks. The rules are in `proto.networking.encryption`.
"""

from __future__ import annotations

import ipaddress

import structlog

from overlay.gwbridge.links import read_link_mtu
from overlay.state import NetworkState
from overlay.vxlan import paths
from overlay.wireguard.tunnel import Tunnel
from overlay.wireguard.tunnel_config import OVERHEAD_BYTES, tunnel_peers
from proto.errors import SwarmError, UnavailableError, reason_of
from proto.ids import NodeID
from proto.networking.encryption import as_clear_peers, list_switched, list_switching
from proto.networking.networks import tunnel_ends

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()


class Peering:
    """The tunnels of one node. There are none until a peer or a network needs them.

    Args:
        node_id: this node.
        state: the node's copy of the cluster's networks, whose `tunneled` this keeps.
        home: descriptor of the node's own network namespace.
        tunnel: the devices; None if the node has none.
    """

    def __init__(
        self, node_id: NodeID, state: NetworkState, home: int, tunnel: Tunnel | None
    ) -> None:
        """Leave the kernel as it is."""
        self._node_id = node_id
        self._state = state
        self._home = home
        self._tunnel = tunnel
        self._switched: set[NodeID] = set()
        self._switching: set[NodeID] = set()
        self._is_needed = False
        self._error = ""

    def connect(self) -> None:
        """Connect the node with all others.

        Raises:
            UnavailableError: this node cannot have tunnels.
            OSError, RuntimeFailedError: the kernel or a program refused.
        """
        state, port = self._state, self._state.data_path_port
        own = state.peers.get(self._node_id)
        if self._tunnel is None:
            raise UnavailableError("this node does not support encrypted networks")
        self._tunnel.check()
        if own is None or not tunnel_ends(own, port):
            # A former node of this machine, whose state was deleted, may have left its device.
            taken = {end.key for peer in state.peers.values() for end in tunnel_ends(peer, port)}
            if self._tunnel.report.key in taken:
                self.remove()
            raise UnavailableError("the managers have not received this node's WireGuard key yet")
        self._is_needed = True
        link_mtu = read_link_mtu(self._home, ipaddress.ip_address(own.address))
        self._tunnel.ensure(
            self._home,
            own,
            data_path_port=port,
            mtu=paths.compute_underlay_mtu(state, link_mtu) - OVERHEAD_BYTES,
            peers=tunnel_peers(state.peers, self._node_id, port, self._switched | self._switching),
        )

    def is_up(self) -> bool:
        """Tell whether the devices are there."""
        return self._tunnel is not None and self._tunnel.is_up(self._home)

    def follow(self) -> set[NodeID]:
        """Apply a change of the peers; return the nodes whose packets now take another way."""
        own = self._state.peers.get(self._node_id)
        self._switched = set() if own is None else list_switched(self._state.peers, own)
        self._switching = set() if own is None else list_switching(self._state.peers, own)
        self._is_needed = own is not None and (
            self._is_needed or bool(self._switched or self._switching)
        )
        return self._update(is_changed=True)

    def check(self) -> set[NodeID]:
        """Repair the devices, change the key when it is time, and return the same as `follow`."""
        return self._update(is_changed=False) if self._is_needed else set()

    def remove(self) -> None:
        """Remove the devices and their keys."""
        if self._tunnel is not None:
            self._tunnel.remove(self._home)

    def _update(self, *, is_changed: bool) -> set[NodeID]:
        """A failure is logged, and tried again by the next check: it must not stop clear pairs."""
        state = self._state
        tunneled = self._switched | (self._switching & state.tunneled)
        try:
            if self._is_needed and (is_changed or self._error or self._is_due()):
                self.connect()
            tunneled |= self._list_answering(self._switching - tunneled)
        except (OSError, SwarmError) as error:
            if reason_of(error) != self._error:
                log.warning("tunnels_not_updated", reason=reason_of(error))
            self._error = reason_of(error)
        else:
            self._error = ""
        changed = tunneled ^ state.tunneled
        if bool(tunneled) is not bool(state.tunneled):
            changed.add(self._node_id)  # Its source address changes.
        state.tunneled = tunneled
        return changed

    def report(self) -> None:
        """Tell the managers to whom the node sends clear text, once the kernel follows that."""
        state, own = self._state, self._state.peers.get(self._node_id)
        if self._tunnel is not None and own is not None:
            clear = as_clear_peers(state.peers.keys() - state.tunneled - {self._node_id})
            self._tunnel.note_clear_peers(clear if own.encrypts else None)

    def _is_due(self) -> bool:
        own = self._state.peers[self._node_id]
        if self._tunnel is None or not self.is_up():
            return True
        return self._tunnel.renew(self._home, (own.tunnel_key, own.spare_tunnel_key))

    def _list_answering(self, node_ids: set[NodeID]) -> set[NodeID]:
        if self._tunnel is None or not node_ids:
            return set()
        keys = self._tunnel.list_sessions(self._home)
        return {node_id for node_id in node_ids if self._state.peers[node_id].tunnel_key in keys}
