"""The rules of features that a node can do without, for `required`. Only `swarm doctor` tries them.

Each list has several elements, since nftables treats a set of one as a plain value.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Iterator, Sequence

from msgspec.structs import replace

from overlay.bridges import rules as bridge_rules
from overlay.bridges.options import Bridge, BridgeSubnet
from overlay.bridges.zones import zone_chains
from overlay.gwbridge import isolation_rules
from overlay.gwbridge.links import has_ipv6
from overlay.hostfirewall import manager_port_rules
from overlay.hostfirewall.chains import Openings
from overlay.hostfirewall.denials.rules import InputChain, InputRule, Match, format_chains
from overlay.instance import Instance
from overlay.kernel.tables import Chain, Table
from overlay.names import Owner
from overlay.ports import ipv4_only, range_rules, return_path
from overlay.ports.host_programs import kept_chains
from overlay.ports.localhost import relay_chain
from overlay.ports.ranges import PortRange
from overlay.preflight.required import BACKENDS, GATEWAY, PEER, ROUTE, RuleTrial, from_text
from overlay.proxy import rules as proxy_rules
from overlay.vxlan import underlay_rules
from proto.ids import ContainerID, NetworkID
from proto.objects import Listener
from proto.routing.proxy import ProxyAccess


def list_optional(instance: Instance) -> Iterator[RuleTrial]:
    """Yield the rules of each feature."""
    port, address = instance.data_path_port, PEER.address
    protected = manager_port_rules.Protected(
        ports=(2377,), members=(address,), managers=((address, 2377),)
    )
    yield from_text(
        "limits on the manager's ports", manager_port_rules.table_text(instance, protected)
    )

    source = Match("ip saddr", BACKENDS)
    denial = InputRule("reject", ports=((80, 80), (100, 199)), matches=(source,))
    denials = format_chains([InputChain("input", "inet", {"input": [denial]})], Openings(instance))
    yield _from_chains(
        "ports that a firewall denies", Table("inet", instance.denied_table), denials
    )

    access = ProxyAccess(listening=(80, 443))
    proxy = proxy_rules.chains(instance, PEER, port, access, has_tunnel=False)
    yield _from_chains("the HTTPS proxy", proxy_rules.table(instance), proxy)

    subnets = (BridgeSubnet(gateway=GATEWAY),)
    bridge = Bridge(network_id=NetworkID("trial"), network="trial", name="br-0", subnets=subnets)
    subnets = (BridgeSubnet(gateway=ipaddress.IPv4Interface("172.19.0.1/16")),)
    second = replace(bridge, name="br-1", subnets=subnets, trusted=("eth0", "eth1"))
    yield from_text("bridge networks", bridge_rules.table_text(instance, [bridge, second]))

    span = PortRange(protocol="tcp", first=100, last=199, target=200, backends=BACKENDS)
    spans = [span, replace(span, first=300, last=399)]
    yield RuleTrial("port ranges", lambda nft: range_rules.ensure(instance, nft, spans))
    ranges = range_rules.mesh_chains(instance, {("tcp", span.numbers): ROUTE for span in spans})
    yield _from_chains("port ranges", range_rules.mesh_table(instance), ranges)

    kept = kept_chains([Listener(port=22), Listener(port=25), Listener(port=53, address=address)])
    yield _from_chains("ports that programs use", Table("inet", "swarm_kept"), kept)
    marks = return_path.chains(instance, [GATEWAY.network])
    table = Table("ip", instance.table, only=(marks[0].name,))
    yield _from_chains("clients in a bridge's subnet", table, marks)
    if has_ipv6():
        relay = relay_chain("sw_relay", [span.numbers for span in spans], 1)
        relays = [relay, *ipv4_only.fallback_chains(spans, 1)]
        yield _from_chains("relays from IPv6", ipv4_only.fallback_table(instance.table), relays)

    # All of these need the bridge family, which some kernels lack.
    purpose = "the isolation of containers"
    owners = [
        Owner(ContainerID(str(i) * 64), ipaddress.IPv4Interface(f"{backend}/16"))
        for i, backend in enumerate(BACKENDS)
    ]
    zones = zone_chains([owners], GATEWAY, is_open=True)
    yield _from_chains(purpose, Table("bridge", "swarm_zones"), zones)
    sources = underlay_rules.sources_text(instance, {"sw0": BACKENDS[0]})
    yield from_text(purpose, isolation_rules.table_text(instance), sources)


def _from_chains(purpose: str, table: Table, chains: Sequence[Chain]) -> RuleTrial:
    return RuleTrial(purpose, lambda nft: table.write(nft, chains))
