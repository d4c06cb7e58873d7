"""Makes one cluster of a lab's daemons: the first host creates it, the others join in parallel."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import msgspec

from lab.engine import HostEngine
from lab.host import Host
from lab.processes import wait_for
from proto.errors import RuntimeFailedError, SwarmError
from proto.parsing.address import MANAGER_PORT

FORM_SECONDS_MAX = 60.0


class ClusterHost(msgspec.Struct, frozen=True):
    """A host, and the role that it has in the cluster: "manager" or "worker"."""

    host: Host
    role: str

    @property
    def engine(self) -> HostEngine:
        """A client of the host's daemon."""
        return HostEngine(self.host.socket, seconds=FORM_SECONDS_MAX * self.host.slowness)


def begin(first: Host, spec: Mapping[str, object] | None = None) -> dict[str, str]:
    """Create a cluster on a host; return the join token for each role."""
    engine = HostEngine(first.socket, seconds=FORM_SECONDS_MAX * first.slowness)
    request = {
        "ListenAddr": f"0.0.0.0:{MANAGER_PORT}",
        "AdvertiseAddr": first.address,
        "Spec": dict(spec or {}),
    }
    engine("POST", "/swarm/init", request)
    tokens = engine("GET", "/swarm")["JoinTokens"]
    return {"manager": tokens["Manager"], "worker": tokens["Worker"]}


def join(member: ClusterHost, first: Host, tokens: Mapping[str, str]) -> None:
    """Let a host join the cluster of the first host."""
    request = {
        "ListenAddr": f"0.0.0.0:{MANAGER_PORT}",
        "AdvertiseAddr": member.host.address,
        "RemoteAddrs": [f"{first.address}:{MANAGER_PORT}"],
        "JoinToken": tokens[member.role],
    }
    try:
        member.engine("POST", "/swarm/join", request)
    except SwarmError as error:
        raise RuntimeFailedError(f"{member.host.name} could not join: {error.message}") from error


def form(members: Sequence[ClusterHost], spec: Mapping[str, object] | None = None) -> None:
    """Make one cluster of all hosts. On return, all nodes are ready and all managers reachable.

    Raises:
        RuntimeFailedError: this took too long. The message names the hosts that are not ready.
    """
    first, *others = members
    tokens = begin(first.host, spec)
    with ThreadPoolExecutor(max(1, len(others))) as pool:
        for joining in [pool.submit(join, member, first.host, tokens) for member in others]:
            joining.result()
    waiting: list[str] = []

    def is_formed() -> bool:
        waiting[:] = missing(members, first.engine("GET", "/nodes"))
        return not waiting

    try:
        slowness = first.host.slowness
        wait_for(is_formed, "", seconds=FORM_SECONDS_MAX * slowness, poll_seconds=0.05 * slowness)
    except RuntimeFailedError as error:
        raise RuntimeFailedError(f"the cluster is not complete: {'; '.join(waiting)}") from error


def missing(members: Sequence[ClusterHost], nodes: Sequence[Mapping[str, Any]]) -> list[str]:
    """Describe the hosts that are not ready or not reachable yet, each in a few words."""
    by_name = {node["Description"].get("Hostname"): node for node in nodes}
    said: list[str] = []
    for member in members:
        node = by_name.get(member.host.name)
        if node is None:
            said.append(f"{member.host.name} has not joined")
        elif node["Status"]["State"] != "ready":
            said.append(f"{member.host.name} is {node['Status']['State']}")
        elif member.role == "manager":
            reachability = (node.get("ManagerStatus") or {}).get("Reachability", "no manager")
            if reachability != "reachable":
                said.append(f"{member.host.name} is {reachability}")
    return said
