"""Networks that need what a removed one still has."""

from __future__ import annotations

import asyncio

import msgspec
import pytest

from manager.allocator.addresses import AddressAllocator
from manager.allocator.endpoints import allocate_places
from manager.control import Control
from manager.control import networks as module
from manager.dispatcher.networking.networks import KnownNetworks, NetworkDirectory
from manager.store import Store
from proto.errors import ConflictError, DeniedError, InvalidError, PreconditionError
from proto.ids import NodeID, ServiceID, TaskID
from proto.objects import (
    ContainerSpec,
    Network,
    NetworkAddresses,
    NetworkAttachmentConfig,
    NetworkSpec,
    ServiceSpec,
    SubnetConfig,
    Task,
    TaskSpec,
    TaskStatus,
)
from proto.states import TaskState

APP = NetworkSpec(name="app", subnets=(SubnetConfig(subnet="10.1.0.0/24"),))


async def test_a_network_is_made_again_at_once(store: Store, control: Control) -> None:
    """It waits until the containers have left the removed one, whose subnet it has."""
    old = await control.networks.create(APP)
    await control.networks.remove(old)
    creating = asyncio.create_task(control.networks.create(APP))
    done, _ = await asyncio.wait([creating], timeout=0.05)
    assert not done
    await store.update(lambda tx: tx.delete(Network, old))
    new = await creating
    assert control.networks.get("app").id == new


async def test_the_wait_for_a_removed_network_ends(
    control: Control, monkeypatch: pytest.MonkeyPatch
) -> None:
    """If its containers go on, the new one is refused, with the reason."""
    monkeypatch.setattr(module, "REMOVAL_SECONDS_MAX", 0.01)
    await control.networks.remove(await control.networks.create(APP))
    with pytest.raises(ConflictError, match="which nodes are still removing"):
        await control.networks.create(APP)


async def test_a_fixed_address_is_chosen_again_at_once(store: Store, control: Control) -> None:
    """A task that is being stopped gives it up; one that goes on keeps it."""
    network_id = await control.networks.create(APP)
    task = Task(
        id=TaskID("old"),
        service_id=ServiceID("removed"),
        slot=1,
        status=TaskStatus(state=TaskState.RUNNING),
        desired_state=TaskState.RUNNING,
        networks=(NetworkAddresses(network_id=network_id, addresses=("10.1.0.9/24",)),),
    )
    await store.update(lambda tx: tx.create(task))
    place = NetworkAttachmentConfig(target=network_id, driver_options={"swarm.ip": "10.1.0.9"})
    spec = ServiceSpec(
        name="web", task=TaskSpec(container=ContainerSpec(image="web:1"), networks=(place,))
    )
    with pytest.raises(ConflictError, match=r"10\.1\.0\.9 .* is in use"):
        await control.services.create(spec)
    stored = store.view().tasks.get("old")
    assert stored is not None
    ending = msgspec.structs.replace(stored, desired_state=TaskState.REMOVE)
    await store.update(lambda tx: tx.update(ending))
    await control.services.create(spec)


async def test_a_network_with_an_ipv6_subnet_has_ipv6(control: Control) -> None:
    """Whether or not the user asked for IPv6 in general."""
    subnet = SubnetConfig(subnet="fd00:7::/64")
    await control.networks.create(NetworkSpec(name="six", subnets=(subnet,)))
    assert control.networks.get("six").spec.has_ipv6


async def test_a_service_can_be_on_bridge_but_not_on_gwbridge(control: Control) -> None:
    """The reason says what to do, and not that there were no such network."""

    def spec_on(network: str) -> ServiceSpec:
        place = NetworkAttachmentConfig(target=network)
        task = TaskSpec(container=ContainerSpec(image="web:1"), networks=(place,))
        return ServiceSpec(name="web", task=task)

    with pytest.raises(InvalidError, match=r"docker_gwbridge is local to each node .* -d overlay"):
        await control.services.create(spec_on("docker_gwbridge"))
    await control.services.create(spec_on("bridge"))
    service = control.services.get("web")
    assert [place.target for place in service.spec.task.networks] == ["bridge"]
    assert service.endpoint.virtual == ()


LAN = NetworkSpec(name="lan", driver="macvlan", config_from="conf", scope="swarm")


async def test_a_network_that_each_node_makes_has_no_addresses_here(
    store: Store, control: Control
) -> None:
    """Its tasks have places without any, and their nodes are told of the network."""
    network_id = await control.networks.create(LAN)
    place = NetworkAttachmentConfig(target=network_id)
    task = TaskSpec(container=ContainerSpec(image="web:1"), networks=(place,))
    service_id = await control.services.create(ServiceSpec(name="web", task=task))
    service = control.services.get(service_id)
    assert service.endpoint.virtual == ()
    spec = service.spec
    (found,) = allocate_places(
        store.view(), AddressAllocator(store.view()), spec, Task(id=TaskID("one"))
    )
    assert found == NetworkAddresses(network_id=network_id)
    running = Task(
        id=TaskID("one"),
        service_id=service_id,
        spec_version=service.spec_version,
        node_id=NodeID("node"),
        status=TaskStatus(state=TaskState.RUNNING),
        networks=(found,),
    )
    await store.update(lambda tx: tx.create(running))
    told = NetworkDirectory(store.view()).update_for(NodeID("node"), KnownNetworks())
    assert told is not None
    ((lan,), (endpoint,)) = told[0].networks, told[0].endpoints
    assert (lan.driver, lan.config_from, lan.subnets) == ("macvlan", "conf", ())
    assert (endpoint.id, endpoint.addresses) == ("one", ())
    with pytest.raises(PreconditionError, match="in use by service web"):
        await control.networks.remove("lan")


async def test_settings_of_such_a_network_are_the_nodes(control: Control) -> None:
    """Whoever gives some to the managers is told where they belong."""
    subnet = SubnetConfig(subnet="10.1.0.0/24")
    with pytest.raises(DeniedError, match="network lan takes its settings from"):
        await control.networks.create(msgspec.structs.replace(LAN, subnets=(subnet,)))
    with pytest.raises(InvalidError, match="cannot be an ingress network"):
        await control.networks.create(msgspec.structs.replace(LAN, is_ingress=True))
    network_id = await control.networks.create(LAN)
    place = NetworkAttachmentConfig(target=network_id, driver_options={"swarm.ip": "10.1.0.9"})
    task = TaskSpec(container=ContainerSpec(image="web:1"), networks=(place,))
    with pytest.raises(InvalidError, match="where each node assigns addresses itself"):
        await control.services.create(ServiceSpec(name="web", task=task))


async def test_options_of_dockers_networks_are_accepted(control: Control) -> None:
    """Stack files have them; one that is misspelt could leave packets in the clear."""
    options = {"com.docker.network.bridge.name": "b", "encrypted": ""}
    spec = NetworkSpec(name="n", options=options)
    await control.networks.create(spec)
    assert module.note_on(spec) == (
        "network n: these options are ignored in a swarm: com.docker.network.bridge.name"
    )
    assert module.note_on(NetworkSpec(name="n", options={"encrypted": ""})) == ""
    with pytest.raises(InvalidError, match="has the unknown option 'encryptd'"):
        await control.networks.create(NetworkSpec(name="m", options={"encryptd": ""}))
