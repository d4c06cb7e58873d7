"""Names need a majority of copies, services are pinned, and only unused images are collected."""

import msgspec
import pytest

from manager.control.deployments.request import Deployment, WantedService
from manager.control.images.control import LEASE_SECONDS
from manager.control.images.usage import GRACE_SECONDS, garbage, is_used, may_read, unused_since
from manager.control.stacks.revisions import Origin
from manager.doctor.images import image_checks
from node.managers.roles import Expel, needed_for_images, plan
from proto.errors import DeniedError, InvalidError, NotFoundError, PreconditionError
from proto.images.imagestore import CopyReport, SetName, Upload
from proto.images.storenames import STORE_LABEL
from proto.levels import FEATURE_LEVEL
from proto.objects import (
    ClusterImage,
    ContainerSpec,
    EngineDescription,
    ImageBlob,
    ManagerStatus,
    Node,
    NodeDescription,
    NodeRole,
    NodeSpec,
    NodeState,
    NodeStatus,
    Platform,
    ServiceSpec,
    Task,
    TaskSpec,
)
from proto.parsing.names import NAMESPACE_LABEL
from proto.states import TaskState
from raft.members import MemberStatus

replace = msgspec.structs.replace
MANAGERS = ("a", "b", "c")


def image(number):
    """Return an image with a manifest and a layer."""
    digests = [f"sha256:{part}{number:063x}" for part in "ab"]
    blobs = tuple(ImageBlob(digest=digest, size=1) for digest in digests)
    return ClusterImage(id=digests[0], blobs=blobs, os="linux", architecture="amd64")


def spec_of(text, **more):
    """Return a service with an image."""
    return ServiceSpec(name="web", task=TaskSpec(container=ContainerSpec(image=text)), **more)


@pytest.fixture(autouse=True)
async def _managers(control, store):
    def change(tx):
        for node in list(tx.nodes):
            tx.delete(Node, node.id)
        for name in MANAGERS:
            engine = EngineDescription(feature_level=FEATURE_LEVEL)
            tx.create(
                Node(
                    id=name,
                    spec=NodeSpec(role=NodeRole.MANAGER),
                    role=NodeRole.MANAGER,
                    manager_status=ManagerStatus(),
                    status=NodeStatus(state=NodeState.READY),
                    description=NodeDescription(
                        engine=engine, platform=Platform(os="linux", architecture="x86_64")
                    ),
                )
            )

    await store.update(change)
    return control


@pytest.fixture
def publish(control):
    """Publish an image from manager a, which b copies; return its digest."""

    async def run(name, number):
        row = image(number)
        await control.images.apply("a", Upload(row))
        await control.images.apply("b", CopyReport(held=(row.id,)))
        await control.images.apply("a", SetName(name, row.id))
        return row.id

    return run


@pytest.fixture
def deploy(control):
    """Create or update the service; return its stored container."""

    async def run(text, **more):
        services = control.services
        former = next(iter(services.all()), None)
        spec = spec_of(text, **more)
        if former:
            await services.update("web", former.version, spec)
        else:
            await services.create(spec)
        return services.get("web").spec.task.container

    return run


async def test_a_name_needs_a_majority_of_copies(control, store):
    """Copies on nodes that are no managers do not count."""
    row = image(1)
    with pytest.raises(NotFoundError):
        await control.images.apply("a", SetName("shop:1", row.id))
    await control.images.apply("a", Upload(replace(row, holders=MANAGERS)))
    with pytest.raises(DeniedError):
        await control.images.apply("worker", CopyReport(held=(row.id,)))
    with pytest.raises(PreconditionError, match="only 1 of 3 managers"):
        await control.images.apply("a", SetName("shop:1", row.id))
    await control.images.apply("c", CopyReport(held=(row.id,)))
    assert await control.images.apply("a", SetName("shop:1", row.id)) == 2
    version = store.view().version
    await control.images.apply("b", SetName("shop:1", row.id))
    assert store.view().version == version
    with pytest.raises(InvalidError):
        await control.images.apply("a", SetName("registry.example/shop:1", row.id))


@pytest.mark.parametrize("text", ["docker.io/library/shop:1", "localhost/shop:1", "shop:2", "shop"])
async def test_other_names_are_not_hidden(publish, deploy, text):
    """Not even Docker Hub's own name of the same image."""
    await publish("shop:1", 1)
    assert await deploy(text) == ContainerSpec(image=text)


async def test_only_a_deployment_moves_a_service(control, publish, deploy):
    """A service from before the name keeps each node's own image."""
    await deploy("shop:1")
    first = await publish("shop:1", 1)
    assert await deploy("shop:1", labels={"a": "b"}) == ContainerSpec(image="shop:1")
    assert STORE_LABEL in (await deploy(f"shop:1@{first}")).labels
    second = await publish("shop:1", 2)
    assert (await deploy(f"shop:1@{first}", labels={"a": "c"})).image == f"shop:1@{first}"
    assert (await deploy("shop:1")).image == f"shop:1@{second}"
    version = control.services.get("web").spec_version
    await deploy("shop:1")
    assert control.services.get("web").spec_version == version
    assert await deploy("other:1") == ContainerSpec(image="other:1")


async def test_stacks_are_pinned_and_revisions_keep_images(control, store, publish):
    """The first image is in no kept version of the service, which was removed."""

    async def run(name, text="shop:1"):
        spec = replace(spec_of(text, labels={NAMESPACE_LABEL: "s"}), name=name)
        deployment = Deployment(stack="s", services=(WantedService(spec),), prunes=True)
        return await control.stacks.deploy(deployment, Origin())

    first = await publish("shop:1", 1)
    assert first in (await run("s_old")).warnings[0]
    second = await publish("shop:1", 2)
    await run("s_new")
    assert control.services.get("s_new").spec.task.container.image == f"shop:1@{second}"
    version = store.view().version
    await run("s_new", f"shop:1@{second}")
    assert store.view().version == version
    assert [row.number for row in store.view().stack_revisions.find("image", first)] == [1]
    await control.stacks.roll_back("s", 1, {}, Origin())
    assert control.services.get("s_old").spec.task.container.image == f"shop:1@{first}"


async def test_only_unused_images_are_collected_after_the_grace_period(
    control, store, publish, deploy
):
    """A name, a previous spec and a lease each keep an image."""
    previous = await publish("shop:1", 1)
    await deploy("shop:1")
    unused = await publish("shop:1", 2)
    await publish("shop:1", 3)
    await deploy("shop:1")
    await control.images.apply("a", Upload(image(4)))
    view = store.view()
    now = view.images.get(unused).updated_at
    since = unused_since(view, {}, now)
    assert (garbage(since, now), garbage(since, now + GRACE_SECONDS)) == ([], [unused])
    assert not is_used(view, view.images.get(image(4).id), now + LEASE_SECONDS)
    assert await control.images.collect(now) == []
    assert await control.images.collect(now + GRACE_SECONDS) == [unused]
    assert previous in store.view().images


async def test_a_node_reads_only_for_tasks_that_are_to_run(control, store, publish, deploy):
    """And only the blobs of their images."""
    digest, other = await publish("shop:1", 1), await publish("other:1", 2)
    await deploy("shop:1")
    service = control.services.get("web")
    task = Task(id="t", service_id=service.id, spec_version=service.spec_version, node_id="w")
    task = await store.update(lambda tx: tx.create(task))
    layer = image(1).blobs[1].digest
    assert may_read(store.view(), "w", digest, layer)
    assert not may_read(store.view(), "x", digest, layer)
    assert not may_read(store.view(), "w", digest, other)
    assert not may_read(store.view(), "w", other, other)
    await store.update(lambda tx: tx.update(replace(task, desired_state=TaskState.SHUTDOWN)))
    assert not may_read(store.view(), "w", digest, layer)


async def test_a_demotion_waits_for_the_copies_of_a_reachable_manager(control, store, publish):
    """The doctor and a removal say what is missing."""
    digest = await publish("shop:1", 1)
    node = control.nodes.get("a")
    await control.nodes.update("a", node.version, NodeSpec(role=NodeRole.WORKER))

    def actions(unreachable=""):
        members = [
            MemberStatus(number, name, "", True, name == "b", name != unreachable)
            for number, name in enumerate(MANAGERS, 1)
        ]
        return plan(store.view().nodes, members, needed_for_images(store.view(), members))

    assert actions() == []
    assert actions("a") == actions("c") == [Expel("a")]
    with pytest.raises(PreconditionError, match="until the others have fetched 1 of its images"):
        await control.nodes.remove("a", force=True)
    await control.images.apply("c", CopyReport(lacking={digest: "the disk is full"}))
    (check,) = image_checks(store.view())
    assert (check.grade, check.what.endswith(": the disk is full.")) == ("warning", True)
    await control.images.apply("c", CopyReport(held=(digest,)))
    assert actions() == [Expel("a")]
    assert [check.grade for check in image_checks(store.view())] == ["ok"]


async def test_a_failed_upload_of_a_named_image_leaves_no_lease(control, store, publish):
    """The doctor and backups leave images with a lease aside."""
    digest = await publish("shop:1", 1)
    await control.images.apply("c", Upload(image(1)))
    await control.images.collect(store.view().images.get(digest).leased_until)
    assert store.view().images.get(digest).leased_until == 0
