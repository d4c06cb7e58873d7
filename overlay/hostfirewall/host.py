"""Finds the host's firewalls, and keeps Swarm's rules in them.

Everything here blocks, and runs in a thread in the node's network namespace. A firewall that cannot
be changed is logged and tried again later; it never stops the node or the other firewalls.
"""

from __future__ import annotations

import contextlib
import shutil
import socket
import subprocess
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import msgspec
import structlog

from overlay.gwbridge.links import rules_generation
from overlay.hostfirewall import firewalld, manager_port_rules, nftables
from overlay.hostfirewall.chains import BaseChain, Openings, names_link, names_user_bridge
from overlay.instance import Instance
from overlay.kernel.conntrack import NETLINK_NETFILTER
from overlay.kernel.netlink import NetlinkSocket
from overlay.kernel.nft import Nft, closing_soon, open_nft
from overlay.kernel.tables import Table
from overlay.vxlan import underlay_rules
from proto.errors import RuntimeFailedError, SwarmError, reason_of
lazy from overlay.hostfirewall import iptables

if TYPE_CHECKING:
    from overlay.hostfirewall.denials.rules import InputChain

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

FIREWALLD_DIR = Path("/etc/firewalld")
PROGRAM_SECONDS_MAX = 120
RETRY_ROUNDS = 10
# How long a start waits for the host's firewalls; a reload of firewalld may take longer.
FIREWALL_SECONDS_MAX = 5.0
"""After a failure, how many calls of `ensure` pass before the next attempt at the latest."""
_PROGRAMS = {"ip": "iptables", "ip6": "ip6tables"}
_FAILURES = (SwarmError, OSError, ValueError)


class Obstacles(msgspec.Struct, frozen=True):
    """What the host's firewalls block.

    Attributes:
        forwarding: chains that drop forwarded packets and have no rule for the bridge, as
            "FAMILY TABLE CHAIN"; the table of iptables-legacy is called "legacy".
        ports: TCP ports that no other machine can connect to, by firewall: "ufw", "firewalld",
            "iptables", or an nftables chain.
    """

    forwarding: tuple[str, ...] = ()
    ports: dict[str, tuple[int, ...]] = {}


class _HostFirewalls(msgspec.Struct, frozen=True):
    """The firewalls of the network namespace.

    Attributes:
        listing: the JSON of `list chains`.
        tables: the filter tables of iptables, by program, such as ip6tables-nft.
        heads: the base chains that were written with nft.
        of_firewalld: the base chains of firewalld.
    """

    listing: str
    tables: dict[str, iptables.FilterTable]
    heads: list[nftables.ChainHead]
    of_firewalld: list[nftables.ChainHead]


class FirewallOpenings:
    """The rules of one NAT bridge in other programs' firewalls. One call may run at a time."""

    def __init__(self, instance: Instance) -> None:
        """Begin without having looked at any firewall."""
        self._instance = instance
        self._seen: tuple[object, ...] | None = None
        self._user_bridges: tuple[str, ...] = ()
        self._failures: dict[str, str] = {}
        self._rounds = 0
        self._is_reload_due = False
        self._denials = Table("inet", instance.denied_table)
        self._denied: set[tuple[str, tuple[int, int]]] = set()
        self._is_opening = False

    def ensure(self, user_bridges: tuple[str, ...] = ()) -> None:
        """Add the rules that are missing; cheap while no firewall has changed.

        With `user_bridges` the rules are for these, and not for the instance's own bridge. If the
        instance opens no firewalls, only their denials are applied.
        """
        self._user_bridges = user_bridges
        self._rounds += 1
        is_retry = bool(self._failures) and self._rounds % RETRY_ROUNDS == 0
        with self._reporting("nftables"):
            with closing_soon(NetlinkSocket(NETLINK_NETFILTER)) as netfilter:
                generation = rules_generation(netfilter)
            links = tuple(name for _, name in socket.if_nameindex() if name.startswith("br-"))
            # iptables-legacy has no generation number, so it is read every time.
            legacy = _legacy_tables()
            if (generation, links, legacy, user_bridges) == self._seen and not is_retry:
                return
            with closing_soon(open_nft()) as nft:
                found = _find(nft, legacy)
                with self._reporting("denied ports"):
                    self._deny(nft, found)
                if self._instance.opens_firewalls:
                    self._open(nft, found, links, is_retry=is_retry)
                elif self._rounds == 1:
                    self._close(nft, found)
            self._seen = None if self._is_opening else (generation, links, legacy, user_bridges)

    def remove(self) -> None:
        """Remove the rules from all firewalls."""
        self._seen = None
        with self._reporting("nftables"), closing_soon(open_nft()) as nft:
            self._denials.ensure(nft, ())
            self._close(nft, _find(nft, _legacy_tables()))

    def _close(self, nft: Nft, found: _HostFirewalls) -> None:
        for program, table in found.tables.items():
            removal = partial(iptables.removal, table, self._instance)
            self._change(program, removal, partial(_restore, program))
        for head in found.heads:
            with self._reporting(head.path):
                chain = nftables.read_chain(head, nft.list_json)
                nft.run(nftables.removal(head, chain, self._instance))
        if found.of_firewalld:
            with self._reporting("firewalld"):
                self._remove_from_firewalld()

    def _deny(self, nft: Nft, found: _HostFirewalls) -> None:
        """Close the published ports that a firewall denies by name."""
        inputs = _read_inputs(nft, found)
        former, self._denied = self._denied, {key for one in inputs for key in one.list_denied()}
        self._is_opening = not former <= self._denied
        if self._is_opening:
            return  # The firewall may be reloading, so a port opens only in the next round.
        chains = []
        if self._denied:
            from overlay.hostfirewall.denials.rules import format_chains  # noqa: PLC0415 -- only then

            openings = Openings(self._instance, user_bridges=self._user_bridges)
            chains = format_chains(inputs, openings)
        if self._denials.ensure(nft, chains):
            log.info("denied_ports_changed", bridge=self._instance.bridge)

    def _open(
        self, nft: Nft, found: _HostFirewalls, links: tuple[str, ...], *, is_retry: bool
    ) -> None:
        port = underlay_rules.port_of(self._instance, found.listing)
        port = port if self._instance.has_peers else None
        notes = Table("inet", self._instance.replication_table).notes()
        manager_ports, members = self._read_members(nft, found.listing)
        openings = Openings(
            *(self._instance, port, links, self._user_bridges, self._proxy_ports()),
            volume_ports=tuple(int(note.split()[1]) for note in notes),
            manager_ports=manager_ports,
            members=members,
        )

        def changes_of(head: nftables.ChainHead) -> str:
            return nftables.changes(head, nftables.read_chain(head, nft.list_json), openings)

        for program, table in found.tables.items():
            changes = partial(iptables.changes, table, openings, _family_of(program))
            self._change(program, changes, partial(_restore, program))
        for head in found.heads:
            self._change(head.path, partial(changes_of, head), nft.run)
        if found.of_firewalld and (is_retry or "firewalld" not in self._failures):
            with self._reporting("firewalld"):
                is_needed = self._needs_members_policy(nft, found, openings)
                self._configure_firewalld(openings, has_members=is_needed)

    def _read_members(
        self, nft: Nft, listing: str
    ) -> tuple[tuple[int, ...] | None, tuple[str, ...]]:
        """Read the manager's ports and the nodes' addresses from the table that protects them."""
        instance = self._instance
        if not instance.has_peers or not manager_port_rules.has_chains(instance, listing):
            return None, ()
        ports = manager_port_rules.listed_ports(
            nft.list_json(manager_port_rules.listened_on(instance))
        )
        return ports, manager_port_rules.read_members(instance, nft.list_json) if ports else ()

    def _needs_members_policy(self, nft: Nft, found: _HostFirewalls, openings: Openings) -> bool:
        """Each new node costs a reload, so there is none where the ports are open anyway."""
        if openings.manager_ports is None:
            return False
        if (FIREWALLD_DIR / firewalld.members_file(self._instance)).exists():
            return True
        heads = (head for head in found.of_firewalld if head.hook == "input")
        chains = (nftables.read_chain(head, nft.list_json) for head in heads)
        return any(chain.blocks_tcp(port) for chain in chains for port in openings.manager_ports)

    def _proxy_ports(self) -> tuple[int, ...] | None:
        """Read the ports of the HTTPS proxy from the note of `overlay.proxy.rules`."""
        notes = Table("inet", self._instance.proxy_table).notes()
        return next((tuple(map(int, note.split()[1:])) for note in notes), None)

    def _change(self, firewall: str, plan: Callable[[], str], run: Callable[[str], None]) -> None:
        with self._reporting(firewall):
            if text := plan():
                run(text)
                log.info("host_firewall_changed", firewall=firewall, bridge=self._instance.bridge)

    def _configure_firewalld(self, openings: Openings, *, has_members: bool) -> None:
        own = FIREWALLD_DIR / firewalld.zone_file(self._instance)
        others = [path.read_text() for path in own.parent.glob("*.xml") if path != own]
        former = firewalld.interfaces_in(own.read_text()) if own.exists() else None
        # A reload drops the runtime settings of other programs, so a new network avoids it.
        is_running = former is not None and bool(openings.user_bridges) and not self._is_reload_due
        files = firewalld.files(openings, others)
        if has_members:
            files[firewalld.members_file(self._instance)] = firewalld.members_policy(openings)
        for name, text in files.items():
            path = FIREWALLD_DIR / name
            if not path.exists() or path.read_text() != text:
                # firewalld watches the directory, and must not read half a file.
                path.parent.mkdir(exist_ok=True)
                path.with_suffix(".new").write_text(text)
                path.with_suffix(".new").replace(path)
                self._is_reload_due = True
        if self._is_reload_due and is_running and former is not None:
            wanted = set(firewalld.unbound(openings, others))
            changes = [f"--change-interface={name}" for name in sorted(wanted - former)]
            changes += [f"--remove-interface={name}" for name in sorted(former - wanted)]
            for change in changes:
                _run(["firewall-cmd", f"--zone={own.stem}", change])
            self._is_reload_due = False
        if self._is_reload_due:
            _run(["firewall-cmd", "--reload"])
            self._is_reload_due = False
            log.info("host_firewall_changed", firewall="firewalld", bridge=self._instance.bridge)

    def _remove_from_firewalld(self) -> None:
        files = firewalld.zone_file, firewalld.policy_file, firewalld.members_file
        names = [file(self._instance) for file in files]
        paths = [path for name in names if (path := FIREWALLD_DIR / name).exists()]
        for path in paths:
            path.unlink()
        if paths:
            _run(["firewall-cmd", "--reload"])

    @contextlib.contextmanager
    def _reporting(self, firewall: str) -> Iterator[None]:
        """Log a failure with a firewall once, and remember it for a retry."""
        try:
            yield
        except _FAILURES as error:
            reason = reason_of(error)
            if self._failures.get(firewall) != reason:
                log.warning(
                    "host_firewall_not_changed",
                    firewall=firewall,
                    reason=reason,
                    remedy="run swarm doctor to see what it blocks",
                )
            self._failures[firewall] = reason
        else:
            self._failures.pop(firewall, None)


def obstacles(
    bridges: Sequence[Instance],
    tcp_ports: Sequence[int],
    family: str = "ip",
    user_bridges: Sequence[str] = (),
) -> Obstacles:
    """Read what the firewalls block, and change nothing.

    Args:
        bridges: the bridges that need forwarding.
        tcp_ports: ports that other nodes have to reach.
        family: by which they connect, "ip" or "ip6".
        user_bridges: the names of the bridges of user-defined networks, which need forwarding too.

    Raises:
        RuntimeFailedError: a firewall cannot be read.
    """
    # The text of each chain that drops forwarded packets, with that of the chains it jumps to.
    dropping: dict[str, str] = {}
    inputs: list[tuple[str, BaseChain]] = []
    with contextlib.closing(open_nft()) as nft:
        found = _find(nft, _legacy_tables())
        for program, table in found.tables.items():
            its_family = _family_of(program)
            if table.chain("forward").drops_by_default:
                kind = "legacy" if program.endswith("legacy") else "filter"
                dropping[f"{its_family} {kind} FORWARD"] = table.text_from("FORWARD")
            if its_family == family:
                is_ufw = any(name.startswith("ufw") for name in table.policies)
                inputs.append(("ufw" if is_ufw else "iptables", table.chain("input")))
        for head in (*found.heads, *found.of_firewalld):
            chain = nftables.read_chain(head, nft.list_json)
            if head.hook == "input" and head.family in {family, "inet"}:
                inputs.append(("firewalld" if head.is_of_firewalld else head.path, chain))
            if head.hook == "forward" and chain.drops_by_default:
                commands = (f"list chain {head.family} {head.table} {name}" for name in chain.rules)
                dropping[head.path] = "".join(map(nft.list_json, commands))
    blocked = {name: tuple(filter(chain.blocks_tcp, tcp_ports)) for name, chain in inputs}
    return Obstacles(
        tuple(
            name
            for name, text in dropping.items()
            if not all(names_link(text, one.bridge) for one in bridges)
            or not all(names_user_bridge(text, name) for name in user_bridges)
        ),
        {name: ports for name, ports in blocked.items() if ports},
    )


def _read_inputs(nft: Nft, found: _HostFirewalls) -> list[InputChain]:
    heads = [head for head in (*found.heads, *found.of_firewalld) if head.hook == "input"]
    tables = {name: table for name, table in found.tables.items() if "INPUT" in table.lines}
    if not heads and not tables:
        return []
    from overlay.hostfirewall.denials import from_iptables, from_nftables  # noqa: PLC0415 -- only then

    return [
        *(from_iptables.read_input(table, _family_of(name)) for name, table in tables.items()),
        *(from_nftables.read_input(head, nft.list_json) for head in heads),
    ]


def list_denied(ports: Iterable[tuple[str, int]]) -> list[tuple[str, int]]:
    """Return those of some protocols and ports that a firewall denies by name, to any client.

    Raises:
        RuntimeFailedError: a firewall cannot be read.
    """
    with contextlib.closing(open_nft()) as nft:
        inputs = _read_inputs(nft, _find(nft, _legacy_tables()))
    denied = {key for chain in inputs for key in chain.list_denied()}
    return sorted(
        (protocol, port)
        for protocol, port in set(ports)
        if any(kind == protocol and low <= port <= high for kind, (low, high) in denied)
    )


def _family_of(program: str) -> str:
    return "ip6" if program.startswith("ip6") else "ip"


def _find(nft: Nft, legacy: dict[str, iptables.FilterTable]) -> _HostFirewalls:
    listing = nft.list_json("list chains")
    heads = nftables.foreign_heads(listing)
    tables = dict(legacy)
    native = [head for head in heads if not head.is_of_iptables and not head.is_of_firewalld]
    for family, name in _PROGRAMS.items():
        builtin = [
            h for h in heads if h.is_of_iptables and (h.family, h.table) == (family, "filter")
        ]
        table = _nft_table(f"{name}-nft") if builtin else None
        if table is None:
            native += builtin
        else:
            tables[f"{name}-nft"] = table
    return _HostFirewalls(
        listing, tables, native, [head for head in heads if head.table == "firewalld"]
    )


def _nft_table(program: str) -> iptables.FilterTable | None:
    """Read the filter table; None if iptables is missing or the table is not of its making."""
    if shutil.which(f"{program}-save") is None:
        return None
    try:
        table = iptables.parse(_run([f"{program}-save", "-t", "filter"]))
    except RuntimeFailedError as error:
        if "incompatible" not in error.message and "Parsing nftables" not in error.message:
            raise
        return None
    # Some versions report an incompatible table in a comment, and succeed.
    return table if table.policies else None


def _legacy_tables() -> dict[str, iptables.FilterTable]:
    """Read the filter tables of iptables-legacy that exist; asking for one would create it."""
    found = {}
    for family, name in _PROGRAMS.items():
        names = Path(f"/proc/thread-self/net/{family}_tables_names")
        program = f"{name}-legacy"
        if names.exists() and "filter" in names.read_text().split() and shutil.which(program):
            found[program] = iptables.parse(_run([f"{program}-save", "-t", "filter"]))
    return found


def _restore(program: str, text: str) -> None:
    _run([f"{program}-restore", "--noflush", "--wait", "10"], text)


def _run(command: list[str], text: str = "") -> str:
    try:
        done = subprocess.run(
            command,
            input=text,
            capture_output=True,
            text=True,
            errors="replace",
            check=False,
            timeout=PROGRAM_SECONDS_MAX,
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        raise RuntimeFailedError(f"cannot run {command[0]}: {reason_of(error)}") from error
    if done.returncode != 0:
        raise RuntimeFailedError(f"{command[0]} failed: {' '.join(done.stderr.split())}")
    return done.stdout
