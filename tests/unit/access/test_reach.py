"""What the leader stores and tells the nodes about the reach of users' containers."""

import pytest
from msgspec.structs import replace

from engine.convert.swarm import cluster_to_json, swarm_to_json
from manager.dispatcher.machine import _encode_reach
from manager.dispatcher.networking.reach import build_policy
from manager.doctor.consequences import check_reach
from manager.store.migrations.table import convert_state
from proto.errors import InvalidError, NotFoundError
from proto.levels import FEATURE_LEVEL, PREVIOUS_LEVEL
from proto.objects import (
    EndpointSpec,
    Listener,
    Mount,
    PortConfig,
    ProxySettings,
    Service,
    ownership_of,
)
from tests.unit.access.conftest import BANK, SHOP, World, spec_of, with_container


async def start(level=FEATURE_LEVEL):
    """Return a cluster in which alice has the services web and api."""
    world = await World().start(level)
    for path in (SHOP, BANK):
        await world.collection(path)
    await world.user("alice")
    await world.grant("alice", "restricted-control", SHOP)
    for name in ("web", "api"):
        await world.as_("alice", SHOP).services.create(spec_of(name))
    return world


async def allow(world, name, *destinations):
    """Do what `swarm update --reach` does."""
    cluster = world.view.cluster
    spec = replace(cluster.spec, reach={name: destinations})
    await world.control.cluster.update(cluster.version, spec)


def list_allowed(world, name):
    """Return what the nodes let a service reach."""
    service = world.service(name)
    collection = ownership_of(service.spec.task).collection
    return build_policy(world.view).list_allowed(collection, service.id)


def list_failing(world):
    """Return the services for which doctor fails."""
    return [c.what.split()[1] for c in check_reach(world.view) if c.grade == "failure"]


async def test_entries_add_up_and_stay_until_they_are_changed():
    """Users do not see them, and a command of `swarm run` has those of its service."""
    world = await start()
    await allow(world, "web", "nodes:5432")
    await allow(world, "/Shared", "[fd00::1]:80-90")
    await allow(world, BANK, "nodes")
    await world.update("alice", change=with_container(image="web:2"))
    assert list_allowed(world, "web") == ("[fd00::1]:80-90", "nodes:5432")
    assert list_allowed(world, "api") == ("[fd00::1]:80-90",)
    run = Service(id="run", spec=spec_of("run"), run_of=world.service().id)
    await world.store.update(lambda tx: tx.create(run))
    assert build_policy(world.view).allowed["run"] == ("nodes:5432",)
    cluster = replace(world.view.cluster, root_ca_certificate_pem="")
    assert BANK in str(swarm_to_json(cluster))
    assert BANK not in str(cluster_to_json(cluster))
    await allow(world, "/Shared")
    assert list_allowed(world, "api") == ()
    assert len(list(check_reach(world.view))) == 2


@pytest.mark.parametrize(
    "text", ["", "db", "nodes:0", "nodes:9-8", "nodes:70000", "10.0.0.1/8", "fe80::1%x", "1.2.3.4:"]
)
async def test_invalid_destination_is_refused(text):
    """So is a name that does not exist."""
    world = await start()
    with pytest.raises(InvalidError, match="invalid destination"):
        await allow(world, "web", text)
    for name in ("gone", "/Shared/gone"):
        with pytest.raises(NotFoundError):
            await allow(world, name, "nodes")


async def test_existing_service_keeps_the_nodes_until_an_administrator_decides():
    """Also one that a user takes over later. Link-local addresses decide nothing."""
    world = await start(PREVIOUS_LEVEL)
    await world.as_("", SHOP).services.create(spec_of("own"))
    assert _encode_reach(world.view) == b""
    await world.store.update(lambda tx: convert_state(tx, FEATURE_LEVEL))
    await world.as_("alice", SHOP).services.create(spec_of("new"))
    await world.update("alice", change=with_container(image="web:2"))
    assert list_failing(world) == ["api", "web"]
    assert [list_allowed(world, name) for name in ("web", "new")] == [("nodes",), ()]
    await allow(world, SHOP, "169.254.77.77")
    await allow(world, "web", "nodes:5432")
    assert list_failing(world) == ["api"]
    await allow(world, "/")
    assert list_allowed(world, "api") == ("169.254.77.77",)
    await world.update("alice", "own", change=with_container(image="web:2"))
    assert list_failing(world) == ["own"]
    assert "nodes" in list_allowed(world, "own")


async def test_administrators_mount_does_not_open_the_nodes():
    """The code is still the user's."""
    world = await start()
    for target in ("/a", "/b"):
        await world.update("", change=with_container(mounts=(Mount(source="v", target=target),)))
        ownership = ownership_of(world.service().spec.task)
        assert (ownership.has_host_access, ownership.reaches_nodes) == (True, False)


async def test_publishing_a_programs_port_does_not_open_it():
    """The proxy and standalone containers are no such programs."""
    world = await start()
    listeners = (
        *(Listener(port=port) for port in (22, 443)),
        Listener(port=9100, address="0.0.0.0"),
        Listener(port=9101, address="127.0.0.1"),
        Listener(port=9102, is_container=True),
    )
    node = world.view.nodes.get("w1")
    addresses = ("192.0.2.1", "2001:db8::1")
    node = replace(
        node, description=replace(node.description, addresses=addresses, listeners=listeners)
    )
    await world.store.update(lambda tx: [tx.update(node), tx.create(ProxySettings())])
    ports = tuple(PortConfig(target_port=80, published_port=n) for n in (9100, 9101))
    await world.update("alice", change=lambda s: replace(s, endpoint=EndpointSpec(ports=ports)))
    policy = build_policy(world.view)
    assert policy.ports == (("tcp", 80, 80), ("tcp", 443, 443), ("tcp", 9100, 9102))
    assert policy.programs == (("192.0.2.1", "tcp", 9100),)
    assert policy.addresses == ("192.0.2.1/32", "2001:db8::1/128")
