"""A deployment passes the same checks as its single objects, and is denied as a whole."""

import pytest

from manager.control.deployments.request import Deployment, WantedService
from manager.control.stacks.revisions import Origin
from proto.errors import DeniedError, InvalidError, NameConflictError
from proto.objects import (
    FileSpec,
    FileTarget,
    LocalVolume,
    Mount,
    NetworkAttachmentConfig,
    NetworkSpec,
    ProjectMount,
    SecretReference,
    StackProject,
    VolumeContent,
)
from proto.parsing.names import NAMESPACE_LABEL
from tests.unit.access.conftest import BANK, SHOP, replace, spec_of
from tests.unit.access.test_services import collection_of

HOST_ROOT = (Mount("bind", "/", "/host"),)


def deployment(stack="app", *, secret="app_key", data=b"x", **container):
    """Return a stack with a service, a network and a secret."""
    labels = {NAMESPACE_LABEL: stack}
    service = spec_of(
        f"{stack}_web",
        labels=labels,
        task={"networks": (NetworkAttachmentConfig(f"{stack}_net"),)},
        secrets=(SecretReference(secret_name=secret, file=FileTarget("key")),),
        **container,
    )
    return Deployment(
        stack=stack,
        networks=(NetworkSpec(f"{stack}_net", labels),),
        secrets=(FileSpec(secret, labels, data),),
        services=(WantedService(service),),
    )


async def deploy(world, by, wanted, collection="", **options):
    """Deploy as a user."""
    return await world.as_(by, collection).stacks.deploy(wanted, Origin(by), **options)


def collections(world):
    """Return those of the stack's three objects."""
    control = world.control
    rows = control.networks.get("app_net"), control.secrets.get("app_key")
    return {collection_of(world, "app_web"), *(row.collection for row in rows)}


async def test_a_stack_stays_in_its_collection_and_moves_as_a_whole(world):
    """A colleague with another default deploys it again without replacing its tasks."""
    await deploy(world, "alice", deployment())
    await world.grant("bob", "restricted-control", SHOP)
    version = world.service("app_web").spec_version
    await deploy(world, "bob", deployment())
    assert (collections(world), world.service("app_web").spec_version) == ({SHOP}, version)
    await world.as_("bob").configs.create(FileSpec("app_more", {NAMESPACE_LABEL: "app"}, b"x"))
    assert world.control.configs.get("app_more").collection == SHOP
    await deploy(world, "bob", deployment(), BANK)
    assert collections(world) == {BANK}


@pytest.mark.parametrize("is_dry_run", [False, True])
async def test_one_denied_service_denies_the_deployment(world, is_dry_run):
    """Nothing is stored."""
    with pytest.raises(DeniedError, match=r"was not changed:\n.*app_web.*host\.access"):
        await deploy(world, "alice", deployment(mounts=HOST_ROOT), is_dry_run=is_dry_run)
    assert (len(world.view.networks), len(world.view.secrets)) == (0, 0)


async def test_a_rollback_of_a_stack_is_checked(world):
    """The revision is an administrator's."""
    await deploy(world, "", deployment(mounts=HOST_ROOT), SHOP)
    await deploy(world, "alice", deployment())
    with pytest.raises(DeniedError, match=r"host\.access"):
        await world.as_("alice").stacks.roll_back("app", 1, {}, Origin("alice"))
    await world.as_("").stacks.roll_back("app", 1, {}, Origin(""))
    assert world.service("app_web").spec.task.container.mounts == HOST_ROOT
    assert collections(world) == {SHOP}


async def test_a_colleagues_rollback_leaves_unchanged_services_alone(world):
    """Their ownership stays that of their author, so their tasks stay too."""
    await deploy(world, "alice", deployment())
    more = WantedService(spec_of("app_more", labels={NAMESPACE_LABEL: "app"}))
    await deploy(world, "alice", replace(deployment(), services=(*deployment().services, more)))
    await world.grant("bob", "restricted-control", SHOP)
    before = world.service("app_web")
    await world.as_("bob").stacks.roll_back("app", 1, {}, Origin("bob"))
    assert list(world.view.services) == [before]


async def test_a_moved_stack_keeps_the_use_of_its_volumes(world):
    """Until their node has moved them, and a colleague gets no other one of the old collection."""
    data, other = (Mount(source=name, target=f"/{name}") for name in ("app_data", "diary"))
    private = "/Shared/Private/alice"
    await deploy(world, "alice", deployment(mounts=(data,)), private)
    row = LocalVolume(id="w1/app_data", name="app_data", collection=private)
    await world.store.update(lambda tx: tx.create(row))
    await deploy(world, "alice", deployment(mounts=(data,)), SHOP)
    await world.grant("bob", "restricted-control", SHOP)
    await deploy(world, "bob", deployment(mounts=(data, other), image="web:2"))
    assert world.service("app_web").spec.task.ownership.kept_volumes == (("app_data", private),)
    await deploy(world, "bob", deployment())
    assert world.service("app_web").spec.task.ownership.kept_volumes == ()


async def test_a_foreign_stack_is_only_a_name_that_is_taken(world):
    """For a deployment, and for an object with the stack's label."""
    await deploy(world, "alice", deployment())
    taken = pytest.raises(NameConflictError, match="stack app already exists")
    with taken:
        await deploy(world, "bob", replace(deployment(), services=(), prunes=True))
    with taken:
        await world.as_("bob").services.create(spec_of("intruder", labels={NAMESPACE_LABEL: "app"}))
    assert [service.spec.name for service in world.view.services] == ["app_web"]
    assert [len(world.as_(name).stacks.history("app")) for name in ("alice", "bob")] == [1, 0]


@pytest.mark.parametrize("guess", [b"x", b"wrong"])
async def test_a_deployment_cannot_guess_or_adopt_a_foreign_secret(world, guess):
    """With the right content, a stack would otherwise take over a secret of no stack."""
    await world.as_("bob").secrets.create(FileSpec("key", data=b"x"))
    with pytest.raises(InvalidError, match=r"secret key already exists$"):
        await deploy(world, "alice", deployment(secret="key", data=guess))
    await world.grant("alice", "view-only", BANK)
    with pytest.raises(DeniedError, match=r"lacks the permission secret\.update"):
        await deploy(world, "alice", deployment(secret="key", data=guess))


async def test_revisions_end_with_the_last_label_of_their_stack(world):
    """Otherwise the next user of the name could read its compose files."""
    labels = {NAMESPACE_LABEL: "app"}
    wanted = Deployment(stack="app", services=(WantedService(spec_of(labels=labels)),))
    await deploy(world, "alice", wanted)
    await world.update("alice", change=lambda spec: replace(spec, labels={}))
    assert len(world.view.stack_revisions) == 0


async def test_project_does_not_start_without_its_data_in_another_collection(world):
    """After `stack rm`, nothing else remembers the collection."""
    await world.grant("bob", "restricted-control", SHOP)

    def leave_volume(tx):
        tx.create(LocalVolume(id="n/app_db", name="app_db", collection=SHOP))

    await world.store.update(leave_volume)
    wanted = deployment(mounts=(Mount("volume", "app_db", "/data"),))
    wanted = replace(wanted, project=StackProject())
    with pytest.raises(InvalidError, match=f"deploy with --collection {SHOP}"):
        await deploy(world, "bob", wanted)
    await deploy(world, "bob", wanted, SHOP)


async def test_table_of_a_removed_project_stays_in_its_collection(world):
    """Another team's stack of that name begins without it."""
    spec = spec_of(
        "shop_db", labels={NAMESPACE_LABEL: "shop"}, mounts=(Mount(source="v", target="/d"),)
    )
    project = StackProject(mounts=(ProjectMount("./private", "volume", "v"),))
    alice = world.as_("alice")
    wanted = Deployment(stack="shop", services=(WantedService(spec),), project=project)
    await alice.stacks.deploy(wanted, Origin())
    row = LocalVolume("w1/v", name="v", collection=SHOP, content=VolumeContent.DATA)
    await world.store.update(lambda tx: tx.create(row))
    await alice.services.remove("shop_db")
    found = [world.as_(name).stacks.inspect_project("shop") for name in ("alice", "bob")]
    assert [stored.uses for stored in found] == [{"./private": [("db", "/d")]}, {}]
