"""Compares what the kernels of all nodes hold with what the managers told them.

Reads with `ip`, `bridge` and `nft`, and works out by itself what there ought to be, so that a
mistake in `overlay` shows here even where no packet meets it.
"""

from __future__ import annotations

import ipaddress
import json
from typing import TYPE_CHECKING, Any

from overlay.api import Attachment
from overlay.loadbalancer.service_rules import assigned
from proto.networking.networks import Endpoint
from tests.netns.overlay.shell import sh

if TYPE_CHECKING:
    from tests.netns.overlay.hosts import Cluster, Host

Facts = dict[str, Any]


def differences(cluster: Cluster) -> list[str]:
    """List what differs, each with what there is and what there ought to be."""
    found: list[str] = []
    for host in cluster.members:
        for wanted, present in (
            (_wanted_networks(cluster, host), _networks(host)),
            (_wanted_services(cluster, host), _services(host)),
            (_wanted_node(cluster, host), _node(host)),
        ):
            found += [
                f"{host.id} {key}: has {present.get(key)}, ought to have {wanted.get(key)}"
                for key in sorted(wanted.keys() | present.keys())
                if wanted.get(key) != present.get(key)
            ]
    return found


def _listing(text: str) -> list[Any]:
    return list(json.loads(text or "[]"))


def _mac(endpoint: Endpoint) -> str:
    packed = min((ipaddress.ip_address(one).packed for one in endpoint.addresses), key=len)
    return (("02:42:" if len(packed) == 4 else "02:43:") + packed[-4:].hex(":")).lower()


# --- the networks' namespaces ---


def _wanted_networks(cluster: Cluster, host: Host) -> Facts:
    addresses = {one.id: one.address for one in cluster.members}
    wanted: Facts = {}
    for network in cluster.networks.values():
        here = [one.container_id for one, its in host.running.values() if network.id in its]
        if not here:
            continue
        far = [
            one
            for one in cluster.endpoints.values()
            if one.network_id == network.id and one.node_id in addresses.keys() - {host.id}
        ]
        name = f"1-{network.id[:10]}"
        wanted[f"{name} links"] = sorted(
            ["br0", f"vx{network.vni}", *(f"sw{one[:12]}" for one in here)]
        )
        wanted[f"{name} frames"] = {_mac(one): addresses[one.node_id] for one in far}
        wanted[f"{name} neighbours"] = {
            address: _mac(one) for one in far for address in one.addresses
        }
    return wanted


def _networks(host: Host) -> Facts:
    found: Facts = {}
    for name in host.namespaces():
        namespace = host.run / name
        up = [one for one in _listing(sh("ip -j link", namespace)) if "UP" in one["flags"]]
        found[f"{name} links"] = sorted(one["ifname"] for one in up if one["ifname"] != "lo")
        found[f"{name} frames"] = {
            one["mac"]: one["dst"]
            for one in _listing(sh("bridge -j fdb", namespace))
            if "dst" in one
        }
        found[f"{name} neighbours"] = {
            one["dst"]: one["lladdr"]
            for one in _listing(sh("ip -j neigh show nud permanent", namespace))
        }
    return found


# --- the containers' rules ---


def _wanted_services(cluster: Cluster, host: Host) -> Facts:
    wanted: Facts = {}
    for attachment, networks in host.running.values():
        for service in cluster.services.values():
            if service.network_id not in networks:
                continue
            serving = [
                address
                for one in cluster.endpoints.values()
                if (one.network_id, one.service_id) == (service.network_id, service.id)
                and one.is_serving
                for address in one.addresses
            ]
            for virtual in service.addresses:
                backends = sorted(one for one in serving if (":" in one) == (":" in virtual))
                if service.has_affinity:
                    client = cluster.endpoints[service.network_id, attachment.container_id]
                    backends = list(assigned(client.addresses[0], backends))
                wanted[_service(attachment, virtual)] = (len(backends), backends)
    return wanted


def _services(host: Host) -> Facts:
    found: Facts = {}
    for attachment, networks in host.running.values():
        if not networks:
            continue
        table = _listing_of(sh("nft -j list table inet swarm_services", attachment.netns_path))
        for suffix in "46":
            backends: dict[str, list[str]] = {}
            for key, backend in table[f"sw_backends{suffix}"]:
                backends.setdefault(key["concat"][0], []).append(backend)
            for virtual, verdict in table[f"sw_services{suffix}"]:
                count = int(verdict["goto"]["target"].partition("-")[2] or 0)
                found[_service(attachment, virtual)] = (count, sorted(backends.pop(virtual, [])))
            found |= {_service(attachment, key): ("unused", one) for key, one in backends.items()}
    return found


def _service(attachment: Attachment, virtual: str) -> str:
    return f"container {attachment.address}, service {virtual}"


def _listing_of(text: str) -> dict[str, list[Any]]:
    """Give the elements of a table's maps and sets by name."""
    items = json.loads(text)["nftables"]
    found = [item.get("map") or item.get("set") for item in items]
    return {one["name"]: one.get("elem", []) for one in found if one}


# --- the node's own namespace ---


def _wanted_node(cluster: Cluster, host: Host) -> Facts:
    wanted: Facts = {
        "members": sorted(one.address for one in cluster.members),
        "containers without the bridge": [],
    }
    if cluster.ports:
        wanted["ports"] = sorted(f"{protocol} {number}" for number, protocol in cluster.ports)
        wanted["mesh"] = sorted(one.address for one in cluster.members if one is not host)
    return wanted


def _node(host: Host) -> Facts:
    sets = _listing_of(host.sh("nft -j list table inet swarm_overlay"))
    members = sets["sw_nodes4"] + sets["sw_nodes6"]
    ports = host.sh("ip -br link show master gwbr up")
    found: Facts = {
        "members": sorted(members),
        "containers without the bridge": [one for one in host.running if one[:12] not in ports],
    }
    if "swmesh" in host.sh("ip link"):
        table = _listing_of(host.sh("nft -j list table ip swarm_mesh"))
        found["ports"] = sorted(" ".join(map(str, one["concat"])) for one in table["sw_published"])
        entries = _listing(host.sh("bridge -j fdb show dev swmesh"))
        found["mesh"] = sorted(one["dst"] for one in entries if "dst" in one)
    return found
