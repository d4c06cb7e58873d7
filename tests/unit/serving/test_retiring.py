"""The tasks of a service that a deployment removes stop last."""

import pytest
from msgspec.structs import replace

from manager.dispatcher.networking.networks import KnownNetworks, NetworkDirectory
from manager.proxy.table import add_retiring_routes, route_table
from proto.objects import (
    EndpointSpec,
    Mount,
    NetworkAttachmentConfig,
    NetworkSpec,
    PortConfig,
    PortMode,
    RetiringService,
)
from tests.unit.serving.conftest import app, reserve


def _publish(mode=PortMode.INGRESS):
    return EndpointSpec(ports=(PortConfig(target_port=80, published_port=81, publish_mode=mode),))


async def test_removed_service_stops_after_the_update(world):
    """Also one that shares a volume with the updated service."""
    await world.deploy(app("cache", "1", "files"), app("web", "1", "files"))
    world.take_events()
    await world.deploy(app("web", "2", "files"))
    assert world.events == ["stop web 1", "start web 2", "stop cache 1"]
    assert not len(world.view.table(RetiringService))


@pytest.mark.parametrize("end", ["timeout", "removal", "fix", "crash"])
async def test_it_serves_while_its_successor_fails(world, end):
    """It keeps its name, VIP, port and route, also under a new leader."""
    await world.control.networks.create(NetworkSpec(name="net"))
    common = {
        "labels": {"swarm.route": "shop.test:80"},
        "networks": (NetworkAttachmentConfig(target="net"),),
    }
    await world.deploy(app("web", "1", on="w1", endpoint=_publish(), **common))
    await world.deploy(app("site", "crashes", **common))
    assert [row.spec.name for row in world.view.services] == ["site"]
    assert world.list_running("web") == ["1"]
    update, _ = NetworkDirectory(world.view).update_for("w1", KnownNetworks())
    assert {entry.names[0] for entry in update.services if entry.addresses} == {"web", "site"}
    assert [port.weights for port in update.ports] == [(("w1", 1),)]
    (route,) = add_retiring_routes(world.view, route_table(world.view)).routes.values()
    assert [backend.service_name for backend in route.backends] == ["site", "web"]

    if end == "removal":
        await world.remove_stack()
    elif end == "fix":
        await world.deploy(app("site", "2", **common))
    elif end == "crash":
        await world.lose_tasks()
    else:
        world.now += 600
        await world.settle()
    assert world.list_running("web") == []
    assert not len(world.view.table(RetiringService))


@pytest.mark.parametrize(
    ("volumes", "held"),
    [
        (["data"], {}),
        ([], {"endpoint": _publish()}),
        ([], {"endpoint": _publish(PortMode.HOST)}),
        ([], {"resources": reserve(3)}),
    ],
)
async def test_it_stops_at_once_for_what_a_successor_needs(world, volumes, held):
    """The successor need not become healthy for that."""
    await world.deploy(app("db", "1", *volumes, on="w1", **held))
    await world.deploy(app("pg", "unhealthy", *volumes, on="w1", **held))
    assert sorted(world.events[1:]) == ["start pg unhealthy", "stop db 1"]


@pytest.mark.parametrize(
    ("version", "options"), [("missing", {}), ("1", {"resources": reserve(5)})]
)
async def test_it_keeps_its_volume_until_the_successor_is_prepared(world, version, options):
    """The two never run together."""
    await world.deploy(app("db", "1", "data"))
    place = world.locate("db")
    await world.deploy(app("pg", version, "data", **options))
    assert world.take_events() == ["start db 1"]
    await world.deploy(app("pg", "2", "data"))
    assert (world.events, world.locate("pg")) == (["stop db 1", "start pg 2"], place)


def _with_bind(spec):
    mounts = (Mount(type="bind", source="/srv/db", target="/data"),)
    container = replace(spec.task.container, mounts=mounts)
    return replace(spec, task=replace(spec.task, container=container))


@pytest.mark.parametrize("is_slow", [False, True])
async def test_it_keeps_its_bind_mount_until_the_successor_is_prepared(world, is_slow):
    """The two never run together, however long it takes to stop."""
    await world.deploy(_with_bind(app("db", "1")))
    (old,) = world.list_tasks("db")
    await world.deploy(_with_bind(app("pg", "missing")))
    assert world.take_events() == ["start db 1"]
    world.slow = {old.id} if is_slow else set()
    await world.deploy(_with_bind(app("pg", "2")))
    assert world.events == ([] if is_slow else ["stop db 1", "start pg 2"])
    world.slow = set()
    await world.settle()
    assert world.events == ["stop db 1", "start pg 2"]


async def test_it_serves_on_beside_a_service_that_has_shared_its_bind_mount(world):
    """That service need not wait for it."""
    await world.deploy(_with_bind(app("cache", "1")), _with_bind(app("web", "1")))
    world.take_events()
    await world.deploy(_with_bind(app("web", "2")))
    assert world.events == ["stop web 1", "start web 2", "stop cache 1"]


async def test_it_stays_if_the_successor_fits_nowhere(world):
    """Its capacity would not help."""
    await world.deploy(app("web", "1", resources=reserve(3)))
    await world.deploy(app("site", "1", resources=reserve(5)))
    assert world.list_running("web") == ["1"]


async def test_rollback_takes_the_name_back(world):
    """It skips the revisions whose new service has never worked."""
    await world.deploy(app("web", "1"))
    await world.deploy(app("site", "crashes"))
    await world.deploy(app("site", "crashes-2"))
    await world.roll_back()
    assert "stop web 1" not in world.events
    assert world.list_running("web") == ["1"]
    assert not len(world.view.table(RetiringService))


async def test_protected_service_is_not_served_by_an_open_route(world):
    """Only the successor was meant to be public."""
    await world.deploy(app("web", "1", labels={"swarm.route": "shop.test:80,allow=10.0.0.0/8"}))
    await world.deploy(app("site", "unhealthy", labels={"swarm.route": "shop.test:80"}))
    (route,) = add_retiring_routes(world.view, route_table(world.view)).routes.values()
    assert [backend.service_name for backend in route.backends] == ["site"]


async def test_it_stays_if_the_successor_does_not_listen(world):
    """That revision has failed."""
    await world.deploy(app("web", "1"))
    await world.deploy(app("site", "deaf"))
    assert world.list_running("web") == ["1"]
    assert world.control.stacks.history("shop")[0].has_failed


async def test_service_with_more_tasks_than_one_pass_removes_serves_on(world, monkeypatch):
    """All of them stop once the successor runs."""
    monkeypatch.setattr("manager.orchestrator.draft.LEFTOVERS_MAX", 2)
    await world.deploy(app("web", "1", replicas=3))
    await world.deploy(app("site", "crashes"))
    assert world.list_running("web") == ["1"] * 3
    await world.deploy(app("site", "2"))
    assert (world.list_running("web"), world.list_running("site")) == ([], ["2"])
