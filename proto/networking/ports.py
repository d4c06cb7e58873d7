"""Lets a service keep its allocated port numbers when its spec changes. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

import msgspec

from proto.objects import PortConfig, PortMode


def with_allocated_numbers(
    ports: Sequence[PortConfig], allocated: Iterable[PortConfig], *, is_kind_enough: bool = False
) -> tuple[PortConfig, ...]:
    """Give ports without a published number the numbers that the service already has.

    A port gets the number of the allocated port that is the same in everything else. Ports of mode
    host get no number here: each node chooses one for each of its tasks.

    Args:
        ports: the ports of the service's spec.
        allocated: the ports that the service has now. Each number is used once, and none that
            `ports` already contains.
        is_kind_enough: if no allocated port is the same, use the first one that is left with the
            same protocol and mode, although its target port is another.

    Returns:
        The ports in their order; a port for which no number is left keeps 0.
    """
    named = {(port.protocol, port.published_port) for port in ports if port.published_port}
    spare = [port for port in allocated if (port.protocol, port.published_port) not in named]
    numbered: list[PortConfig] = []
    for port in ports:
        chosen = port
        if not port.published_port and port.publish_mode is PortMode.INGRESS:
            found = [one for one in spare if _is_like(one, port)]
            if is_kind_enough:
                found += [one for one in spare if _is_same_kind(one, port)]
            if found:
                spare.remove(found[0])
                chosen = msgspec.structs.replace(port, published_port=found[0].published_port)
        numbered.append(chosen)
    return tuple(numbered)


def _is_like(allocated: PortConfig, port: PortConfig) -> bool:
    return msgspec.structs.replace(allocated, published_port=0) == port


def _is_same_kind(allocated: PortConfig, port: PortConfig) -> bool:
    return (allocated.protocol, allocated.publish_mode) == (port.protocol, port.publish_mode)
