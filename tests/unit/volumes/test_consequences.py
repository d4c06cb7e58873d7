"""The check of consequences: what is refused, asked, or done right instead."""

from functools import partial
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from manager.control.deployments.request import Deployment, WantedService
from manager.control.services.submission import Rollback, Update
from manager.control.signin.providers import refuse_open_sign_in
from manager.control.stacks.revisions import Origin
from manager.control.stacks.variables import change_variables
from manager.doctor.consequences import check_exposure
from manager.replication.checks import end_check
from manager.replication.following import move_along
from manager.replication.local import end_migration
from manager.store.volumes.replicated.rows import list_migrations
from proto.containers.variables import VARIABLES_LABEL, SecretVariables, format_variables
from proto.deployments.gitwire import VariablesChange, WireVariable
from proto.deployments.stacks import Substitution
from proto.errors import ConsequencesError, InvalidError, PreconditionError
from proto.objects import (
    EndpointSpec,
    FileSpec,
    FileTarget,
    IdentityProvider,
    Mount,
    NetworkAttachmentConfig,
    NodeState,
    PortConfig,
    Privileges,
    ProjectMount,
    ReplicatedJobMode,
    SecretReference,
    StackProject,
    UpdateConfig,
    UpdateState,
    VolumeContent,
    VolumeOperation,
    contents_of,
)
from proto.parsing.names import NAMESPACE_LABEL
from proto.routing.protections import keep_protections
from proto.services.consequences import Client, Consent, Harm
from proto.states import TaskState
from tests.unit.access.conftest import SHOP, with_container
from tests.unit.volumes.conftest import VolumeWorld, service

PGDATA = "/var/lib/postgresql/data"
ASKING, DOCKER = Consent(asks=True), Consent(client=Client.DOCKER)
OWN = {NAMESPACE_LABEL: "shop"}


async def set_refusals(world, is_on):
    """Change the cluster's setting."""
    cluster = world.view.cluster
    spec = replace(cluster.spec, refuses_harm=is_on)
    await world.store.update(lambda tx: tx.update(replace(cluster, spec=spec)))


@pytest.fixture
async def world():
    """A new cluster, which refuses harm."""
    world = await VolumeWorld().start()
    await set_refusals(world, True)
    return world


def accepting(*harms):
    """Return the consent of --accept."""
    return Consent(frozenset(harms))


def labelled(spec, **labels):
    """Return a spec with further labels, whose names follow `swarm.`."""
    return replace(spec, labels={**spec.labels, **{f"swarm.{k}": v for k, v in labels.items()}})


def database(name="db", source="rows", replicas=1, **container):
    """Return the spec of PostgreSQL."""
    mounts = (Mount(source=source, target=PGDATA),)
    return with_container(image="postgres:17", mounts=mounts, **container)(
        service(name, replicas=replicas)
    )


async def deploy(world, *specs, is_dry_run=False, **fields):
    """Deploy the stack, and return the outcome."""
    world.now += 10
    services = tuple(map(WantedService, specs))
    wanted = Deployment(stack="shop", services=services, **{"prunes": True, **fields})
    outcome = await world.control.stacks.deploy(wanted, Origin(), is_dry_run=is_dry_run)
    await world.settle()
    return outcome


async def update(world, spec, consent=None):
    """Update one service, and return the warnings."""
    change = Update(spec.name, world.service(spec.name).version, spec)
    result = await world.control.services.submit(change, consent=consent)
    await world.settle()
    return "\n".join(result.warnings)


async def refused(change):
    """Return the harms for which a change is refused, and the message."""
    with pytest.raises(ConsequencesError) as caught:
        await change
    return {found.harm for found in caught.value.consequences}, caught.value.message


async def start_on_w1(world, *specs, **options):
    """Run services on w1, with data in the volume rows."""
    await world.deploy(*(specs or [service("db", "rows", on="w1")]), **options)
    await world.fill("w1", "rows", collection=SHOP if options else "/")


async def follow(world, error=""):
    """Do what the controllers and nodes do for a move; return how many there were."""
    await world.store.update(lambda tx: move_along(tx, world.service("db").id))
    operations = list(list_migrations(world.view))
    for operation in operations:
        await world.store.update(lambda tx, key=operation.id: end_check(tx, key, "", None))
        await world.settle()
        slots = {user.slot for user in operation.users}
        running = (t for t in world.view.tasks if t.status.state is TaskState.RUNNING)
        assert slots.isdisjoint(task.slot for task in running)
        await world.store.update(lambda tx, key=operation.id: end_migration(tx, key, error))
        row = world.view.table(VolumeOperation).get(operation.id)
        await world.store.update(lambda tx, row=row: tx.update(replace(row, is_tidy=True)))
        if not error:
            await world.fill(operation.source, operation.names[0], VolumeContent.MISSING)
    await world.store.update(lambda tx: move_along(tx, world.service("db").id))
    await world.settle()
    return len(operations)


def find_running(world, name="db"):
    """Return the nodes on which a service runs."""
    return [t.node_id for t in world.list_tasks(name) if t.status.state is TaskState.RUNNING]


@pytest.mark.parametrize("refuses", [True, False])
async def test_volume_moves_along_with_a_constraint(world, refuses):
    """The old task serves until the copy begins, and no task starts empty."""
    await set_refusals(world, refuses)
    await start_on_w1(world)
    said = await world.deploy(service("db", "rows", on="w2"))
    assert (
        said
        == "service db: volume rows moves along from node w1 to w2; its tasks stop for the copy"
    )
    assert find_running(world) == ["w1"]
    assert await follow(world) == 1
    assert find_running(world) == ["w2"]
    assert world.read_use("w2", "rows") == ("in use", "db")
    assert world.service("db").update_status.state is UpdateState.COMPLETED


async def test_volumes_of_several_nodes_move_to_one(world):
    """Each replica has a name of its own."""
    await world.deploy(service("db", "rows-{{.Task.Slot}}", replicas=3))
    for task in world.list_tasks("db"):
        await world.fill(task.node_id, f"rows-{task.slot}")
    said = await world.deploy(service("db", "rows-{{.Task.Slot}}", replicas=3, on="w1"))
    assert (said.count("moves along"), await follow(world) + await follow(world)) == (2, 2)
    assert find_running(world) == ["w1"] * 3


async def test_failed_move_rolls_the_update_back(world):
    """The service runs on its data again."""
    await start_on_w1(world)
    await world.deploy(service("db", "rows", on="w2"))
    assert await follow(world, "node w2: no space left") == 1
    assert find_running(world) == ["w1"]
    assert (
        "could not be moved: node w2: no space left"
        in world.service("db").update_status.rollback_cause
    )
    assert await follow(world) == 0


async def test_automatic_rollback_takes_the_volume_back(world):
    """The former constraint is new to the volume's present node."""
    await start_on_w1(world)
    world.rejecting = {"w2"}
    moved = replace(service("db", "rows", on="w2"), update=UpdateConfig(failure_action="rollback"))
    await world.deploy(moved)
    await follow(world)
    assert world.service("db").update_status.state.is_rollback
    assert find_running(world) == []
    await follow(world)
    assert find_running(world) == ["w1"]
    assert world.read_use("w1", "rows") == ("in use", "db")


async def test_volume_of_a_stopped_or_removed_service_moves_along(world):
    """Neither has a task that would say where its data is."""
    await start_on_w1(world)
    await world.deploy(service("db", "rows", on="w1", replicas=0))
    assert "moves along" in await world.deploy(service("db", "rows", on="w2", replicas=0))
    await follow(world)
    await world.remove_stack()
    assert "moves along from node w2 to m1" in await world.deploy(service("db", "rows", on="m1"))
    assert find_running(world) == []
    await follow(world)
    assert find_running(world) == ["m1"]


async def test_constraint_needs_no_move_for_an_empty_volume_or_a_namesake(world):
    """A copy that the user has made is used, once they have confirmed it."""
    await world.deploy(service("db", "rows", on="m1"))
    await world.fill("m1", "rows", VolumeContent.EMPTY)
    assert await world.deploy(service("db", "rows", on="w1")) == ""
    await world.fill("w1", "rows")
    await world.fill("w2", "rows")
    moved = service("db", "rows", on="w2")
    assert "tasks get that of their new node" in (await refused(deploy(world, moved)))[1]
    assert "it uses volume rows on node w2" in await update(
        world, moved, accepting(Harm.LEAVE_DATA)
    )
    assert find_running(world) == ["w2"]


@pytest.mark.parametrize(
    ("case", "reason"),
    [
        ("shared", "service app mounts it too"),
        ("down", "its node is down"),
        ("taken", "node w2 has an empty volume rows"),
        ("nowhere", "no available node meets them"),
    ],
)
async def test_constraint_is_refused_if_the_volume_cannot_move(world, case, reason):
    """The message names the label, and the flag starts the service empty."""
    others = [service("app", "rows")] if case == "shared" else []
    await start_on_w1(world, service("db", "rows", on="w1"), *others)
    if case == "down":
        await world.change_node("w1", NodeState.DOWN)
    if case == "taken":
        await world.fill("w2", "rows", VolumeContent.EMPTY)
    moved = service("db", "rows", on="w9" if case == "nowhere" else "w2")
    for change in (deploy(world, moved, *others), update(world, moved, DOCKER)):
        harms, message = await refused(change)
        assert harms == {Harm.LEAVE_DATA}
        assert f"it cannot move along, since {reason}" in message
        assert "give service db the label swarm.accept=leave-data" in message
    assert "empty volume" in await update(world, moved, accepting(Harm.LEAVE_DATA))
    assert case == "nowhere" or "w2" in find_running(world)


async def test_move_takes_the_permission(world):
    """A restricted user who lacks it is refused."""
    await world.user("alice")
    await world.collection(SHOP)
    await world.grant("alice", "restricted-control", SHOP)
    await world.grant("alice", "scheduler", "/Shared")
    wanted = Deployment(stack="shop", services=(WantedService(service("db", "rows", on="w1")),))
    await world.as_("alice", SHOP).stacks.deploy(wanted, Origin())
    await world.settle()
    moved = replace(wanted, services=(WantedService(service("db", "rows", on="w2")),))
    _, message = await refused(world.as_("alice", SHOP).stacks.deploy(moved, Origin()))
    assert "alice lacks the permission volume.migrate" in message


async def test_rename_with_a_new_constraint_is_refused(world):
    """The new service would start empty."""
    await start_on_w1(world)
    harms, message = await refused(deploy(world, service("pg", "rows", on="w2")))
    assert harms == {Harm.LEAVE_DATA}
    assert "deploy the new name first" in message


async def test_label_accepts_only_in_the_change_that_adds_it(world):
    """The next refusal names a word that is new."""
    closed = labelled(service("web"), route="a.test:80,allow=192.0.2.0/24")
    opened = labelled(closed, route="a.test:80", accept="open-route")
    await deploy(world, closed)
    assert "no longer checks" in (await deploy(world, opened)).warnings[0]
    await deploy(world, labelled(closed, accept="open-route"))
    assert "swarm.accept=open-route:2 " in (await refused(deploy(world, opened)))[1]
    await deploy(world, labelled(opened, accept="open-route:2"))
    with pytest.raises(InvalidError, match="cannot accept"):
        await deploy(world, labelled(opened, accept="everything"))


async def test_route_keeps_its_protection_in_every_way(world):
    """Also when it goes to another service, a shorter route takes over, or in a rollback."""
    plain = labelled(service("web"), route="a.test:80")
    closed = labelled(plain, route="a.test:80 a.test/admin:80,allow=192.0.2.0/24")
    await deploy(world, plain)
    await deploy(world, closed)
    back = Rollback("web", world.service("web").version)
    for change in (
        deploy(world, plain),
        deploy(world, labelled(service("other"), route="a.test/admin:80")),
        deploy(world, plain, is_dry_run=True),
        world.control.services.submit(back),
        world.control.stacks.roll_back("shop", 0, {}, Origin()),
    ):
        assert (await refused(change))[0] == {Harm.OPEN_ROUTE}
    listed = await deploy(world, plain, is_dry_run=True, consent=ASKING)
    assert [found.harm for found in listed.obstacles] == [Harm.OPEN_ROUTE]
    for route in ("b.test:80", "b.test:81", "b.test:80 b.test/other:80,allow=192.0.2.0/24"):
        assert (await refused(deploy(world, labelled(plain, route=route))))[0] == {Harm.OPEN_ROUTE}
    moved = "b.test:80 b.test/admin:80,allow=192.0.2.0/24"
    assert not (await deploy(world, labelled(plain, route=moved))).warnings
    assert not (await deploy(world, service("web"))).warnings


async def test_no_wildcard_path_or_sharer_opens_a_route_unnoticed(world):
    """A service that shares the route would have it alone after a `service rm`."""
    closed = "adm.a.test:80,allow=192.0.2.0/24"
    await deploy(world, web := labelled(service("web"), route=f"*.a.test:80 {closed}"))
    for change in (
        deploy(world, labelled(web, route="*.a.test:80")),
        deploy(world, web, labelled(service("next"), route="adm.a.test:80,weight=1")),
    ):
        assert (await refused(change))[0] == {Harm.OPEN_ROUTE}
    await deploy(world, web, labelled(service("next"), route=f"{closed},weight=1"))
    _, message = await refused(deploy(world, labelled(web, route=f"{closed} adm.a.test/hook:80")))
    assert "its new part adm.a.test/hook does not" in message


def test_added_route_keeps_the_protections_that_it_does_not_name():
    """A login of another kind replaces the former."""
    labels = {"swarm.route": "a.test:80,auth=users,allow=192.0.2.0/24,sticky"}
    assert keep_protections(labels, ["a.test:81,compress b.test:80"]) == {
        "a.test:81,compress": ["allow=192.0.2.0/24", "auth=users"],
        "b.test:80": [],
    }
    assert keep_protections(labels, ["a.test:80,allow=::1,auth=staff"]) == {
        "a.test:80,allow=::1,auth=staff": []
    }


async def test_upgraded_cluster_only_warns(world):
    """Its doctor advises to turn the refusals on."""
    await set_refusals(world, False)
    await deploy(world, labelled(service("web"), route="a.test:80,allow=192.0.2.0/24"))
    assert "no longer checks" in await update(
        world, labelled(service("web"), route="a.test:80"), ASKING
    )
    assert [check.remedy for check in check_exposure(world.view)] == [
        "Run swarm update --refuse-harm=true."
    ]


def publishing(*ports, name="web", address="", **labels):
    """Return a service with pairs of a published port and its target."""
    configs = tuple(PortConfig(published_port=number, target_port=to) for number, to in ports)
    spec = replace(service(name), endpoint=EndpointSpec(ports=configs))
    return labelled(spec, **labels, **({"publish.address": address} if address else {}))


PROJECT, GUARDED = StackProject(), "a.test:80,allow=192.0.2.0/24"


@pytest.mark.parametrize("consent", [Consent(), ASKING, Consent(client=Client.COMMIT)])
@pytest.mark.parametrize(
    ("port", "route", "project", "text"),
    [(5432, "", PROJECT, "opens PostgreSQL"), (80, GUARDED, None, "without the checks")],
)
async def test_open_port_is_refused_once_and_named_by_doctor(
    world, *, consent, port, route, project, text
):
    """A port that is open stays so."""
    spec = publishing((8080, port), route=route)
    attempt = partial(deploy, world, project=project, consent=consent)
    harms, message = await refused(attempt(spec))
    assert (harms, text in message) == ({Harm.OPEN_PORT}, True)
    await attempt(publishing((8080, port), route=route, address="127.0.0.1"))
    assert not list(check_exposure(world.view))
    await attempt(labelled(spec, accept="open-port"))
    await attempt(with_container(image="web:2")(spec))
    assert [text in check.what for check in check_exposure(world.view)] == [True]


async def test_database_port_outside_a_project_gets_only_a_warning(world):
    """It was written for a server. A route's port is refused there too."""
    (warning,) = (await deploy(world, publishing((5432, 5432)), consent=ASKING)).warnings
    assert "opens PostgreSQL" in warning
    assert "opens Redis" in await update(world, publishing((6379, 6379)), DOCKER)
    bypass = publishing((8080, 80), route=GUARDED)
    assert (await refused(update(world, bypass, DOCKER)))[0] == {Harm.OPEN_PORT}
    on_host = replace(bypass.task, networks=(NetworkAttachmentConfig(target="host"),))
    bypass = replace(bypass, task=on_host, endpoint=None)
    assert (await refused(update(world, bypass)))[0] == {Harm.OPEN_PORT}


@pytest.mark.parametrize(
    ("before", "after", "is_refused"),
    [
        ("127.0.0.1", publishing((8080, 80)), True),
        ("127.0.0.1", publishing((8081, 80)), True),
        ("127.0.0.1", publishing((8080, 81)), True),
        ("127.0.0.1", publishing((8080, 80), name="renamed"), True),
        ("127.0.0.1", publishing((8080, 80), address="10.0.0.1"), True),
        ("10.0.0.1", publishing((8080, 80), address="1.2.3.4"), True),
        ("10.0.0.1", publishing((8080, 80), address="10.0.0.2"), False),
        ("", publishing((8080, 80), address="127.0.0.1"), False),
        ("127.0.0.1", publishing((9090, 90)), False),
    ],
)
async def test_wider_address_is_refused(world, before, after, is_refused):
    """A port is recognized by its number or by its target."""
    await deploy(world, publishing((8080, 80), address=before))
    if is_refused:
        assert (await refused(deploy(world, after)))[0] == {Harm.OPEN_PORT}
    await deploy(world, after, consent=accepting(Harm.OPEN_PORT) if is_refused else Consent())
    assert world.service(after.name).spec.endpoint == after.endpoint


async def test_dockers_client_cannot_drop_what_it_does_not_know(world):
    """It sends neither a port's address nor no-new-privileges."""
    plain = publishing((8080, 80))
    await deploy(world, publishing((8080, 80), address="127.0.0.1"))
    assert "swarm.publish.address=127.0.0.1" in (await refused(update(world, plain, DOCKER)))[1]
    strict = with_container(privileges=Privileges(no_new_privileges=True))(plain)
    await update(world, strict, accepting(Harm.OPEN_PORT))
    assert (await refused(update(world, plain, DOCKER)))[0] == {Harm.DROP_RESTRICTION}
    await update(world, plain)


async def test_database_never_has_two_tasks_in_an_update(world):
    """Another volume gets a warning, and overlaps."""
    first = UpdateConfig(order="start-first")
    specs = [replace(spec, update=first) for spec in (database(), service("web", "files"))]
    (warning,) = (await deploy(world, *specs)).warnings
    assert warning.startswith("service web: a start-first update runs two tasks on volume files")
    world.slow = {task.id for task in world.view.tasks}
    await deploy(world, *map(with_container(env=("A=1",)), specs))
    running = [t.service_id for t in world.view.tasks if t.status.state is TaskState.RUNNING]
    assert [running.count(world.service(name).id) for name in ("db", "web")] == [1, 2]


async def test_second_writer_is_refused(world):
    """A sidecar and a volume for each replica are no second writers."""
    await deploy(world, database())
    for change in (
        update(world, database(replicas=2)),
        update(world, database(replicas=2), DOCKER),
        deploy(world, database(), database("copy")),
        deploy(world, database(), replace(database("job"), mode=ReplicatedJobMode())),
    ):
        assert (await refused(change))[0] == {Harm.TWO_WRITERS}
    await deploy(
        world,
        database(),
        database("sidecar", args=("archive",)),
        database("each", "r{{.Task.Slot}}", 2),
    )
    assert "would all write to the database" in await update(
        world, database(replicas=2), accepting(Harm.TWO_WRITERS)
    )
    await update(world, labelled(database(replicas=0), stopped="2"))
    await update(world, database(replicas=2))


async def test_mount_that_was_added_by_hand_survives_a_deployment(world):
    """So does one that the file had."""
    await deploy(world, service("db", on="w1"))
    await update(world, service("db", "rows", on="w1"))
    await world.fill("w1", "rows")
    harms, message = await refused(deploy(world, service("db", on="w1", version=1)))
    assert (harms, "was mounted by hand" in message) == ({Harm.LEAVE_DATA}, True)
    await deploy(world, service("db", "rows", on="w1", version=1))
    _, said = await refused(deploy(world, service("db", "other", on="w1")))
    assert "stays in volume rows, which it no longer mounts" in said


async def test_mount_that_was_added_by_hand_stays_so_after_a_rollback(world):
    """The revision that records the change by hand is no file."""
    await deploy(world, service("db", on="w1"))
    await update(world, service("db", "rows", on="w1"))
    await world.fill("w1", "rows")
    await deploy(world, service("db", on="w1", version=1), consent=accepting(Harm.LEAVE_DATA))
    await world.control.services.submit(Rollback("db", world.service("db").version))
    await world.settle()
    _, message = await refused(deploy(world, service("db", on="w1", version=2)))
    assert "was mounted by hand" in message


async def test_dockers_deployment_cannot_turn_a_projects_volume_into_a_bind_mount(world):
    """The error says which command keeps the data."""
    bound = with_container(mounts=(Mount(type="bind", source="/home/me/data", target="/data0"),))
    await deploy(world, service("db", "rows"), project=StackProject())
    _, message = await refused(update(world, bound(service("db")), DOCKER))
    assert "deployed with `swarm up`" in message
    await world.remove_stack()
    await deploy(world, service("db", "rows"))
    await update(world, labelled(bound(service("db")), accept="leave-data"), DOCKER)


@pytest.mark.parametrize(
    ("kind", "harm"),
    [
        (Substitution.SHELL, Harm.OVERRIDE_VARIABLE),
        (Substitution.DOTENV, Harm.OVERRIDE_VARIABLE),
        (Substitution.SECRET, Harm.OVERRIDE_VARIABLE),
        (Substitution.EMPTY, Harm.UNSET_VARIABLE),
        (Substitution.DEFAULT, Harm.UNSET_VARIABLE),
    ],
)
async def test_substituted_variable_needs_consent_once(world, kind, harm):
    """From a script too."""
    spec, given = service("web"), {"substitutions": {"TAG": kind}}
    assert (await refused(deploy(world, spec, consent=ASKING, **given)))[0] == {harm}
    await refused(deploy(world, spec, **given))
    await deploy(world, spec, consent=accepting(harm), **given)
    await deploy(world, spec, consent=ASKING, **given)


async def test_first_start_password_changes_only_while_the_volume_is_empty(world):
    """No message has a password."""
    await deploy(world, database(env=("POSTGRES_PASSWORD=first",)))
    await world.fill(*world.locate("db"), "rows", VolumeContent.EMPTY)
    await deploy(world, database(env=("POSTGRES_PASSWORD=second",)))
    await world.fill(*world.locate("db"), "rows")
    harms, message = await refused(deploy(world, database(env=("POSTGRES_PASSWORD=third",))))
    assert harms == {Harm.CHANGE_PASSWORD}
    assert "second" not in message
    assert "third" not in message


async def test_secret_variable_with_a_first_start_password_is_not_replaced(world):
    """Nobody could set the former value again."""

    def store(value, consent=Consent()):  # noqa: B008 -- frozen
        change = VariablesChange(set=[WireVariable(name="PW", value=value, secret=True)])
        return world.store.update(lambda tx: change_variables(tx, "shop", change, consent=consent))

    placeholders = SecretVariables({"${secret:PW}": "pw"}, ("POSTGRES_PASSWORD",))
    spec = database(
        env=("POSTGRES_PASSWORD=${secret:PW}",),
        labels={VARIABLES_LABEL: format_variables(placeholders)},
        secrets=(SecretReference(secret_name="shop_pw", file=FileTarget(name="pw")),),
    )
    files = {
        "secrets": (FileSpec(name="shop_pw", labels=OWN),),
        "secret_variables": {"shop_pw": "PW"},
    }
    await store("first")
    await deploy(world, spec, **files)
    assert (await refused(store("second")))[0] == {Harm.CHANGE_PASSWORD}
    await store("first")
    await store("second", accepting(Harm.CHANGE_PASSWORD))
    assert "POSTGRES_PASSWORD would change" in (await deploy(world, spec, **files)).warnings[0]


async def test_updated_secret_survives_deployments_and_rollbacks(world):
    """A new content of the file, or the flag, ends that."""
    reference = SecretReference(secret_name="key", file=FileTarget(name="key"))
    secrets = world.control.secrets

    async def deploy_key(data, version=0, **fields):
        spec = with_container(secrets=(reference,))(service("web", version=version))
        await deploy(world, spec, secrets=(FileSpec(name="key", labels=OWN, data=data),), **fields)

    async def rotate(data, **options):
        row = secrets.get("key")
        await secrets.update("key", row.version, replace(row.spec, data=data), **options)

    def read():
        row = secrets.get("key")
        assert contents_of(world.service("web").spec) == {row.id: row.content}
        return secrets.data(row)

    await deploy_key(b"leaked")
    await rotate(b"new")
    for version in (1, 2):
        await deploy_key(b"leaked", version)
    await world.control.stacks.roll_back("shop", 1, {}, Origin())
    with pytest.raises(PreconditionError, match="was updated by hand"):
        await rotate(b"leaked", is_deployment=True)
    assert read() == b"new"
    await deploy_key(b"leaked", consent=accepting(Harm.REVERT_SECRET))
    assert read() == b"leaked"
    await rotate(b"new")
    for data in (b"newer", b"leaked"):
        await deploy_key(data)
        assert read() == data


async def test_renamed_data_folder_is_refused_and_so_is_a_dropped_one(world):
    """The new volume would have the laptop's data."""

    def project(*names):
        mounts = (ProjectMount(f"./{name}", "volume", name) for name in names)
        return {"project": StackProject(mounts=tuple(mounts))}

    await deploy(world, service("db", "rows", on="w1"), **project("rows"))
    await world.fill("w1", "rows")
    renamed = service("db", "other", on="w1")
    harms, message = await refused(deploy(world, renamed, **project("other")))
    assert (harms, "`x-mounts: {./other: ./rows}`" in message) == ({Harm.LEAVE_DATA}, True)
    await refused(deploy(world, service("db", on="w1"), is_dry_run=True, **project()))
    await deploy(world, service("db", "rows", on="w1"), is_dry_run=True, **project())
    await deploy(world, renamed, consent=accepting(Harm.LEAVE_DATA), **project("other"))


async def test_public_provider_needs_a_group_or_consent(world):
    """A company's own provider does not, and neither does one that was open before."""
    google = IdentityProvider(id="g", name="g", url="https://accounts.google.com")
    limited = replace(google, allowed_groups=("example.com",))
    for old in (None, limited):
        with pytest.raises(ConsequencesError, match="--accept open-sign-in"):
            refuse_open_sign_in(world.view, old, google, Consent())
    refuse_open_sign_in(world.view, None, google, accepting(Harm.OPEN_SIGN_IN))
    refuse_open_sign_in(world.view, google, google, Consent())
    for other in (limited, replace(google, url="https://sso.example.com")):
        refuse_open_sign_in(world.view, None, other, Consent())


async def test_automatic_rollback_is_never_refused(world):
    """One by hand is."""
    await deploy(world, service("db", on="w1"))
    await deploy(world, service("db", "rows", on="w1"))
    await world.fill("w1", "rows")
    roll_back = partial(world.control.stacks.roll_back, "shop", 1, {}, Origin())
    assert (await refused(roll_back()))[0] == {Harm.LEAVE_DATA}
    steps = SimpleNamespace(admit=lambda *_: "", record=lambda *_: None)
    assert "stays in volume rows" in (await roll_back(steps=steps)).warnings[0]
