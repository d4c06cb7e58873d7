"""The image and the restart policy that the leader gives a project's services."""

import pytest
from msgspec.structs import replace

from engine.convert.service import is_from_file, service_spec_to_json
from manager.control.deployments.request import Deployment, WantedService
from manager.control.stacks.defaults import hold_database
from manager.control.stacks.revisions import Origin
from proto.deployments.stacks import IMAGE_LABEL
from proto.errors import InvalidError
from proto.objects import Mount, RestartCondition, StackProject, VolumeContent
from proto.services.portaddresses import (
    ADDRESSES_LABEL,
    check_addresses,
    format_addresses,
    read_addresses,
)
from tests.unit.access.conftest import with_container
from tests.unit.volumes.conftest import service


async def deploy(world, *specs, project=StackProject(), **options):  # noqa: B008 -- frozen
    """Deploy a project, and return the warnings."""
    services = tuple(WantedService(spec, **options) for spec in specs)
    wanted = Deployment(stack="shop", services=services, project=project, is_confirmed=True)
    outcome = await world.control.stacks.deploy(wanted, Origin())
    await world.settle()
    return outcome.warnings


def resolved(spec, digit):
    """Return a spec whose tag a registry has resolved."""
    spec = with_container(image=f"postgres:latest@sha256:{digit * 64}")(spec)
    return replace(spec, labels={**spec.labels, IMAGE_LABEL: "postgres"})


async def test_only_a_service_with_data_keeps_its_image(world):
    """Until a pull is asked for."""
    specs = [service("db", "rows", on="w1"), service("cache", "empty", on="w1"), service("web")]

    def list_digits():
        return [world.service(spec.name).spec.task.container.image[-1] for spec in specs]

    await deploy(world, *(resolved(spec, "1") for spec in specs), holds_image=True)
    await world.fill("w1", "rows")
    await world.fill("w1", "empty", VolumeContent.EMPTY)
    newer = [resolved(spec, "2") for spec in specs]
    (note,) = await deploy(world, *newer, holds_image=True)
    assert "service db has data, so it keeps its image; postgres is now sha256:222222222222" in note
    assert list_digits() == ["1", "2", "2"]
    await deploy(world, *newer)
    assert list_digits() == ["2", "2", "2"]


async def test_outside_a_project_only_a_database_keeps_its_image(world):
    """Also with `docker stack deploy`, but not with a client that has read the spec back."""
    mounts = (Mount(source="rows", target="/var/lib/postgresql/data"),)
    specs = [
        with_container(mounts=mounts)(service("db", on="w1")),
        service("app", "files", on="w1"),
    ]
    for digit in "12":
        await deploy(
            world, *(resolved(spec, digit) for spec in specs), project=None, holds_image=True
        )
        await world.fill("w1", "rows")
        await world.fill("w1", "files")
    assert [world.service(spec.name).spec.task.container.image[-1] for spec in specs] == ["1", "2"]
    held, note = hold_database(world.view, resolved(specs[0], "2"), world.service("db"))
    assert (held.task.container.image[-1], "service update --image postgres db" in note) == (
        "1",
        True,
    )


async def test_existing_service_keeps_its_restart_policy(world):
    """Only a new one ends when it succeeds, and no deployment replaces a task for that."""
    old, new = (replace(service(name), left_out=("TaskTemplate.RestartPolicy",)) for name in "ab")
    await deploy(world, old, project=None)
    await deploy(world, old, new)
    tasks = {task.id for task in world.view.tasks}
    await deploy(world, old, new)
    conditions = [world.service(name).spec.task.restart.condition for name in "ab"]
    assert conditions == [RestartCondition.ANY, RestartCondition.ON_FAILURE]
    assert {task.id for task in world.view.tasks} == tasks
    assert len(tasks) == 2


def test_ports_that_the_label_does_not_list_have_the_common_address():
    """Consecutive ones are written as a range."""
    addresses = {
        ("tcp", 80): "",
        ("tcp", 81): "",
        ("tcp", 82): "192.0.2.1",
        ("udp", 83): "192.0.2.1",
    }
    text = format_addresses(addresses)
    assert text == "80-81/tcp=*,82/tcp=192.0.2.1,83/udp=192.0.2.1"
    address_of = read_addresses({ADDRESSES_LABEL: text, "swarm.publish.address": "127.0.0.1"})
    assert {key: address_of(*key) for key in addresses} == addresses
    assert address_of("udp", 80) == "127.0.0.1"
    for wrong in ("80=*", "80/tcp=999.1.1.1", ""):
        with pytest.raises(InvalidError, match=ADDRESSES_LABEL):
            check_addresses({ADDRESSES_LABEL: wrong})


def test_only_dockers_deployment_is_taken_for_a_file():
    """`service update` sends back what the API has shown, and may upgrade a database."""
    spec = replace(service("db"), labels={IMAGE_LABEL: "postgres"})
    shown = service_spec_to_json(spec)
    assert not is_from_file(shown)
    del shown["TaskTemplate"]["ContainerSpec"]["Isolation"]
    assert is_from_file(shown)
    assert not is_from_file(shown | {"Labels": {}})
