"""Ways to more rights that do not go through the template that a user sends."""

import pytest

from manager.control.services.submission import Rollback
from manager.control.stacks.revisions import Origin
from manager.dispatcher.files import file_update
from proto.errors import DeniedError, PreconditionError
from proto.objects import (
    ConfigReference,
    EndpointSpec,
    FileSpec,
    FileTarget,
    ManagerStatus,
    Mount,
    PortConfig,
    RegistryAuth,
    ReplicatedMode,
    Task,
    UpdateConfig,
    ownership_of,
)
from proto.parsing.names import NAMESPACE_LABEL
from proto.sessions.assignments import registry_auth_id
from proto.states import TaskState
from tests.unit.access.conftest import SHOP, replace, spec_of, with_container
from tests.unit.access.test_services import HOST_ROOT, collection_of, nodes_of, with_secret
from tests.unit.access.test_stacks import deploy, deployment

AUTH = RegistryAuth(username="operator", password="sesame")
OWN, OTHER = "registry.test/shop/web:1", "registry.test/bank/ledger:1"


async def assign(world):
    """Give w1 a task of the service's present version."""
    service = world.service()
    task = Task(
        id=world.new_id(),
        service_id=service.id,
        spec_version=service.spec_version,
        slot=service.spec_version,
        node_id="w1",
        desired_state=TaskState.RUNNING,
    )
    task = replace(task, status=replace(task.status, state=TaskState.ASSIGNED))
    await world.store.update(lambda tx: tx.create(task))


def sent_to_node(world):
    """Return the IDs of the contents that w1 gets."""
    update = file_update(world.view, "w1", frozenset())
    return {content.id for content in update[0].contents} if update else set()


async def test_stored_credentials_stay_with_their_repository(world):
    """Otherwise a user could pull all that the administrator's account may read."""
    await world.as_("", SHOP).services.create(spec_of(image=OWN), registry_auth=AUTH)
    await assign(world)
    for_administrator = {registry_auth_id(world.service().id, OWN)}
    await world.update("alice", change=with_container(image=OTHER))
    assert world.service().registry_auth is None
    await assign(world)
    assert sent_to_node(world) == for_administrator
    wanted = registry_auth_id(world.service().id, OTHER, world.service().spec.task.ownership)
    assert wanted not in for_administrator


async def test_credentials_follow_a_new_tag_and_an_administrators_image(world):
    """These are the usual updates."""
    await world.as_("", SHOP).services.create(spec_of(image=OWN), registry_auth=AUTH)
    await world.update("alice", change=with_container(image=OWN + ".1"))
    await assign(world)
    service = world.service()
    assert sent_to_node(world) == {registry_auth_id(service.id, OWN, service.spec.task.ownership)}
    await world.update("", change=with_container(image=OTHER))
    assert world.service().registry_auth == AUTH


async def test_an_earlier_version_gets_no_later_credentials(world):
    """A user may have named the other repository before there were any."""
    await world.as_("alice").services.create(spec_of(image=OTHER))
    first = world.service().spec_version
    await world.as_("").services.update(
        "web", world.service().version, spec_of(image=OWN), registry_auth=AUTH
    )
    await world.as_("alice").services.submit(Rollback("web", world.service().version, first))
    assert world.service().registry_auth is None


async def test_a_restored_service_keeps_its_authors_limits(world):
    """An administrator's rollback of a stack creates the services that were pruned since."""
    wanted = deployment(mounts=(Mount("volume", "bank_data", "/data"),))
    await deploy(world, "alice", wanted)
    before = ownership_of(world.service("app_web").spec.task)
    await deploy(world, "alice", replace(deployment(), services=(), prunes=True))
    await world.as_("").stacks.roll_back("app", 1, {}, Origin("root"))
    assert ownership_of(world.service("app_web").spec.task) == before
    assert nodes_of(world, "app_web") == ["w1", "w2"]


async def set_key(world, by, data):
    """Change the content of the secret `key`."""
    version = world.control.secrets.get("key").version
    await world.as_(by).secrets.update("key", version, FileSpec("key", data=data))


@pytest.mark.parametrize(
    "strong", [{"mounts": HOST_ROOT}, {"labels": {"swarm.api.account": "proxy"}}]
)
async def test_new_contents_do_not_reach_a_service_with_more_rights(world, strong):
    """A secret or config may be the script that the service runs."""
    await world.user("proxy", is_service=True)
    await world.grant("proxy", "view-only", "/")
    await world.as_("alice").secrets.create(FileSpec("key", data=b"x"))
    await world.as_("", SHOP).services.create(with_container(**strong)(with_secret(name="key")))
    await set_key(world, "", b"y")
    with pytest.raises(DeniedError, match="alice lacks"):
        await set_key(world, "alice", b"z")
    with pytest.raises(DeniedError, match="alice lacks"):
        await world.as_("alice").secrets.roll_back("key")
    assert world.control.secrets.has_content("key", b"y")


async def test_new_contents_do_not_wait_for_an_automatic_rollback(world):
    """It would return to the template with host access, and keep the contents."""
    await world.as_("alice").secrets.create(FileSpec("key", data=b"x"))
    strong = with_container(mounts=HOST_ROOT)(with_secret(name="key"))
    await world.as_("", SHOP).services.create(strong)
    failing = replace(with_secret(name="key"), update=UpdateConfig(failure_action="rollback"))
    await world.update("alice", change=lambda _: failing)
    with pytest.raises(DeniedError, match=r"host\.access"):
        await set_key(world, "alice", b"y")


async def test_a_denied_content_names_no_hidden_service(world):
    """Nor its collection, nor what it has."""
    await world.as_("alice").secrets.create(FileSpec("key", data=b"x"))
    strong = with_container(mounts=HOST_ROOT)(with_secret(name="key"))
    await world.as_("", "/Shared/bank").services.create(strong)
    with pytest.raises(DeniedError) as caught:
        await set_key(world, "alice", b"y")
    assert not any(word in caught.value.message for word in ("web", "bank", "bind"))


async def test_labels_that_a_template_reads_are_part_of_it(world):
    """They would choose the host's path."""
    mount = Mount("bind", "/srv/{{.Service.Labels.site}}", "/site")
    await world.as_("", SHOP).services.create(spec_of(labels={"site": "a"}, mounts=(mount,)))
    await world.update("alice", change=lambda spec: replace(spec, mode=ReplicatedMode(replicas=2)))
    with pytest.raises(DeniedError, match="bind mounts"):
        await world.update("alice", change=lambda spec: replace(spec, labels={"site": "../etc"}))


async def test_moving_a_secret_takes_the_right_to_use_it(world):
    """In their own collection, everybody could mount it."""
    await world.role("keeper", "secret.create", "secret.update", "secret.remove")
    await world.user("carol")
    await world.grant("carol", "keeper", SHOP)
    await world.as_("alice").secrets.create(FileSpec("key", data=b"x"))
    version = world.control.secrets.get("key").version
    with pytest.raises(DeniedError, match=r"secret\.use"):
        await world.as_("carol", "/Shared/Private/carol").secrets.update(
            "key", version, FileSpec("key")
        )


async def test_a_stack_does_not_fall_into_a_private_collection(world):
    """Any user can take a stack's name first, and would get its secrets."""
    private, labels = "/Shared/Private/alice", {NAMESPACE_LABEL: "app"}
    await world.as_("alice", private).configs.create(FileSpec("bait", labels, b"x"))
    with pytest.raises(PreconditionError, match=private):
        await deploy(world, "", deployment())
    with pytest.raises(PreconditionError, match=private):
        await world.as_("").secrets.create(FileSpec("app_key", labels, b"x"))
    await deploy(world, "alice", deployment())
    await deploy(world, "", deployment(), private)
    assert collection_of(world, "app_web") == private


@pytest.mark.parametrize("port", [2377, 2378])
async def test_a_service_takes_no_port_of_the_managers(world, port):
    """It would get the connections of nodes and clients."""
    manager = replace(
        world.view.nodes.get("m1"), manager_status=ManagerStatus(addr="192.0.2.1:2377")
    )
    await world.store.update(lambda tx: tx.update(manager))
    endpoint = EndpointSpec(ports=(PortConfig(target_port=80, published_port=port),))
    with pytest.raises(PreconditionError, match="reserved for the swarm managers"):
        await world.as_("alice").services.create(replace(spec_of(), endpoint=endpoint))


@pytest.mark.parametrize("target", ["/proc/self/attr/exec", "//proc/sys", "../../proc", "proc/1"])
async def test_a_file_hides_no_kernel_file(world, target):
    """Nodes reject mounts in /proc, but a secret or config is mounted without that check."""
    await world.as_("alice").configs.create(FileSpec("conf", data=b"x"))
    reference = ConfigReference(config_name="conf", file=FileTarget(target))
    with pytest.raises(DeniedError, match="/proc"):
        await world.as_("alice").services.create(spec_of(configs=(reference,)))
    reference = replace(reference, file=FileTarget("/etc/proc/process.conf"))
    await world.as_("alice").services.create(spec_of(configs=(reference,)))
