"""Chooses the subnets of the daemon's own bridges, and keeps them across reboots.

Firewall rules and the configuration of programs on the node name these subnets, so a bridge gets
another one only if the node has a route or an address in it meanwhile. Everything here blocks.
"""

from __future__ import annotations

import ipaddress
import threading
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path

import msgspec
import structlog

from disk.replace import replace_file
from overlay.gwbridge.ipam import first_free
from overlay.gwbridge.observed import Observed
from proto.errors import reason_of
from proto.networking.subnets import list_clear_pools

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()


class BridgeSubnets:
    """The subnets of one daemon's NAT bridges, by the role of the bridge.

    Attributes:
        of_networks: returns the subnets of user-defined networks, which no bridge may be given.
    """

    def __init__(self, file: Path) -> None:
        """Read the file; without it, or if it is damaged, the subnets are chosen again."""
        self._file = file
        self._lock = threading.Lock()
        self._subnets: dict[str, ipaddress.IPv4Network] = {}
        self.of_networks: Callable[[], Iterable[ipaddress.IPv4Network]] = tuple
        try:
            stored = msgspec.json.decode(file.read_bytes(), type=dict[str, str])
            self._subnets = {role: ipaddress.IPv4Network(text) for role, text in stored.items()}
        except FileNotFoundError:
            return
        except (OSError, ValueError) as error:
            log.warning("bridge_subnets_not_read", path=str(file), error=reason_of(error))

    def all(self) -> tuple[ipaddress.IPv4Network, ...]:
        """Return the subnets, including those of bridges that do not exist since the last boot."""
        return tuple(self._subnets.values())

    def get(self, role: str) -> ipaddress.IPv4Network | None:
        """Return the subnet that a bridge had last."""
        return self._subnets.get(role)

    def put(self, role: str, subnet: ipaddress.IPv4Network | None) -> None:
        """Store or forget a subnet. A full disk must not keep the bridge from working."""
        with self._lock:
            if self._subnets.get(role) == subnet:
                return
            others = {key: value for key, value in self._subnets.items() if key != role}
            self._subnets = others if subnet is None else {**others, role: subnet}
            data = msgspec.json.encode({key: str(value) for key, value in self._subnets.items()})
            try:
                self._file.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
                replace_file(self._file, data)
            except OSError as error:
                log.warning(
                    "bridge_subnets_not_stored", path=str(self._file), error=reason_of(error)
                )


class KeptSubnet:
    """The subnet of one bridge.

    Args:
        subnets: those of all bridges.
        role: the bridge's key in the file.
        candidates: what it may get if it has none yet, in order.
    """

    def __init__(
        self, subnets: BridgeSubnets, role: str, candidates: Sequence[ipaddress.IPv4Network]
    ) -> None:
        self._subnets = subnets
        self._role = role
        self._candidates = candidates

    def choose(self, observed: Observed) -> str:
        """Return the subnet that the bridge has, had or should get; "" if none is free."""
        stored = self._subnets.get(self._role)
        known = [interface.network for interface in observed.bridge_interfaces]
        subnet = first_free([*known, *([stored] if stored else [])], observed.occupied)
        if subnet is None:
            own = [*self._subnets.all(), *self._subnets.of_networks()]
            interfaces = (address.interface for address in observed.addresses)
            outer = [str(one.ip) for one in interfaces if one.network not in own]
            clear = map(ipaddress.IPv4Network, list_clear_pools(map(str, self._candidates), outer))
            subnet = first_free([*clear, *self._candidates], [*observed.occupied, *own])
        return "" if subnet is None else str(subnet)

    def keep(self, subnet: ipaddress.IPv4Network) -> None:
        """Store the subnet that the bridge has now."""
        stored = self._subnets.get(self._role)
        if stored not in {None, subnet}:
            log.warning(
                "bridge_subnet_changed", bridge=self._role, old=str(stored), new=str(subnet)
            )
        self._subnets.put(self._role, subnet)

    def release(self) -> None:
        """Forget the subnet, because the bridge was removed."""
        self._subnets.put(self._role, None)
