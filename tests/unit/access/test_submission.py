"""One call creates, updates or rolls back a service, and returns all its warnings."""

import asyncio

import pytest

from manager.control.deployments.request import Deployment, WantedService
from manager.control.services.submission import Creation, Rollback, Update
from manager.control.stacks.revisions import Origin
from proto.errors import NameConflictError, SequenceConflictError
from proto.images.imagestore import STORE_LABEL
from proto.objects import (
    EndpointSpec,
    FileSpec,
    FileTarget,
    Listener,
    PortConfig,
    RegistryAuth,
    SecretReference,
)
from proto.parsing.names import NAMESPACE_LABEL
from tests.unit.access.conftest import SHOP, replace, spec_of, with_container

MISSPELLED = {"swarm.routes": "example.com"}
LISTENERS = (Listener(protocol="tcp", port=8080, address=""),)
PUBLISHED = replace(
    spec_of(), endpoint=EndpointSpec(ports=(PortConfig(target_port=80, published_port=8080),))
)


async def listen_on(world, *names):
    """Let a program of some nodes use the port of `PUBLISHED`."""
    nodes = map(world.view.nodes.get, names)
    rows = [replace(n, description=replace(n.description, listeners=LISTENERS)) for n in nodes]
    await world.store.update(lambda tx: list(map(tx.update, rows)))


async def test_every_way_to_a_spec_has_the_same_warnings(world):
    """A creation, its repetition, an update and both kinds of rollback."""
    await listen_on(world, "w1")
    submit, spec = world.as_("").services.submit, replace(PUBLISHED, labels=MISSPELLED)
    creation = Creation(spec, world.new_id())
    created = await submit(creation)
    label, port = created.warnings
    assert "did you mean swarm.route?" in label
    assert "8080/tcp on w1; stop the program" in port
    assert await submit(creation) == created
    first = world.service().spec_version
    for kind, argument in ((Rollback, first), (Rollback, None), (Update, spec)):
        await world.update("", change=with_container(image="web:2"))
        assert await submit(kind("web", world.service().version, argument)) == created


@pytest.mark.parametrize(("user", "nodes"), [("", {"m1", "w1"}), ("alice", {"w1"})])
async def test_port_warnings_name_only_nodes_that_the_user_may_list(world, user, nodes):
    """This also holds for the fresh listeners of the leader."""
    await listen_on(world, "w1")
    submit = world.as_(user, SHOP).services.submit
    result = await submit(Creation(PUBLISHED), read_listeners=lambda: {"m1": LISTENERS})
    (warning,) = result.warnings
    assert {name for name in ("m1", "w1", "w2") if name in warning} == nodes


async def test_a_taken_name_is_replaced_by_the_first_free_spare_name(world):
    """Also a hidden service takes a name. Warnings have the name that was chosen."""
    await world.control.services.create(spec_of("web"))
    submit = world.as_("alice", SHOP).services.submit
    creation = Creation(spec_of(labels={"Swarm.Route": "a"}), spare_names=("second", "third"))
    for name in creation.spare_names:
        result = await submit(creation)
        assert result.id == world.service(name).id
        assert result.warnings[0].startswith(f"service {name} has the label")
    with pytest.raises(NameConflictError):
        await submit(creation)


async def test_a_repeated_update_succeeds_only_if_its_change_is_committed(world):
    """The second attempt arrives while the first is still in the log."""
    submit = world.as_("alice", SHOP).services.submit
    await submit(Creation(spec_of()))
    update = Update("web", world.service().version, spec_of(image="web:2"), is_repeat=True)

    async def read_version_after():
        await submit(update)
        return world.service().version

    first, second = await asyncio.gather(read_version_after(), read_version_after())
    assert first == second > update.version
    for other in (
        replace(update, is_repeat=False),
        replace(update, spec=spec_of(image="web:3")),
        replace(update, registry_auth=RegistryAuth(username="alice")),
        replace(update, version=first + 1),
    ):
        with pytest.raises(SequenceConflictError):
            await submit(other)


@pytest.mark.parametrize(
    "container",
    [
        {"secrets": (SecretReference(secret_name="key", file=FileTarget("key")),)},
        {"labels": {STORE_LABEL: "registry"}},
    ],
)
async def test_a_repeated_update_is_recognised_although_the_leader_completes_it(world, container):
    """It adds the versions of secrets, and decides on the image's source itself."""
    control = world.as_("")
    await control.secrets.create(FileSpec(name="key", data=b"sesame"))
    await control.services.submit(Creation(spec_of()))
    update = Update("web", world.service().version, spec_of(image="web:2", **container))
    await control.services.submit(update)
    stored = world.service()
    await control.services.submit(replace(update, is_repeat=True))
    assert world.service() == stored


async def test_a_repeated_update_is_recognised_by_its_request(world):
    """No spec shows it any more. Another request for the same spec is refused."""
    services = world.as_("").services
    await services.submit(Creation(spec_of()))
    labelled = replace(spec_of(), labels={"tier": "front"})
    update = Update("web", world.service().version, labelled, is_repeat=True, request_id="first")
    await services.submit(update)
    await services.submit(Rollback("web", world.service().version))
    stored = world.service()
    await services.submit(update)
    assert world.service() == stored
    with pytest.raises(SequenceConflictError):
        await services.submit(replace(update, request_id="second"))


async def test_a_repeated_update_is_recognised_after_its_rollback(world):
    """It is not made again, and another one is still refused."""
    services = world.as_("").services
    await services.submit(Creation(spec_of()))
    update = Update("web", world.service().version, spec_of(image="web:2"), is_repeat=True)
    await services.submit(update)
    await services.submit(Rollback("web", world.service().version))
    stored = world.service()
    await services.submit(update)
    assert world.service() == stored
    with pytest.raises(SequenceConflictError):
        await services.submit(replace(update, spec=spec_of(image="web:3")))


async def test_a_stack_warns_of_ports_in_use_like_a_service(world):
    """Its warning also names the service."""
    await listen_on(world, "w1", "m1")
    control = world.as_("alice", SHOP)
    spec = replace(PUBLISHED, name="app_web", labels={NAMESPACE_LABEL: "app"})
    deployment = Deployment(stack="app", services=(WantedService(spec),))
    outcome = await control.stacks.deploy(deployment, Origin("alice"), is_dry_run=True)
    (warning,) = (await control.services.submit(Creation(spec))).warnings
    assert list(outcome.warnings) == [f"service app_web: {warning}"]
