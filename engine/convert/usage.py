"""The JSON of the routes /usage/v1. Pure."""

from __future__ import annotations

import msgspec


class WireSample(msgspec.Struct, frozen=True, rename="pascal"):
    """What a task uses at a time in seconds since 1970. CPU time counts from its start."""

    i_d: str
    service_i_d: str
    node_i_d: str
    time: float
    c_p_u_nanoseconds: int
    memory_bytes: int
    memory_limit_bytes: int


class WireUsage(msgspec.Struct, frozen=True, rename="pascal"):
    """A sample of each running task, and the IDs of the nodes that have sent none."""

    tasks: list[WireSample]
    unreachable_nodes: list[str]
