"""Who may have which route, and what the table makes of the routes that exist."""

import codecs

import pytest

from manager.control import proxy
from manager.control.access import collections
from manager.control.deployments.request import Deployment, WantedService
from manager.control.files.contents import set_content
from manager.control.specs.advice import warnings_about
from manager.orchestrator.updates.update import is_start_first
from manager.proxy.htpasswd import read_users
from manager.proxy.table import proxy_settings, route_table
from proto.errors import DeniedError, InvalidError, PreconditionError
from proto.objects import (
    FileSpec,
    Mount,
    NetworkAttachmentConfig,
    NetworkSpec,
    ReplicatedMode,
    Secret,
    Service,
    UpdateConfig,
)
from proto.parsing.names import NAMESPACE_LABEL
from proto.routing.proxywire import ProxySpec
from tests.unit.access.conftest import BANK, SHOP, replace, spec_of, with_container
from tests.unit.access.test_stacks import deploy

HASH = "$2y$05$" + "a" * 53
USERS = f"alice:{HASH}\n".encode()


def routed(name, text, **labels):
    """Return a spec with routes."""
    return spec_of(name, labels={"swarm.route.main": text, **labels})


def relabel(text):
    """Return a change of a spec's routes."""
    return lambda spec: replace(spec, labels={"swarm.route": text})


def served(world):
    """Return the names of the services behind each route."""
    routes = route_table(world.view).routes
    return {name: [b.service_name for b in route.backends] for name, route in routes.items()}


async def assign(world, domain, path, *, force=False):
    """Assign a domain as an administrator."""
    await world.control.transact(lambda tx: proxy.assign_domain(tx, domain, path, force=force))


async def plant(world, spec):
    """Store a service as a version without routes would have, with no checks."""
    row = Service(id=world.new_id(), spec=spec)
    await world.store.update(lambda tx: tx.create(row))


@pytest.fixture
async def teams(world):
    """Give the shop a domain, and the bank a subdomain of it."""
    await assign(world, "example.com", SHOP)
    await assign(world, "Bank.example.com.", BANK)
    return world


@pytest.mark.parametrize(
    ("user", "host", "is_allowed"),
    [
        ("alice", "example.com", True),
        ("alice", "a.b.example.com/x", True),
        ("alice", "*.shop.example.com", True),
        ("alice", "*.example.com", False),
        ("alice", "bank.example.com", False),
        ("alice", "BANK.example.com./login", False),
        ("alice", "www.bank.example.com", False),
        ("alice", "notexample.com", False),
        ("alice", "*.com", False),
        ("bob", "*.bank.example.com", True),
        ("bob", "example.com/bank", False),
        ("", "bank.example.com", True),
        ("", "other.test", True),
    ],
)
async def test_users_route_only_their_domains(teams, user, host, is_allowed):
    """The longest assigned domain decides."""
    create = teams.as_(user).services.create(routed("web", f"{host}:80"))
    if is_allowed:
        await create
    else:
        with pytest.raises(DeniedError, match=r"not assigned|another collection"):
            await create
    assert len(served(teams)) == is_allowed


async def test_updates_rollbacks_and_moves_are_checked(teams):
    """Each can bring a host into a collection that does not have it."""
    await teams.as_("alice").services.create(routed("web", "shop.example.com:80"))
    with pytest.raises(DeniedError):
        await teams.update("alice", change=relabel("bank.example.com:80"))
    await teams.grant("alice", "restricted-control", BANK)
    with pytest.raises(DeniedError):
        await teams.update("alice", collection=BANK)
    await teams.update("alice", change=relabel("www.example.com:80"))
    await assign(teams, "shop.example.com", BANK)
    with pytest.raises(DeniedError):
        await teams.roll_back("alice")


async def test_a_grant_on_the_root_gives_no_domain(world):
    """The table alone would serve it."""
    await world.grant("alice", "restricted-control", "/")
    with pytest.raises(DeniedError):
        await world.as_("alice", "/").services.create(routed("web", "a.test:80"))


async def test_an_administrator_needs_no_assignment_until_a_user_takes_over(world):
    """The user can neither add a host nor run other code under this one."""
    await world.as_("", SHOP).services.create(routed("web", "a.test:80"))
    assert served(world) == {"a.test": ["web"]}
    with pytest.raises(DeniedError):
        await world.update("alice", change=relabel("a.test:80 b.test:80"))
    with pytest.raises(InvalidError, match=r"swarm domain assign a\.test /Shared/shop"):
        await world.update("alice", change=with_container(image="web:2"))


async def test_a_reassigned_domain_stops_the_routes_of_its_former_owner(teams):
    """The stale route blocks neither the new owner nor its own service."""
    await teams.as_("alice").services.create(routed("web", "shop.example.com:80"))
    with pytest.raises(PreconditionError, match=r"stop the routes shop.example.com \(web\)"):
        await assign(teams, "example.com", BANK)
    assert served(teams) == {"shop.example.com": ["web"]}
    await assign(teams, "example.com", BANK, force=True)
    await teams.as_("bob").services.create(routed("new", "shop.example.com:80"))
    await teams.update("alice", change=with_container(image="web:2"))
    assert served(teams) == {"shop.example.com": ["new"]}


async def test_a_collection_with_a_domain_stays(teams):
    """A new collection with that path would inherit the domain."""
    with pytest.raises(PreconditionError, match="domains: 1"):
        await teams.control.transact(lambda tx: collections.remove_collection(tx, BANK))


async def test_a_route_is_shared_only_by_weight(teams):
    """The options of both apply."""
    await teams.control.services.create(routed("blue", "example.com:80,sticky"))
    with pytest.raises(PreconditionError, match="used by another service"):
        await teams.as_("alice").services.create(routed("green", "example.com:80"))
    await teams.control.services.create(routed("green", "example.com:81,weight=5,rate=9/m"))
    route = route_table(teams.view).routes["example.com"]
    weights = {b.service_name: (b.port, b.weight) for b in route.backends}
    assert weights == {"blue": (80, 100), "green": (81, 5)}
    assert (route.options.is_sticky, route.options.rate) == (True, 9)
    with pytest.raises(PreconditionError, match="used by service blue"):
        await teams.update("", "green", change=relabel("example.com:81"))


def stack(secrets=(), **routes):
    """Return a stack with a service for each route."""
    labels = {NAMESPACE_LABEL: "app"}
    services = (WantedService(routed(f"app_{n}", text, **labels)) for n, text in routes.items())
    files = tuple(FileSpec(f"app_{name}", labels, data) for name, data in secrets)
    return Deployment(stack="app", services=tuple(services), secrets=files)


async def test_a_deployment_may_swap_routes_but_not_repeat_one(world):
    """The order of its services does not matter."""
    await deploy(world, "", stack(a="a.test:80", b="b.test:80"))
    await deploy(world, "", stack(a="b.test:80", b="a.test:80"))
    with pytest.raises(InvalidError, match="already used by service app_a"):
        await deploy(world, "", stack(a="b.test:80", b="b.test:80"))
    assert served(world) == {"a.test": ["app_b"], "b.test": ["app_a"]}


async def test_a_stack_names_its_own_secret(teams):
    """It is found without the stack's prefix."""
    await deploy(teams, "alice", stack([("users", USERS)], web="example.com:80,auth=users"))
    assert route_table(teams.view).routes["example.com"].users == (("alice", HASH),)


async def test_a_route_needs_a_usable_secret_and_keeps_it(teams):
    """A new content applies at once, if it is valid."""
    spec = routed("web", "example.com:80,auth=users")
    await teams.control.secrets.create(FileSpec("users", {}, USERS))
    with pytest.raises(InvalidError, match='secret "users" not found'):
        await teams.as_("alice").services.create(spec)
    await teams.control.services.create(spec)
    with pytest.raises(PreconditionError, match="in use by the following service: web"):
        await teams.control.secrets.remove("users")
    version = teams.control.secrets.get("users").version
    with pytest.raises(InvalidError, match="line 1 is not USER:HASH") as caught:
        await teams.control.secrets.update("users", version, FileSpec("users", {}, b"a:hunter2"))
    assert "hunter2" not in caught.value.message
    await teams.control.secrets.update("users", version, FileSpec("users", {}, b"b" + USERS))
    assert route_table(teams.view).routes["example.com"].users == (("balice", HASH),)


async def test_a_route_that_has_lost_its_passwords_is_closed(world):
    """Its requests do not fall through to the open route."""
    secret = await world.control.secrets.create(FileSpec("users", {}, USERS))
    await world.control.services.create(routed("web", "a.test:80 a.test/admin:80,auth=users"))
    await world.store.update(lambda tx: tx.delete(Secret, secret))
    assert served(world) == {"a.test": ["web"], "a.test/admin": []}


async def test_internal_networks_need_the_option(world):
    """Without it the service is rejected."""
    await world.control.networks.create(NetworkSpec("db", is_internal=True))
    task = {"networks": (NetworkAttachmentConfig("db"),)}
    spec = spec_of(labels={"swarm.route": "a.test:80"}, task=task)
    with pytest.raises(InvalidError, match="add the option internal"):
        await world.control.services.create(spec)
    await world.control.services.create(relabel("a.test:80,internal")(spec))
    assert served(world) == {"a.test": ["web"]}


async def test_a_stack_warns_of_a_route_among_the_containers_labels(world):
    """That is where `labels` of a compose file puts it."""
    spec = spec_of("app_web", labels={NAMESPACE_LABEL: "app"})
    spec = with_container(labels={"swarm.route": "a.test:80"})(spec)
    assert "deploy.labels" in warnings_about(spec)[0]
    await world.control.services.create(spec)
    assert served(world) == {}


async def test_older_labels_block_neither_other_routes_nor_their_service(world):
    """Of two services with one route, one is served."""
    await plant(world, routed("web", "not a route"))
    await world.control.services.create(routed("good", "a.test:80"))
    await plant(world, routed("copy", "a.test:80"))
    await world.update("", change=with_container(image="web:2"))
    errors = [claim.error for claim in route_table(world.view).claims if claim.error]
    assert (len(served(world)["a.test"]), len(errors)) == (1, 2)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_password_files_as_people_save_them(encoding):
    """Comments, blank lines and CRLF are ignored."""
    data = codecs.encode(f"# users\r\nalice:{HASH} \r\n\r\nbob:{HASH}", encoding)
    assert read_users(data) == (("alice", HASH), ("bob", HASH))


@pytest.mark.parametrize(
    ("data", "message"),
    [
        (b"a:$apr1$abc$def", "htpasswd -B"),
        (b"a:$2y$14$" + b"a" * 53, "cost above 10"),
        (USERS * 2, "line 2 repeats"),
        (b"\n", "no users"),
    ],
)
def test_unusable_password_files(data, message):
    """The error names the line."""
    with pytest.raises(InvalidError, match=message):
        read_users(data)


def with_start_first(mount):
    """Return a change that adds a mount, and names the order start-first."""
    update = UpdateConfig(order="start-first")
    return lambda spec: replace(with_container(mounts=(mount,))(spec), update=update)


@pytest.mark.parametrize(
    ("change", "overlaps", "warns"),
    [
        (lambda spec: spec, True, False),
        (with_container(mounts=(Mount("tmpfs", target="/tmp"),)), True, False),
        (with_container(mounts=(Mount(source="db", target="/db"),)), False, True),
        (lambda spec: replace(spec, update=UpdateConfig()), False, True),
        (lambda spec: replace(spec, update=UpdateConfig(), mode=ReplicatedMode(2)), False, False),
        (lambda spec: replace(spec, labels={}), False, False),
        (with_start_first(Mount(source="files", target="/files")), True, False),
        (with_start_first(Mount(source="db", target="/var/lib/mysql")), False, True),
    ],
    ids=["default", "tmpfs", "volume", "settings", "replicas", "unrouted", "named", "database"],
)
def test_routed_services_overlap_their_tasks_where_that_is_harmless(change, overlaps, warns):
    """Otherwise their users are told if an update leaves no task."""
    spec = change(routed("web", "a.test:80"))
    assert (is_start_first(Service(id="web", spec=spec)), bool(warnings_about(spec))) == (
        overlaps,
        warns,
    )


async def test_the_proxy_keeps_its_settings_while_it_is_off(world):
    """Otherwise enabling it again would open its ports on all nodes."""
    transact = world.control.transact
    await transact(lambda tx: proxy.enable(tx, ProxySpec(node_label="edge", https_port=8443)))
    for _ in range(2):
        await transact(proxy.disable)
        assert proxy_settings(world.view) is None
        settings = await transact(lambda tx: proxy.enable(tx, ProxySpec()))
        assert (settings.node_label, settings.https_port) == ("edge", 8443)


async def test_forward_auth_names_only_a_service_that_the_team_may_use(teams):
    """The error is the same for a service that is missing, foreign or not shared."""
    await teams.as_("bob", BANK).services.create(routed("bank", "bank.example.com:90,shared-auth"))
    await teams.control.services.create(routed("sso", "sso.test:90,shared-auth admin.test:91"))
    alice = teams.as_("alice", SHOP).services
    await alice.create(routed("own", "own.example.com:90,shared-auth"))
    for address in ("none:90", "bank:90", "sso:91", "own:91"):
        with pytest.raises(InvalidError, match="forward-auth: found no service"):
            await alice.create(routed("web", f"example.com:80,forward-auth={address}"))
    with pytest.raises(InvalidError, match="forward-auth: found no service"):
        await teams.control.services.create(routed("web", "a.test:80,forward-auth=own:90"))
    text = "example.com/a:80,forward-auth=sso:90 example.com/b:80,forward-auth=own:90"
    await alice.create(routed("web", f"{text} example.com:80"))
    routes = route_table(teams.view).routes
    assert [routes[f"example.com/{p}"].authenticator.service_name for p in "ab"] == ["sso", "own"]
    await teams.update("", "sso", change=relabel("sso.test:90"))
    assert served(teams)["example.com/a"] == []
    assert route_table(teams.view).routes["example.com"].removes_identity


async def test_forward_auth_wins_over_the_users_of_a_newer_service(world):
    """The route has one way to log in."""
    await world.control.secrets.create(FileSpec(name="users", data=USERS))
    await world.control.services.create(routed("sso", "sso.test:90"))
    await world.control.services.create(routed("web", "a.test:80,forward-auth=sso:90"))
    newer = Service(id="z" * 25, spec=routed("next", "a.test:80,weight=1,auth=users"))
    await world.store.update(lambda tx: tx.create(newer))
    route = route_table(world.view).routes["a.test"]
    assert (route.authenticator.service_name, route.users, len(route.backends)) == ("sso", (), 2)


async def test_forward_auth_in_a_stack_does_not_depend_on_the_order(world):
    """A whole deployment is refused if it lacks the service; Docker's client sends one by one."""

    def wanted(stack):
        texts = {"app": f"{stack}.test:80,forward-auth=sso:90", "sso": f"sso.{stack}.test:90"}
        return [routed(f"{stack}_{n}", t, **{NAMESPACE_LABEL: stack}) for n, t in texts.items()]

    services = tuple(WantedService(spec=spec) for spec in wanted("a"))
    with pytest.raises(InvalidError, match="found no service sso"):
        await deploy(world, "", Deployment(stack="a", services=services[:1]))
    await deploy(world, "", Deployment(stack="a", services=services))
    assert served(world)["a.test"] == ["a_app"]
    for spec, expected in zip(wanted("b"), ([], ["b_app"]), strict=True):
        await world.control.services.create(spec)
        assert served(world)["b.test"] == expected


async def test_maintenance_page_is_a_config_that_the_team_may_use(teams):
    """It stays, and stays small enough, while a route names it."""
    alice = teams.as_("alice", SHOP)
    await teams.control.configs.create(FileSpec(name="hidden", data=b"x"))
    await alice.configs.create(FileSpec(name="large", data=bytes(65_537)))
    page = await alice.configs.create(FileSpec(name="page", data=b"soon"))
    for name, error in {"none": "not found", "hidden": "not found", "large": "64 KiB"}.items():
        with pytest.raises(InvalidError, match=error):
            await alice.services.create(routed("web", f"example.com:80,maintenance-page={name}"))
    await alice.services.create(routed("web", "example.com:80,maintenance-page=page"))
    assert route_table(teams.view).routes["example.com"].page == b"soon"
    with pytest.raises(PreconditionError, match="in use by the following service: web"):
        await alice.configs.remove("page")
    with pytest.raises(InvalidError, match="64 KiB"):
        await teams.store.update(lambda tx: set_content(tx, tx.configs.get(page), bytes(65_537)))


async def test_route_that_loses_a_restriction_is_named(world):
    """`--route-add` replaces a route, which users may take for adding an option."""
    services = world.control.services
    await services.create(routed("web", "a.test:80,allow=::1 b.test:80,allow=::1"))
    changed = routed("web", "a.test:80,compress b.test:80,allow=::2")
    (warning,) = await services.update("web", world.service().version, changed)
    assert warning.startswith("route a.test no longer checks the client's address")
