"""The rules of overlay networks in the node's own network namespace.

They say who may send VXLAN packets to the node, which networks' packets must come through the
tunnels, and which containers have no way out. What was sent last is kept, so that only differences
are sent. Like `fabric`, which calls it, everything here blocks.
"""

from __future__ import annotations

import structlog

from overlay.gwbridge.links import owner_of
from overlay.instance import Instance
from overlay.kernel import netns
from overlay.kernel.conntrack import NETLINK_NETFILTER
from overlay.kernel.netlink import NetlinkError, NetlinkSocket
from overlay.kernel.nft import Nft, NftError, closing_soon
from overlay.state import NetworkState
from overlay.vxlan import masquerading, paths, underlay_rules
from proto.errors import ConflictError, reason_of
from proto.ids import NodeID

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()


class Underlay:
    """The rules of one daemon.

    Args:
        instance: the daemon's.
        node_id: this node.
        nft: for the node's own namespace.
        home: descriptor of that namespace.
    """

    def __init__(self, instance: Instance, node_id: NodeID, nft: Nft, home: int) -> None:
        """Begin without rules."""
        self._instance = instance
        self._node_id = node_id
        self._nft = nft
        self._home = home
        # The UDP port of VXLAN that the rules are for.
        self._port: int | None = None
        # The confined containers, links and addresses; None: not known.
        self._confined: dict[str, str] | None = None
        # The VNIs of encrypted networks that the rules know; None: not known.
        self._encrypted: frozenset[int] | None = None
        # The elements of `shadows` in force; None: not known.
        self._shadows: set[masquerading.Element] | None = None

    def adopt(self) -> None:
        """Take over the rules of a former daemon."""
        self._port = underlay_rules.port_of(self._instance, self._nft.list_json("list chains inet"))
        if self._port is not None:
            # The rules of 0.4 have only one set of nodes.
            known = underlay_rules.listed_nodes(
                self._instance, self._nft.list_json("list sets inet")
            )
            self._nft.run(
                underlay_rules.table_text(self._instance, self._port)
                + underlay_rules.add_members_text(self._instance, known)
            )

    def use_port(self, state: NetworkState) -> bool:
        """Set the rules for the cluster's data-path port; tell whether they were for another.

        Raises:
            ConflictError: another daemon on this node uses the port.
        """
        port = state.data_path_port
        if port == self._port:
            return False
        netns.enter_namespace(self._home)
        listing = self._nft.list_json("list chains inet")
        holder = underlay_rules.holder_of(self._instance, port, listing)
        if holder is not None:
            raise ConflictError(
                f"UDP port {port} of this node, or one of the next two, is used by the overlay "
                f"networks of {owner_of(holder)}; swarms that share a machine need three ports "
                "each: create one of them with another --data-path-port"
            )
        text = "" if self._port is None else underlay_rules.delete_text(self._instance)
        self._nft.run(text + self._table_text(state))
        self._port = port
        self._confined = self._encrypted = self._shadows = None
        return True

    def restate(self, state: NetworkState) -> None:
        """Write the rules again, as another program may have changed them.

        `confine` and `guard_encrypted` are to be called afterwards.
        """
        self._confined = self._encrypted = self._shadows = None
        self._nft.run(self._table_text(state))

    def admit_nodes(self, state: NetworkState) -> None:
        """Take packets from the cluster's nodes only, and clear ones only from unswitched pairs."""
        self._nft.run(self._nodes_text(state))

    def guard_encrypted(self, state: NetworkState) -> None:
        """Take frames of encrypted networks from the tunnels only."""
        vnis = frozenset(one.vni for one in state.networks.values() if one.is_encrypted)
        if vnis != self._encrypted:
            self._nft.run(underlay_rules.encrypted_text(self._instance, vnis))
            self._encrypted = vnis

    def confine(self, confined: dict[str, str]) -> None:
        """Keep containers from opening connections by the NAT bridge.

        Args:
            confined: by the names of their links to the bridge, their IPv4 addresses there.
        """
        if confined != self._confined:
            self._confined = None  # Not known, should the kernel refuse.
            self._nft.run(underlay_rules.confined_text(self._instance, sorted(confined.values())))
            self._check_sources(confined)

    def hide_clients(self, wanted: set[masquerading.Element]) -> None:
        """Masquerade exactly the clients to which containers cannot reply; see `shadows`."""
        former, self._shadows = self._shadows, None  # Not known, should the kernel refuse.
        if messages := masquerading.changes(self._instance, former, wanted):
            netns.enter_namespace(self._home)
            with closing_soon(NetlinkSocket(NETLINK_NETFILTER)) as netfilter:
                try:
                    netfilter.transact(messages)
                except NetlinkError as error:
                    # The next check writes the table again; all other clients are served.
                    log.warning("hidden_clients_not_served", reason=reason_of(error))
                    return
        self._shadows = wanted

    def remove(self) -> None:
        """Remove all rules."""
        self._nft.run(underlay_rules.delete_text(self._instance))
        self._check_sources({})

    def _check_sources(self, confined: dict[str, str]) -> None:
        try:
            self._nft.run(underlay_rules.sources_text(self._instance, confined))
        except NftError as error:
            log.warning(
                "forged_sources_not_stopped",
                reason=error.message,
                remedy="load the nf_tables bridge kernel module (CONFIG_NF_TABLES_BRIDGE)",
            )
        self._confined = confined

    def _table_text(self, state: NetworkState) -> str:
        table = underlay_rules.table_text(self._instance, state.data_path_port)
        return table + self._nodes_text(state)

    def _nodes_text(self, state: NetworkState) -> str:
        clear = paths.list_clear_addresses(state, self._node_id)
        return underlay_rules.nodes_text(self._instance, clear, paths.list_node_addresses(state))
