"""Networks of the swarm that each node makes by settings of its own."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
from structlog.testing import capture_logs

from proto.errors import InvalidError, NotFoundError
from proto.ids import ContainerID, NetworkID, NodeID, TaskID, container_id_of
from proto.networking.networks import Endpoint, NetworkUpdate, OverlayNetwork, ParentLink
from proto.objects import Network, NetworkSpec, SubnetConfig
from worker.network.nodemade import NodeMadeNetworks

LAN, APP = NetworkID("lan-id"), NetworkID("app-id")
HERE, ELSEWHERE = container_id_of(TaskID("here")), container_id_of(TaskID("elsewhere"))


def settings(name: str = "conf", subnet: str = "10.0.0.0/24", **fields: Any) -> Network:
    """Make a network that only holds settings, unless another driver is given."""
    fields = {"driver": "null", "is_config_only": True} | fields
    subnets = (SubnetConfig(subnet=subnet, ip_range="10.0.0.64/29"),)
    spec = NetworkSpec(name=name, subnets=subnets, options={"parent": "eth0"}, **fields)
    return Network(id=NetworkID(name), spec=spec, subnets=subnets)


def told(**fields: Any) -> NetworkUpdate:
    """Write what managers say: tasks on two nodes, on such a network and an overlay network."""
    lan = OverlayNetwork(
        id=LAN, name="lan", vni=0, subnets=(), driver="macvlan", config_from="conf"
    )
    app = OverlayNetwork(id=APP, name="app", vni=4097, subnets=())
    tasks = (("here", "n1"), ("elsewhere", "n2"))
    endpoints = [
        Endpoint(id=one, network_id=LAN, node_id=NodeID(node), addresses=(), names=(one,))
        for one, node in tasks
    ]
    update = {"version": 1, "networks": (lan, app), "endpoints": tuple(endpoints), **fields}
    return NetworkUpdate(**update)


async def test_a_node_completes_what_the_managers_say(tmp_path: Path) -> None:
    """With its subnet and parent link, and with the addresses of its own containers alone."""
    own = [settings()]
    networks = NodeMadeNetworks(tmp_path / "places.json", lambda: own)
    seen = networks.completed(told())
    lan, app = seen.networks
    assert lan.parent == ParentLink(driver="macvlan", name="eth0", mode="bridge")
    assert (lan.subnets[0].cidr, app.subnets, seen.endpoints) == ("10.0.0.0/24", (), ())

    place = networks.place(HERE, LAN)
    assert place.addresses == ("10.0.0.65/24",)
    assert networks.place(HERE, LAN) == place
    alone = ContainerID("c" * 64)
    assert networks.place(alone, LAN, ("10.0.0.99",)).addresses == ("10.0.0.99/24",)
    networks.release(alone)
    occupied = frozenset({"10.0.0.66"})
    assert networks.place(alone, LAN, (), occupied).addresses == ("10.0.0.67/24",)
    networks.release(alone)
    (endpoint,) = networks.announced([LAN]).endpoints
    assert (endpoint.id, endpoint.addresses, endpoint.names) == ("here", ("10.0.0.65",), ("here",))
    assert networks.completed(told()).endpoints == (endpoint,)

    assert (networks.users_of("conf"), networks.users_of("other")) == (["lan"], [])
    await networks.save()
    later = NodeMadeNetworks(tmp_path / "places.json", lambda: own)
    later.adopt([HERE])
    assert later.completed(told()).endpoints == (endpoint,)
    assert later.place(ELSEWHERE, LAN).addresses == ("10.0.0.66/24",)
    later.adopt([ELSEWHERE])
    assert not later.has(HERE)
    assert later.place(HERE, LAN).addresses == ("10.0.0.65/24",)


def test_a_node_without_the_settings_has_no_part(tmp_path: Path) -> None:
    """As soon as it has them, containers may join."""
    own: list[Network] = []
    networks = NodeMadeNetworks(tmp_path / "places.json", lambda: own)
    assert [one.id for one in networks.completed(told()).networks] == [APP]
    with pytest.raises(NotFoundError, match='configuration network "conf" does not exist on this'):
        networks.place(HERE, LAN)
    own.append(settings())
    own.append(settings("other", is_config_only=False, driver="bridge"))
    with pytest.raises(InvalidError, match="overlap"):
        networks.place(HERE, LAN)
    del own[1]
    assert networks.place(HERE, LAN).addresses == ("10.0.0.65/24",)
    (network,) = networks.announced([LAN]).networks
    assert network.name == "lan"


def test_a_damaged_file_is_mentioned(tmp_path: Path) -> None:
    """Addresses that are in use may be given out again, and somebody has to know why."""
    file = tmp_path / "places.json"
    file.write_text("{")
    with capture_logs() as logs:
        networks = NodeMadeNetworks(file, list)
    assert [one["event"] for one in logs] == ["container_places_lost"]
    assert not networks.has(HERE)
