"""The names of one daemon's links and tables, since several daemons may share a network namespace.

Pure. The daemon of the default state directory has the plain names (`gwbr`, `table ip swarm`); any
other has the same with a suffix, which `derived_suffix` makes of its state directory. So no daemon
removes the links of another. The bridge's alias names its daemon, which others mention in their
error messages.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Iterable

import msgspec

from overlay.kernel.rtnetlink import BRIDGE_GROUP
from proto.errors import InvalidError
from proto.objects import DATA_PATH_PORT

FORWARDING_LINKS = ("gwbr", "swmesh")
"""How the names of the links begin from and to which a node forwards packets."""

_SUFFIX_CHARACTERS = 8
# With `swmesh-` before them they are the 15 characters that a link's name may have.
_SUFFIX = re.compile(rf"[a-z0-9]{{0,{_SUFFIX_CHARACTERS}}}")
_LINK = re.compile(r"(gwbr|swmesh|swtun|swtu2|swpx|swpe)(-[a-z0-9]+)?")
_TABLE = re.compile(
    r"swarm(_mesh|_overlay|_ports|_bridges|_proxy|_replication)?(-(?P<suffix>[a-z0-9]+))?"
)
_BRIDGE_ALIAS = "swarm gateway bridge"
# The kernel keeps 255 bytes of an alias.
_DIRECTORY_CHARACTERS_MAX = 200
# The first byte of the marks of packets: "S", or one from 0x80 on.
_MARK, _MARK_OTHERS, _MARK_SHIFT = 0x53, 0x80, 24
# Rules count up to 32766, the one for the main table.
_ROUTES, _ROUTES_OTHERS = 0x5357, 0x5300
# Below the ports that the kernel gives to outgoing connections.
_PORTS_BEGIN, _PORTS = 24_576, 8_192


class Instance(msgspec.Struct, frozen=True):
    """The identity of a daemon in its network namespace.

    Attributes:
        suffix: up to eight lower-case letters and digits; "" for the plain names.
        directory: where the daemon keeps its state, for other daemons to name; "" for the default.
        is_open: whether the containers on its bridge may reach each other there.
        is_wanted: whether they are on it for its own sake; see `overlay.api.Attachment`.
        has_peers: whether its networks reach other nodes; those of stand-alone containers do not.
        opens_firewalls: whether it adds rules for its traffic to the host's firewalls.
    """

    suffix: str = ""
    directory: str = ""
    is_open: bool = False
    is_wanted: bool = False
    has_peers: bool = True
    opens_firewalls: bool = True

    def __post_init__(self) -> None:
        """Refuse a suffix that no link could have.

        Raises:
            InvalidError: it is too long, or has other characters.
        """
        if not _SUFFIX.fullmatch(self.suffix):
            raise InvalidError(
                f"instance {self.suffix!r}: use up to {_SUFFIX_CHARACTERS} lower-case letters and "
                "digits"
            )

    def of_bridge(self, *, is_open: bool = True) -> Instance:
        """Return the names for the network `bridge` of stand-alone containers.

        It is as if another daemon had made it.
        """
        suffix = derived_suffix(f"{self.suffix} bridge")
        return msgspec.structs.replace(
            self, suffix=suffix, is_open=is_open, is_wanted=True, has_peers=False
        )

    def of_networks(self) -> Instance:
        """Return the names for the networks that users create for stand-alone containers."""
        suffix = derived_suffix(f"{self.suffix} networks")
        return Instance(
            suffix, self.directory, has_peers=False, opens_firewalls=self.opens_firewalls
        )

    def of_user_bridges(self) -> Instance:
        """Return the names for the bridges of user-defined networks."""
        suffix = derived_suffix(f"{self.suffix} bridges")
        return msgspec.structs.replace(self, suffix=suffix, has_peers=False)

    def _named(self, name: str) -> str:
        return f"{name}-{self.suffix}" if self.suffix else name

    @property
    def bridge(self) -> str:
        """The NAT bridge."""
        return self._named("gwbr")

    @property
    def any_bridge(self) -> str:
        """A pattern for all NAT bridges here, those of stand-alone containers too."""
        return "gwbr*"

    @property
    def from_containers(self) -> tuple[str, ...]:
        """The nftables matches for packets from containers; each packet meets one of them."""
        return f'iifname "{self.any_bridge}"', f"iifgroup {BRIDGE_GROUP}"

    @property
    def bridges_table(self) -> str:
        """The nftables table of user-defined bridges."""
        return self._named("swarm_bridges")

    @property
    def bridge_alias(self) -> str:
        """The alias of the finished bridge."""
        of = f" of {self.directory[:_DIRECTORY_CHARACTERS_MAX]}" if self.directory else ""
        return _BRIDGE_ALIAS + of

    @property
    def mesh_link(self) -> str:
        """The node's link to the other nodes, for published ports."""
        return self._named("swmesh")

    @property
    def tunnel_links(self) -> tuple[str, str]:
        """The node's links to the other nodes for encrypted networks, by slot."""
        return self._named("swtun"), self._named("swtu2")

    @property
    def proxy_links(self) -> tuple[str, str]:
        """The links between the HTTPS proxies and the tasks' nodes: plain, and encrypted."""
        return self._named("swpx"), self._named("swpe")

    @property
    def proxy_table(self) -> str:
        """The nftables table of these links."""
        return self._named("swarm_proxy")

    @property
    def replication_table(self) -> str:
        """The nftables table that exists while the node sends or receives volumes."""
        return self._named("swarm_replication")

    @property
    def container_alias(self) -> str:
        """How the alias of a finished container link begins."""
        return self._named("swarm") + " container"

    @property
    def table(self) -> str:
        """The nftables tables of the NAT bridge and its published ports."""
        return self._named("swarm")

    @property
    def denied_table(self) -> str:
        """That of the published ports which a firewall of the host denies."""
        return f"{self.table}_denied"

    @property
    def reach_table(self) -> str:
        """Those that keep users' containers from the nodes."""
        return f"{self.table}_reach"

    @property
    def mesh_table(self) -> str:
        """Those of the routing mesh."""
        return self._named("swarm_mesh")

    @property
    def overlay_table(self) -> str:
        """That of the traffic between nodes."""
        return self._named("swarm_overlay")

    @property
    def ports_table(self) -> str:
        """That of the manager's ports."""
        return self._named("swarm_ports")

    @property
    def mark(self) -> int:
        """The first byte of the marks of its packets, with zeros behind it."""
        if not self.suffix:
            return _MARK << _MARK_SHIFT
        digest = hashlib.sha256(self.suffix.encode()).digest()
        return (_MARK_OTHERS | digest[0]) << _MARK_SHIFT

    @property
    def data_path_port(self) -> int:
        """The UDP port for the traffic between nodes of a cluster that begins here."""
        if not self.suffix:
            return DATA_PATH_PORT
        digest = hashlib.sha256(self.suffix.encode()).digest()
        return _PORTS_BEGIN + int.from_bytes(digest[1:3], "big") % _PORTS

    @property
    def routes(self) -> int:
        """The number of the routing table that marked packets obey, and its rule's priority."""
        return _ROUTES if not self.suffix else _ROUTES_OTHERS | self.mark >> _MARK_SHIFT


def derived_suffix(state_dir: str) -> str:
    """Make the suffix of a daemon whose state is not in the default directory."""
    return hashlib.sha256(state_dir.encode()).hexdigest()[:_SUFFIX_CHARACTERS]


def is_node_link(name: str) -> bool:
    """Tell whether a link is a daemon's bridge or mesh link, and so no way to the node."""
    return _LINK.fullmatch(name) is not None


def is_own_table(name: str) -> bool:
    """Tell whether an nftables table belongs to any Swarm daemon."""
    return suffix_of_table(name) is not None


def suffix_of_table(name: str) -> str | None:
    """Return the suffix of the instance that a table belongs to; None if it is not Swarm's."""
    base = re.sub(r"_(ranges|kept|zones|denied|reach)$", "", name)
    match = _TABLE.fullmatch(base)
    return None if match is None else match["suffix"] or ""


def others_of(own: Instance, tables: Iterable[str]) -> tuple[Instance, ...]:
    """Return the other daemons in this namespace, which the names of nftables tables show.

    Their directories are not known from that; `directory_of` reads one from a bridge's alias.
    """
    found = {match["suffix"] or "" for one in tables if (match := _TABLE.fullmatch(one))}
    return tuple(Instance(suffix) for suffix in sorted(found - {own.suffix}))


def described(directory: str) -> str:
    """Name a daemon by the directory of its state."""
    where = f"--state-dir {directory}" if directory else "the default state directory"
    return f"the swarmd with {where}"


def directory_of(alias: str) -> str | None:
    """Read whose bridge it is from its alias; "" is the default directory, None no daemon."""
    if alias == _BRIDGE_ALIAS:
        return ""
    directory = alias.removeprefix(f"{_BRIDGE_ALIAS} of ")
    return directory if directory != alias else None
