"""What a move of a stack takes along, what it refuses, and where a removed stack returns."""

import pytest

from manager.control.proxy import assign_domain
from manager.control.stacks.moving.people import describe_move
from manager.control.stacks.variables import change_variables, get_variables
from manager.git.moving import move_with_source
from manager.git.settings import follow
from manager.store.volumes.moves import list_moves
from proto.deployments.gitwire import FollowChange, VariablesChange, WireVariable
from proto.errors import ConflictError, DeniedError, PreconditionError
from proto.levels import PREVIOUS_LEVEL
from proto.objects import (
    BackupJob,
    BackupSet,
    ClusterImage,
    DomainAssignment,
    FileSpec,
    ImageTag,
    LocalVolume,
    ManagerStatus,
    Mount,
    ReplicatedJobMode,
    StackSource,
    TrustPolicy,
    VolumeBinding,
    ownership_of,
)
from proto.objects.backups import RESTORE
from proto.parsing.names import NAMESPACE_LABEL
from tests.unit.access.conftest import BANK, SHOP, node_of, replace, spec_of
from tests.unit.access.test_services import collection_of
from tests.unit.access.test_stacks import HOST_ROOT, deploy, deployment

OWN = {NAMESPACE_LABEL: "app"}


@pytest.fixture(autouse=True)
async def _both_sides(world):
    await world.grant("alice", "restricted-control", BANK)


async def move(world, by="alice", target=BANK):
    """Return the report."""
    return await world.as_(by, target).transact(
        lambda tx: describe_move(tx.to_view(), tx, move_with_source(tx, "app", target, None))
    )


async def add(world, *rows):
    """Store rows as they are."""
    await world.store.update(lambda tx: [tx.create(row) for row in rows])


def volume(name, collection=SHOP, node="w1", **binding):
    """Return a local volume, with a binding if that has fields."""
    bindings = (
        (VolumeBinding("id", collection=collection, slots=(1,), **binding),) if binding else ()
    )
    return LocalVolume(id=f"{node}/{name}", name=name, collection=collection, bindings=bindings)


def changed(wanted, **values):
    """Return a deployment whose service has other fields."""
    (service,) = wanted.services
    return replace(wanted, services=(replace(service, spec=replace(service.spec, **values)),))


def kept(world, name="app_web"):
    """Return the volumes of other collections that a service may use."""
    return ownership_of(world.service(name).spec.task).kept_volumes


async def set_variable(world, by, collection, value="1"):
    """Set the stack's variable `A`."""
    change = VariablesChange(set=[WireVariable(name="A", value=value)])
    await world.as_(by, collection).transact(lambda tx: change_variables(tx, "app", change))


async def test_shared_volumes(world):
    """The declared one moves, the external one stays, and both services keep both."""
    mounts = (
        Mount(source="app_db", target="/a", volume_labels=OWN),
        Mount("volume", "media", "/b"),
    )
    await deploy(world, "alice", deployment(mounts=mounts))
    await world.as_("alice").services.create(spec_of("other", mounts=mounts))
    await add(world, volume("app_db"), volume("media"), volume("app_db", "/", "w2"))
    report = await move(world)
    assert (report.moved, report.gains) == (["volume app_db"], ["bob (restricted-control)"])
    assert report.warnings[0].startswith(f"volume media stays in {SHOP}")
    assert kept(world) == (("app_db", SHOP), ("media", SHOP))
    assert kept(world, "other") == (("app_db", BANK),)
    assert [len(list_moves(world.view, node)) for node in ("w1", "w2")] == [1, 0]


@pytest.mark.parametrize("is_shared", [False, True])
async def test_external_secret_and_image_move_unless_others_use_them(world, is_shared):
    """The image is allowed by its digest in either case."""
    digest = f"sha256:{'a' * 64}"
    image = ClusterImage(id=digest, collections=(SHOP,), holders=("m1",))
    await world.store.update(
        lambda tx: tx.update(replace(tx.nodes.get("m1"), manager_status=ManagerStatus()))
    )
    await add(world, image, ImageTag(id="web:1", digest=digest, collection=SHOP))
    await world.as_("alice").secrets.create(FileSpec("key", data=b"x"))
    wanted = replace(deployment(secret="key"), secrets=())
    await deploy(world, "alice", wanted)
    if is_shared:
        secrets = wanted.services[0].spec.task.container.secrets
        await world.as_("alice").services.create(spec_of("other", secrets=secrets))
    report, place = await move(world), SHOP if is_shared else BANK
    assert len(report.warnings if is_shared else report.moved) == 2
    assert world.control.secrets.get("key").collection == place
    assert world.view.image_tags.get("web:1").collection == place
    assert BANK in world.view.images.get(digest).collections


async def test_user_cannot_move_what_they_could_not_deploy(world):
    """In a collection with Full Control, they could enter its containers."""
    await world.as_("", "/").secrets.create(FileSpec("key", data=b"x"))
    await deploy(world, "", replace(deployment(secret="key"), secrets=()), SHOP)
    with pytest.raises(DeniedError, match=r"secret\.use"):
        await move(world)
    await deploy(world, "", deployment(mounts=HOST_ROOT), SHOP)
    with pytest.raises(DeniedError, match=r"host\.access"):
        await move(world)
    await add(world, BackupSet(id="set", name="/", node_id="w1", collection=SHOP))
    (warning,) = (await move(world, "")).warnings
    assert world.view.table(BackupSet).get("set").collection == BANK
    assert warning.startswith("alice, bob cannot deploy")
    assert warning.endswith("host.access")


async def test_hosts_are_assigned_unless_a_route_would_stop(world):
    """A host that nobody has takes an administrator."""
    routed = {"swarm.route": "example.com:80"}
    await deploy(world, "", changed(deployment(), labels=OWN | routed), SHOP)
    with pytest.raises(DeniedError, match=r"domain\.assign"):
        await move(world)
    await world.control.transact(lambda tx: assign_domain(tx, "example.com", SHOP, force=False))
    await world.as_("alice").services.create(spec_of(labels={"swarm.route": "a.example.com:80"}))
    with pytest.raises(PreconditionError, match=r"would stop route a\.example\.com"):
        await move(world)
    await world.as_("alice").services.remove("web")
    assert (await move(world)).moved == ["domain example.com"]
    assert world.view.table(DomainAssignment).get("example.com").collection == BANK


async def test_variables_of_the_target_are_not_overwritten(world):
    """They may be the passwords of a removed stack's volumes."""
    await set_variable(world, "bob", BANK, "theirs")
    await set_variable(world, "alice", SHOP)
    await deploy(world, "alice", deployment())
    with pytest.raises(PreconditionError, match="variable A in both"):
        await move(world)
    await set_variable(world, "alice", BANK)
    await move(world)
    assert [get_variables(world.view, p, "app").values for p in (SHOP, BANK)] == [{}, {"A": "1"}]


async def test_volume_on_a_node_of_the_previous_release_stays(world):
    """The next move takes it along, with its backups."""
    await add(world, node_of("old", level=PREVIOUS_LEVEL), volume("db", node="old"))
    await add(world, BackupSet(id="set", name="db", node_id="old", collection=SHOP))
    await deploy(world, "alice", deployment(mounts=(Mount("volume", "db", "/db"),)))
    assert "move the stack again" in (await move(world)).warnings[0]
    assert (kept(world), list_moves(world.view, "old")) == ((("db", SHOP),), ())
    assert world.view.table(BackupSet).get("set").collection == SHOP
    description = node_of("old").description
    await world.store.update(
        lambda tx: tx.update(replace(tx.nodes.get("old"), description=description))
    )
    assert (await move(world)).moved == ["volume db"]
    assert world.view.table(BackupSet).get("set").collection == BANK


async def test_move_waits_for_a_restore_and_runs_no_job_again(world):
    """A manager that keeps the service for its volume goes on doing so."""
    wanted = deployment(mounts=(Mount("volume", "db", "/db"),))
    await deploy(world, "alice", changed(wanted, mode=ReplicatedJobMode()))
    version, node = world.service("app_web").spec_version, world.view.nodes.get("m1")
    await world.store.update(lambda tx: tx.update(replace(node, kept_volumes=((SHOP, "db"),))))
    await add(world, BackupJob(id="job", kind=RESTORE, name="db"))
    with pytest.raises(ConflictError, match="volume db is being restored"):
        await move(world)
    await world.store.update(lambda tx: tx.delete(BackupJob, "job"))
    await move(world)
    assert world.service("app_web").spec_version == version
    assert (BANK, "db") in world.view.nodes.get("m1").kept_volumes


async def test_single_service_keeps_the_volumes_of_its_slots(world):
    """The warning names them as `volume update` takes them."""
    template = "data-{{.Task.Slot}}"
    await world.as_("alice").services.create(spec_of(mounts=(Mount("volume", template, "/d"),)))
    await add(world, volume("data-1", service_name="web", template=template))
    await world.update("alice", collection=BANK)
    assert kept(world, "web") == (("data-1", SHOP),)


@pytest.mark.parametrize(("by", "place"), [("alice", BANK), ("", BANK), ("carol", "own")])
@pytest.mark.parametrize("left", ["volume", "variable"])
async def test_new_stack_goes_to_what_it_has_left(world, by, place, left):
    """Docker's client creates single objects, and git has no objects yet."""
    await world.user("carol")
    place = place.replace("own", "/Shared/Private/carol")
    if left == "volume":
        await add(world, volume("app_db", BANK, service_name="app_web"))
    else:
        await set_variable(world, "bob", BANK)
    await world.as_(by).services.create(spec_of("app_web", labels=OWN))
    assert collection_of(world, "app_web") == place
    await world.as_(by).services.remove("app_web")
    change = FollowChange(url="https://git.example.com/app.git")
    await world.as_(by).transact(lambda tx: follow(tx, "app", change, world.rng, tuple))
    assert world.view.table(StackSource).get("app").collection == place


async def test_leftovers_of_others_attract_no_stack(world):
    """Neither those in a private collection do, nor those of several collections."""
    await set_variable(world, "bob", "/Shared/Private/bob")
    await world.as_("").services.create(spec_of("app_web", labels=OWN))
    assert collection_of(world, "app_web") == "/"
    await world.as_("").services.remove("app_web")
    for path in (SHOP, BANK):
        await set_variable(world, "alice", path)
    with pytest.raises(PreconditionError, match="name one with --collection"):
        await deploy(world, "", deployment())
    await deploy(world, "alice", deployment())
    assert collection_of(world, "app_web") == SHOP


async def test_whoever_takes_a_name_first_neither_gets_nor_gives_variables(world):
    """The administrator names a collection, and knows nothing of Bob's stack."""
    private = "/Shared/Private/bob"
    await deploy(world, "bob", deployment(), private)
    await set_variable(world, "", SHOP)
    assert get_variables(world.view, private, "app").values == {}
    await set_variable(world, "bob", private)
    with pytest.raises(PreconditionError, match="has variables in the private collection"):
        await deploy(world, "", deployment(), SHOP)


async def test_image_policy_of_the_target_applies(world):
    """Without the answer to its query, the move is not made."""
    await deploy(world, "alice", deployment())
    await add(world, TrustPolicy(id=f"signature:{BANK}", collection=BANK, keys=("key",)))
    with pytest.raises(PreconditionError, match="image"):
        await move(world)
    assert collection_of(world, "app_web") == SHOP
