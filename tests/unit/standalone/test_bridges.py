"""The decisions about bridge networks: options, validation, names, routes and the resolver."""

import ipaddress

import msgspec
import pytest

from overlay.bridges.options import bridge_of
from overlay.hostfirewall import firewalld, iptables
from overlay.hostfirewall.chains import Openings, names_user_bridge
from overlay.instance import Instance
from proto.errors import ConflictError, InvalidError
from proto.networking.networks import Endpoint, NetworkUpdate
from proto.objects import NetworkSpec, SubnetConfig
from worker.network.addressing import PlaceRequest, new_network, place_request, placed
from worker.standalone import layout
from worker.standalone.dns import difference
from worker.standalone.netchecks import check_endpoint, check_network

PREFIX = "com.docker.network."


def network(*subnets, name="net", **fields):
    """Choose the addresses of a bridge network."""
    spec = NetworkSpec(name=name, driver="bridge", subnets=subnets, **fields)
    return new_network(spec, "0123456789abcdef", (), (), now=0.0)


def on(name, number, *, is_internal=False, has_ipv6=False, **wishes):
    """Describe an interface on the bridge network 10.NUMBER.0.0/24."""
    subnet = SubnetConfig(f"10.{number}.0.0/24")
    found = network(subnet, name=name, is_internal=is_internal, has_ipv6=has_ipv6)
    request = PlaceRequest(name, **wishes)
    return layout.on_bridge(bridge_of(found), placed(found, request, (), frozenset()), request)


def overlay(address="10.9.0.2/24", **fields):
    """Describe an interface on a network of the swarm."""
    return layout.ContainerInterface(
        kind="overlay",
        request=PlaceRequest("far"),
        addresses=(address,),
        is_of_cluster=True,
        **fields,
    )


@pytest.mark.parametrize(
    ("option", "value"),
    [
        *(
            ("bridge.name", text)
            for text in ("a" * 16, 'a" drop', "a/b", "br*", "all", "gwbr", "-x")
        ),
        ("bridge.enable_icc", "no"),
        ("bridge.enable_ip_masquerade", ""),
        ("bridge.default_bridge", "true"),
        *(("bridge.host_binding_ipv4", text) for text in ("host", "fd00::1%eth0", "fe80::1")),
        ("bridge.gateway_mode_ipv6", "open"),
        ("bridge.trusted_host_interfaces", "eth0:a b"),
        ("host_ipv4", "fd00::1"),
        ("container_iface_prefix", "a" * 13),
    ],
)
def test_invalid_options_are_named(option, value):
    """None of these texts reaches a rule or a link's name."""
    with pytest.raises(InvalidError, match=f"invalid option {PREFIX}{option}="):
        bridge_of(network(options={PREFIX + option: value}))


@pytest.mark.parametrize(
    ("subnet", "field"),
    [
        *((SubnetConfig(text), "Subnet") for text in ("fd00::%1/64", "10.0.0.1/24", "x", "::/0")),
        *((SubnetConfig(text), "Subnet") for text in ("127.1.0.0/16", "224.0.0.0/24", "0.0.0.0/0")),
        (SubnetConfig("fd00::/128"), "Subnet"),
        (SubnetConfig(gateway="10.0.0.1"), "Subnet"),
        (SubnetConfig("fd00::/64", gateway="fd00::1%eth0"), "Gateway"),
        (SubnetConfig("fd00::/64", ip_range="fd00::%1/80"), "IPRange"),
        (SubnetConfig("fd00::/64", reserved={"a": "fd00::2%1"}), "AuxiliaryAddresses"),
    ],
)
def test_invalid_subnets_are_named(subnet, field):
    """Python's parser accepts a zone, which nothing after it does."""
    with pytest.raises(InvalidError, match=f"IPAM.Config.{field}"):
        check_network(NetworkSpec(name="net", driver="bridge", subnets=(subnet,)))


@pytest.mark.parametrize(
    ("settings", "field"),
    [
        ({"IPAMConfig": {"IPv6Address": "fd00::7%eth0"}}, "IPv6Address"),
        ({"IPAMConfig": {"IPv6Address": "10.0.0.7"}}, "IPv6Address"),
        ({"IPAMConfig": {"IPv4Address": "10.0.0.7/24"}}, "IPv4Address"),
        ({"IPAMConfig": {"LinkLocalIPs": ["10.0.0.7"]}}, "LinkLocalIPs"),
        ({"Aliases": ["a\nb"]}, "Aliases"),
        ({"DriverOpts": {f"{PREFIX}endpoint.ifname": "../x"}}, "ifname"),
        ({"DriverOpts": {f"{PREFIX}endpoint.sysctls": "kernel.hostname=x"}}, "sysctls"),
    ],
)
def test_invalid_endpoints_are_rejected_but_load(settings, field):
    """A container that an earlier version has stored with them can still be listed."""
    with pytest.raises(InvalidError, match=field):
        check_endpoint("net", settings)
    request = place_request("net", settings)
    assert (request.interface, request.sysctls, request.link_local) == ("", (), ())


def test_addresses_come_from_the_whole_range():
    """As in Docker, the gateway is its first free address, and auxiliary addresses stay free."""
    found = network(SubnetConfig("10.1.0.0/24", "10.1.0.128/30", reserved={"a": "10.1.0.129"}))
    assert found.subnets[0].gateway == "10.1.0.128"
    last = placed(found, PlaceRequest("net"), (), frozenset({"10.1.0.130"}))
    assert last.addresses == ("10.1.0.131/24",)
    with pytest.raises(ConflictError, match="already in use"):
        placed(found, PlaceRequest("net", address="10.1.0.129"), (), frozenset())


@pytest.mark.parametrize(
    ("interfaces", "expected"),
    [
        ([on("b", 1), on("a", 2)], "a"),
        ([on("b", 1, gateway_priority=1), on("a", 2)], "b"),
        ([on("b", 1), on("a", 2, gateway_priority=-1)], "b"),
        ([on("b", 1, has_ipv6=True), on("a", 2)], "b"),
        ([on("b", 1), on("a", 2, is_internal=True, gateway_priority=9)], "b"),
    ],
)
def test_default_routes_and_ports_use_one_network(interfaces, expected):
    """Otherwise replies would leave by another interface than the requests came."""
    assert [link.request.network for link, _ in layout.default_routes(interfaces)] == [expected] * 2
    assert layout.publishing(interfaces, 4).request.network == expected


def test_only_containers_without_a_way_out_get_a_gateway_interface():
    """On macvlan alone, only published ports need it."""
    lan = msgspec.structs.replace(overlay(), kind="parent")
    inner = on("a", 1, is_internal=True)
    cases = ([overlay()], [overlay(), inner], [overlay(), on("a", 1)], [inner], [lan])
    assert [layout.needs_gateway(case, has_ports=False) for case in cases] == [
        True,
        True,
        False,
        False,
        False,
    ]
    assert layout.needs_gateway([lan], has_ports=True)
    assert layout.gateway_interface([overlay(is_internal=True), inner]).is_internal


def test_interfaces_keep_their_names():
    """A chosen name is reserved before others are numbered."""
    interfaces = [on("a", 1), on("b", 2, interface="eth0"), on("c", 3)]
    named = layout.named(interfaces, {"eth1": {"10.3.0.2"}})
    assert [link.name for link in named] == ["eth2", "eth0", "eth1"]


def test_overlapping_networks_exclude_each_other():
    """Managers do not know the subnets of a node's networks for certain."""
    with pytest.raises(ConflictError, match="network a and network far"):
        layout.refuse_overlaps([on("a", 9), overlay()])


def test_the_resolver_is_told_only_what_has_changed():
    """So a start does not take longer with each container."""

    def names(*containers):
        found = (Endpoint(id=key, network_id="n", node_id="", addresses=()) for key in containers)
        return NetworkUpdate(version=0, is_complete=True, endpoints=tuple(found))

    change = difference(names("a", "b"), names("b", "c"))
    assert (change.endpoints, change.removed_endpoints) == (names("c").endpoints, (("n", "a"),))
    assert not change.is_complete
    assert difference(names("a"), names("a")) is None


def test_host_firewalls_accept_user_bridges_but_not_dockers():
    """Their names look alike."""
    own, dockers = "br-0123456789ab", "br-ba9876543210"
    openings = Openings(Instance().of_user_bridges(), None, (own, dockers), (own, "shop0"))
    text = iptables.changes(iptables.parse(":FORWARD DROP [0:0]\n"), openings)
    order = (f"-i {own} -o {own} -j ACCEPT", "-o br-+ -j RETURN", f"-i {own} -j ACCEPT")
    assert sorted(order, key=text.index) == list(order)
    assert dockers not in text
    (zone,) = firewalld.files(openings, ['<interface name="shop0"/>']).values()
    assert firewalld.interfaces_in(zone) == {own}
    assert [names_user_bridge('"br-*"', name) for name in (own, "shop0")] == [True, False]


def test_a_network_without_ipv4():
    """It has no derived subnet either."""
    (subnet,) = bridge_of(
        network(SubnetConfig("fd00:1::/64"), has_ipv4=False, has_ipv6=True)
    ).subnets
    assert subnet.gateway == ipaddress.ip_interface("fd00:1::1/64")
