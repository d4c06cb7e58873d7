"""Gathers what `swarm lab ls` shows of a lab."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor

from lab.engine import HostEngine
from lab.host import Host
from lab.lab import Lab
from proto.errors import SwarmError

_ANSWER_SECONDS_MAX = 2.0


def rows(lab: Lab) -> list[list[str]]:
    """Return a row for each host.

    Its columns are the lab, the host's name, address and role, whether host and daemon run, what
    the host is in the swarm, and the hosts from which it is cut off.
    """
    state = lab.state
    switch = lab.switch(state)
    cuts = switch.cuts() if switch.holder is not None and switch.holder.is_alive else set()
    hosts = [(host, lab.host(host.name, state)) for host in state.hosts]
    with ThreadPoolExecutor(max(1, len(hosts))) as pool:
        places = list(pool.map(lambda pair: _place(pair[1]), hosts))
    return [
        [
            *(lab.name, kept.name, kept.address, kept.role),
            *(machine, swarm),
            ",".join(sorted(other for one, other in cuts if one == kept.name)),
        ]
        for (kept, _), (machine, swarm) in zip(hosts, places, strict=True)
    ]


def _place(host: Host) -> tuple[str, str]:
    if not host.is_up:
        return "off", ""
    try:
        if (status := host.daemon_status()) != "running":
            return status, ""
        swarm = _engine(host)("GET", "/info")["Swarm"]
    except SwarmError:
        return "daemon unresponsive", ""
    place = str(swarm.get("LocalNodeState", ""))
    if place == "active":
        place = _standing(host) if swarm.get("ControlAvailable") else "worker"
    return "up", place


def _engine(host: Host) -> HostEngine:
    return HostEngine(host.socket, seconds=_ANSWER_SECONDS_MAX * host.slowness)


def _standing(host: Host) -> str:
    """Return what kind of manager a host is, in the words of `node ls`."""
    engine = _engine(host)
    try:
        node = engine("GET", "/nodes/" + engine("GET", "/info")["Swarm"]["NodeID"])
    except SwarmError:
        return "manager, no quorum"
    status = node.get("ManagerStatus") or {}
    return "leader" if status.get("Leader") else f"manager, {status.get('Reachability', 'unknown')}"
