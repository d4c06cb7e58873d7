"""The option by which a user limits the size of a network's packets."""

from __future__ import annotations

from proto.errors import InvalidError
from proto.objects import NetworkSpec
from proto.text import whole_number

OPTION_MTU = "com.docker.network.driver.mtu"

# Source: RFC 791 sec. 3.1 (the size that every host must accept); RFC 8200 sec. 5.
MTU_MIN, MTU_IPV6_MIN, MTU_MAX = 576, 1_280, 65_535


def mtu_of(spec: NetworkSpec) -> int:
    """Return the largest packet that a network's spec allows, in bytes; 0 if it names no size."""
    mtu = whole_number(spec.options.get(OPTION_MTU, "")) or 0
    return mtu if _least(spec) <= mtu <= MTU_MAX else 0


def check_mtu(spec: NetworkSpec) -> None:
    """Refuse a value of the option that is no size of a packet.

    Raises:
        InvalidError: with the sizes that are possible.
    """
    value = spec.options.get(OPTION_MTU)
    if value is not None and not mtu_of(spec):
        raise InvalidError(
            f"option {OPTION_MTU} of network {spec.name} is {value[:20]!r}: the MTU must be a "
            f"number of bytes from {_least(spec)} to {MTU_MAX}"
        )


def _least(spec: NetworkSpec) -> int:
    return MTU_IPV6_MIN if spec.has_ipv6 else MTU_MIN
