"""Which branches have previews, and what these cannot reach."""

import pytest

from manager.allocator.subnets import is_waiting_for_removal
from manager.control.deployments.request import WantedService
from manager.control.images.references import References, is_needed
from manager.control.stacks.revisions import Origin
from manager.control.stacks.variables import change_variables
from manager.git import deployments, jobs, previews
from manager.store import Transaction, View
from manager.store.git_sources import list_previews
from node.space.images import find_unused, remove_unused
from proto.deployments.gitwire import VariablesChange, WireVariable
from proto.errors import ConflictError, DeniedError, InvalidError
from proto.objects import (
    DomainAssignment,
    EndpointSpec,
    GitDeployment,
    Mount,
    NetworkSpec,
    PortConfig,
    Quota,
    StackSource,
    SubnetConfig,
)
from tests.unit.access.conftest import SHOP, replace
from tests.unit.access.test_quotas import limit, sized
from tests.unit.access.test_stacks import deployment
from tests.unit.git.test_variables import set_variables
from tests.unit.space.test_images import state_of
from worker.images.state import STORE, TASK, StoreState


def find_previews(leader):
    """Return those that are not being removed, by their branches' last words."""
    rows = list_previews(leader.world.view, "app")
    return {row.spec.branch.partition("/")[2]: row for row in rows if not row.ending_since}


@pytest.fixture
async def preview(leader, world):
    """That of the branch feature/x; there may be two."""
    await set_variables(world, "alice", secret=True, KEY="production")
    change = VariablesChange(set=[WireVariable(name="MODE", value="test")])
    await world.as_("alice").transact(
        lambda tx: change_variables(tx, "app", change, for_previews=True)
    )
    await leader.follow(previews="feature/*", preview_domain="preview.test", previews_max=2)
    await leader.push("a", x="x1")
    return find_previews(leader)["x"]


async def test_preview_has_its_own_collection_account_and_variables(leader, world, preview):
    """It fetches with its parent's token."""
    job = jobs.create_job(world.view, preview, "/checkout", "/socket")
    assert (job.collection, job.values, job.secrets) == (
        f"{SHOP}/{preview.id}",
        {"MODE": "test"},
        {},
    )
    assert job.host == f"{preview.id.removeprefix('app-')}.preview.test"
    rights = world.rights(f"git.{preview.id}")
    assert [rights.allows("secret.use", path) for path in (job.collection, SHOP)] == [True, False]
    assert jobs.find_remote(world.view, preview, 0.0).credentials.token == "sesame"
    await leader.apply(leader.rows(preview.id)[0])
    assert leader.states(preview.id) == [("x1", "deployed")]


def test_similar_branches_get_different_labels():
    """Each is a valid label of DNS."""
    branches = ("a/b", "a-b", "A/B", "ü", f"{'x' * 99}1", f"{'x' * 99}2")
    names = {previews.name_branch("app", branch) for branch in branches}
    assert len(names) == len(branches)
    assert all(len(name) < 30 and name.isascii() and name[0] != "-" for name in names)


@pytest.mark.parametrize(
    ("what", "message"),
    [
        ("secret", "secret app_key: a preview cannot use external or named"),
        ("volume", "volume app_data: a preview cannot use external or named"),
        ("network", "network app_net: a preview cannot use external or named"),
        ("port", "cannot publish ports"),
        ("route", r"route app\.test: a preview can only route its own host"),
    ],
)
async def test_leader_refuses_what_reaches_beyond_a_preview(leader, preview, what, message):
    """Whatever the deploying process has sent."""
    mounts = (Mount("volume", "app_data", "/data"),) if what == "volume" else ()
    secret = "app_key" if what == "secret" else f"{preview.id}_key"
    wanted = deployment(preview.id, secret=secret, mounts=mounts)
    spec = wanted.services[0].spec
    if what == "port":
        spec = replace(spec, endpoint=EndpointSpec(ports=(PortConfig(target_port=80),)))
    if what == "route":
        spec = replace(spec, labels={**spec.labels, "swarm.route": "app.test:80"})
    external = ("app_net",) if what == "network" else ()
    wanted = replace(wanted, services=(WantedService(spec),), external_networks=external)
    with pytest.raises((InvalidError, DeniedError), match=message):
        await leader.apply(leader.rows(preview.id)[0], wanted)


async def test_branch_beyond_the_limit_waits_for_a_removal(leader, world, preview):
    """An unreachable repository removes nothing."""
    await leader.poll("a", x="x1", y="y1", z="z1")
    await leader.poll(error="cannot connect")
    assert (set(find_previews(leader)), leader.source().waiting) == ({"x", "y"}, ("feature/z",))
    await leader.poll("a", y="y1", z="z1")
    await world.store.update(lambda tx: previews.forget_preview(tx, preview.id))
    await leader.poll("a", y="y1", z="z1")
    assert (set(find_previews(leader)), leader.source().waiting) == ({"y", "z"}, ())
    assert preview.collection not in world.view.collections
    assert preview.account_id not in world.view.accounts


async def test_expired_preview_returns_with_its_next_commit(leader, world, preview):
    """A poll alone does not bring it back."""
    old = replace(preview, pushed_at=preview.pushed_at - leader.source().spec.preview_seconds)
    await world.store.update(lambda tx: tx.update(old))
    await leader.poll("a", x="x1")
    await world.store.update(lambda tx: previews.forget_preview(tx, preview.id))
    await leader.poll("a", x="x1")
    assert preview.id not in world.view.table(StackSource)
    await leader.poll("a", x="x2")
    assert leader.states(preview.id) == [("x2", "running")]


async def test_preview_does_not_take_over_a_stack_of_its_name(leader, world, preview):
    """Its removal would delete that."""
    name = f"app-{previews.name_branch('app', 'feature/y')}"
    await world.as_("bob").stacks.deploy(deployment(name, secret="key"), Origin())
    await leader.poll("a", x=preview.commit, y="y1")
    assert leader.source().waiting == ("feature/y",)


def is_running(world, preview):
    """Tell whether a preview has services."""
    return bool(world.view.services.count("stack", preview.id))


async def test_preview_gives_its_share_of_a_quota_to_production(leader, world, preview):
    """A refused change stops nothing, and the preview returns once there is room."""
    assert world.view.collections.get(preview.collection).quota == Quota(tasks=100)
    await leader.apply(leader.rows(preview.id)[0])
    await limit(world, tasks=3)
    services = world.as_("alice").services
    await services.create(sized("fits"))
    with pytest.raises(DeniedError, match="quota exceeded"):
        await services.create(sized("large", 2))
    assert is_running(world, preview)
    await services.create(sized("last"))
    assert not is_running(world, preview)
    assert "production needs its share of the quota" in leader.rows(preview.id)[0].error
    await leader.poll("a", x="x2")
    with pytest.raises(DeniedError, match="quota exceeded"):
        await leader.apply(leader.rows(preview.id)[0])
    await services.remove("last")
    await leader.apply(leader.rows(preview.id)[0])
    assert is_running(world, preview)


async def test_preview_gives_its_route_to_production(leader, world, preview):
    """It cannot take the route back."""
    domain = DomainAssignment(id="preview.test", collection=SHOP)
    await world.store.update(lambda tx: tx.create(domain))
    route = {"swarm.route": f"{preview.spec.host}:80"}
    wanted = deployment(preview.id, secret=f"{preview.id}_key")
    spec = wanted.services[0].spec
    wanted = replace(wanted, services=(WantedService(replace(spec, labels=spec.labels | route)),))
    await leader.apply(leader.rows(preview.id)[0], wanted)
    await world.as_("alice").services.create(sized("site", labels=route))
    assert not is_running(world, preview)
    await leader.poll("a", x="x2")
    with pytest.raises(InvalidError, match="already used"):
        await leader.apply(leader.rows(preview.id)[0], wanted)


async def test_preview_gives_its_subnet_to_production(leader, world, preview):
    """Another team cannot stop it that way."""
    await leader.apply(leader.rows(preview.id)[0])
    (held,) = world.view.networks.find("stack", preview.id)
    spec = NetworkSpec("fixed", subnets=(SubnetConfig(subnet=held.subnets[0].subnet),))
    await world.as_("alice").networks.create(NetworkSpec("pooled"))
    with pytest.raises(ConflictError, match="overlaps"):
        await world.as_("bob").networks.create(spec)
    assert is_running(world, preview)
    await world.as_("alice").networks.displace_previews(spec)
    assert not is_running(world, preview)
    assert is_waiting_for_removal(world.view, world.view.cluster, spec)


def test_one_team_does_not_get_all_turns():
    """Its further deployment waits, although it is older than the other team's."""
    tx = Transaction(View.empty(), 0.0)
    for name in ("a1", "a2", "a3", "a4", "b1", "b2"):
        tx.create(StackSource(id=name, collection=f"/Shared/{name[0]}"))
        tx.create(GitDeployment(id=f"{name}.1", stack=name))
    turns = deployments.choose_turns(tx.to_view(), 4)
    assert [source.id for source, _ in turns] == ["a1", "a2", "a3", "b1"]


async def test_preview_gives_its_turn_to_production(leader, world, preview):
    """It gets the turn back afterwards."""
    await leader.poll("b", x="x1")
    assert [row.stack for _, row in deployments.choose_turns(world.view, 1)] == ["app"]
    await leader.finish("failed")
    assert [row.stack for _, row in deployments.choose_turns(world.view, 1)] == [preview.id]


@pytest.mark.parametrize("is_fetched", [False, True])
async def test_newest_images_go_with_their_preview(leader, world, preview, is_fetched):
    """Unless something else names them, or the branch has a preview again."""
    state = StoreState(collections={preview.collection: state_of(("a", TASK, "db:1"))})
    if is_fetched:  # A node keeps the store's images outside all collections.
        state = state_of(("a", STORE, f"{preview.id}_web@sha256:{'0' * 64}"))
    (image,) = find_unused(state, (), is_under_pressure=False)
    assert is_needed(world.view, References(), image.candidate)
    await leader.poll("a")
    await world.store.update(lambda tx: previews.forget_preview(tx, preview.id))
    assert not is_needed(world.view, References(), image.candidate)
    assert is_needed(world.view, References(digests=frozenset("a")), image.candidate)
    assert remove_unused(state, [image], ())[1] == [image]
    await leader.poll("a", x="x2")
    assert is_needed(world.view, References(), image.candidate)
