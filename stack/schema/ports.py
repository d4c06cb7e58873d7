"""Published ports in the short form `8080:80/udp`, for `--publish` and compose files. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, NamedTuple

from proto.errors import InvalidError
from proto.parsing.address import PORT_MAX
from proto.services.choices import PUBLISH_ADDRESS
from proto.services.portaddresses import ADDRESSES_LABEL, format_addresses, read_addresses
from proto.text import printable, whole_number

PROTOCOLS = ("tcp", "udp", "sctp")
MODES = ("ingress", "host")


class Port(NamedTuple):
    """A published port. If `published` is 0, the manager chooses the number.

    `address` is that of the nodes at which it is to answer; "" means all. It is no part of the
    port in the Engine's JSON, but of the service (`common_address`).
    """

    target: int
    published: int = 0
    protocol: str = "tcp"
    mode: str = "ingress"
    address: str = ""

    def engine(self) -> dict[str, object]:
        """Return the port in the Engine's JSON."""
        port: dict[str, object] = {"Protocol": self.protocol, "TargetPort": self.target}
        if self.published:
            port["PublishedPort"] = self.published
        return {**port, "PublishMode": self.mode}


def common_address(addresses: Iterable[str]) -> str | None:
    """Return the address at which all ports of a service are to answer; "" means all addresses.

    None if the ports differ in that, which no service can have.
    """
    found = {PUBLISH_ADDRESS.of({PUBLISH_ADDRESS.label: one}) or "" for one in addresses}
    return None if len(found) > 1 else "".join(found)


def label_ports(ports: Sequence[Mapping[str, Any]]) -> dict[str, str]:
    """Return the labels for the addresses of a stack file's ports, as far as they can."""
    addresses = [port.get("host_ip", "") for port in ports]
    if address := common_address(addresses):
        return {PUBLISH_ADDRESS.label: address}
    keys = list(map(_identify, ports))
    listed = {}
    for port, key, text in zip(ports, keys, addresses, strict=True):
        is_listable = key[1] and keys.count(key) == 1 and port.get("mode") != "host"
        if is_listable and (own := common_address([text])):
            listed[key] = own
    return {ADDRESSES_LABEL: format_addresses(listed)} if listed else {}


def _identify(port: Mapping[str, Any]) -> tuple[str, int]:
    return str(port.get("protocol", "tcp")).lower(), int(port.get("published") or 0)


def check_host_addresses(ports: Iterable[Mapping[str, Any]], labels: Mapping[str, str]) -> None:
    """Refuse a port that a service's labels open on another address than its file names.

    Raises:
        InvalidError: naming the port and the remedy.
    """
    common, address_of = PUBLISH_ADDRESS.of(labels), read_addresses(labels)
    for port in ports:
        wanted = port.get("host_ip", "")
        used = common if port.get("mode") == "host" else address_of(*_identify(port))
        if wanted not in {"", "0.0.0.0", "::", used} and not used.startswith("127."):  # noqa: S104 -- only compared
            raise InvalidError(
                f"port {port.get('published') or port.get('target')} would answer on "
                f"{used or 'all addresses'}, not only on {printable(wanted, 60)}: give all ports "
                "the same IPv4 address, or each its own number in the routing mesh"
            )


def split_host(text: str) -> tuple[str, str]:
    """Split the host's address off a port in the short form."""
    head, colon, _ = text.rpartition(":")
    address, other, published = head.rpartition(":")
    if not colon or not other:
        return "", text
    if ":" in address and not address.startswith("["):
        raise InvalidError(f"invalid IP address: {address}")
    return address.strip("[]"), f"{published}:{text.rpartition(':')[2]}"


def parse_short(text: str) -> list[Port]:
    """Read a value without an address: one `Port` for each, since ranges have several.

    Raises:
        InvalidError: the value is not valid. The message is that of Docker's client.
    """
    mapping, separator, protocol = text.partition("/")
    protocol = protocol.lower() if separator else "tcp"
    published, _, container = mapping.rpartition(":")
    if not container:
        raise InvalidError(f"no port specified: {text}<empty>")
    targets = _range("containerPort", container)
    if protocol not in PROTOCOLS:
        raise InvalidError(f"invalid proto: {protocol}")
    if not published:
        return [Port(target, 0, protocol) for target in targets]
    sources = _range("hostPort", published)
    if len(targets) == 1:
        return [Port(targets[0], source, protocol) for source in sources]
    if len(sources) != len(targets):
        raise InvalidError(
            f"invalid ranges specified for container and host Ports: {container} and {published}"
        )
    return [Port(target, source, protocol) for target, source in zip(targets, sources, strict=True)]


def _range(name: str, text: str) -> range:
    first, separator, last = text.partition("-")
    low, high = whole_number(first), whole_number(last if separator else first)
    if low is None or high is None or not low <= high <= PORT_MAX:
        raise InvalidError(f"invalid {name}: {text}")
    return range(low, high + 1)
