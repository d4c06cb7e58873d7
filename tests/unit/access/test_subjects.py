"""Accounts, teams, roles, collections and grants; what callers see of them, and explanations."""

import pytest

from manager.access.explain import explain
from manager.control.access import collections, grants, subjects
from manager.control.access.lookup import find_account, find_group
from manager.control.images.access import image_access
from manager.control.signin.providers import remove_provider
from manager.store.backup_file import Backup, open_backup, seal_backup
from proto.access.collections import parse_collection
from proto.errors import (
    ConflictError,
    DeniedError,
    InvalidError,
    NameConflictError,
    NotFoundError,
    PreconditionError,
)
from proto.objects import Account, ApiToken, ClientCertificate, IdentityProvider
from tests.unit.access.conftest import BANK, SHOP, spec_of
from tests.unit.access.test_services import collection_of


async def group(world, name, *members):
    """Create an organization or a team."""
    change = subjects.GroupChange(added_members=members)
    row_id = world.new_id()
    await world.control.transact(
        lambda tx: subjects.create_group(tx, row_id, name, change, is_team="/" in name)
    )


async def remove_user(world, name):
    """Remove an account."""
    await world.control.transact(lambda tx: subjects.delete_account(tx, find_account(tx, name)))


@pytest.mark.parametrize(
    "text",
    [
        "",
        "Shared",
        "/Shared//x",
        "/Shared/../System",
        "/a/.",
        "/a b",
        "/é",
        "/a\n/b",
        "//",
        "/a" * 17,
    ],
)
def test_a_path_has_one_spelling(text):
    """Nothing can name a collection outside the subtree that it seems to be in."""
    with pytest.raises(InvalidError):
        parse_collection(text)


async def test_all_subjects_share_their_names_in_any_case(world):
    """So the subject of a grant is never ambiguous."""
    await group(world, "ops")
    for attempt in (
        lambda: world.user("OPS"),
        lambda: group(world, "Alice"),
        lambda: world.user("bob", is_service=True),
    ):
        with pytest.raises(NameConflictError):
            await attempt()


async def test_a_team_member_has_the_grants_of_the_organization(world):
    """Leaving the organization means leaving its teams."""
    await group(world, "ops")
    await group(world, "ops/web", "alice")
    await world.grant("ops", "view-only", BANK)
    assert world.rights("alice").allows("service.inspect", f"{BANK}/below")
    change = subjects.GroupChange(removed_members=["alice"])
    await world.control.transact(
        lambda tx: subjects.update_group(tx, find_group(tx, "ops", is_team=False), change)
    )
    assert not world.rights("alice").allows("service.inspect", BANK)
    assert len(world.view.memberships) == 0


async def test_a_new_user_of_the_same_name_inherits_nothing(world):
    """The removed user's credentials, grants and memberships are gone, and the service stays."""
    await world.as_("alice", "/Shared/Private/alice").services.create(spec_of("old"))
    await group(world, "ops", "alice")
    account_id = world.rights("alice").account_id
    rows = ApiToken("t", account_id=account_id), ClientCertificate("c", account_id=account_id)
    await world.store.update(lambda tx: [tx.create(row) for row in rows])
    await remove_user(world, "alice")
    view = world.view
    assert [len(table) for table in (view.tokens, view.clients, view.memberships, view.grants)] == [
        0,
        0,
        0,
        1,
    ]
    await world.user("alice")
    await world.as_("alice").services.create(spec_of("new"))
    assert collection_of(world, "new") == "/Shared/Private/alice+2"
    with pytest.raises(NotFoundError):
        world.as_("alice").services.get("old")


async def test_nobody_grants_or_revokes_more_than_they_hold(world):
    """Not on a collection above theirs, nor the default right to schedule."""
    await world.role("delegate", "grant.*", "service.inspect")
    await world.role("peek", "service.inspect")
    await world.grant("alice", "delegate", BANK)
    stronger = await world.grant("bob", "full-control", BANK)
    await world.grant("bob", "peek", BANK, by="alice")
    for role, path in (
        ("view-only", BANK),
        ("scheduler", BANK),
        ("peek", "/Shared"),
        ("peek", SHOP),
    ):
        with pytest.raises(DeniedError):
            await world.grant("alice", role, path, by="alice")
    with pytest.raises(DeniedError, match="more than they hold"):
        await world.as_("alice").transact(lambda tx: grants.remove_grant(tx, stronger))
    with pytest.raises(ConflictError, match="already exists"):
        await world.grant("bob", "peek", BANK)


@pytest.mark.parametrize("action", ["swarm.backup", "user.update", "service.updat", "nothing.*"])
async def test_a_role_has_only_actions_that_can_be_granted(world, action):
    """A backup has the cluster's root key."""
    with pytest.raises(InvalidError):
        await world.role("custom", action)


async def test_a_role_in_use_and_a_collection_with_objects_stay(world):
    """An empty collection takes its grants and its users' defaults along."""
    await world.role("peek", "service.*")
    await world.grant("bob", "peek", SHOP)
    await world.as_("alice").services.create(spec_of())
    for remove, text in (
        (grants.remove_role, "peek"),
        (grants.remove_role, "View Only"),
        *(
            (collections.remove_collection, path)
            for path in (SHOP, "/System", "/Shared/Private/bob")
        ),
    ):
        with pytest.raises(PreconditionError):
            await world.control.transact(lambda tx, remove=remove, text=text: remove(tx, text))
    await world.control.services.remove("web")
    await world.control.transact(lambda tx: collections.remove_collection(tx, SHOP))
    assert {grant.collection for grant in world.view.grants} == {BANK}
    assert world.rights("alice").default_collection == "/Shared/Private/alice"


async def test_a_user_sees_only_their_own_account_teams_and_grants(world):
    """And only the collections in which they have something."""
    await group(world, "ops", "alice")
    await group(world, "audit", "bob")
    view = world.as_("alice").view()
    assert [row.name for row in (*view.accounts, *view.groups) if view.shows(row)] == [
        "alice",
        "ops",
    ]
    assert [row.collection for row in view.grants if view.shows(row)] == [SHOP]
    assert [row.id for row in collections.all_collections(view)] == ["/Shared", SHOP]


async def test_an_explanation_names_the_grant_or_what_is_missing(world):
    """It mentions no grant on another collection."""
    alice = find_account(world.view, "alice")
    (grant,) = world.view.grants.find("subject_id", alice.id)
    given = f"grant {grant.id} gives alice the role restricted-control on {SHOP}"
    assert explain(world.view, alice, "service.update", SHOP) == (True, [given])
    assert explain(world.view, alice, "container.exec", SHOP) == (
        False,
        [
            f"{given}, which lacks container.exec",
            f"no grant gives alice container.exec on {SHOP} or a collection above it",
        ],
    )
    assert explain(world.view, alice, "node.schedule", "/Shared")[0]
    assert explain(world.view, alice, "swarm.backup", "/") == (
        False,
        ["only administrators have swarm.backup"],
    )


async def test_an_image_name_leaves_a_private_collection_but_enters_none(world):
    """Otherwise a build without `--collection` would take the name from the whole team."""
    rights, private = world.rights("alice"), "/Shared/Private/alice"
    assert image_access(rights, SHOP).replaceable == (private, SHOP)
    assert image_access(rights, private).replaceable == (private,)


async def test_a_backup_has_all_of_it(world):
    """Each table comes back with the same rows."""
    await group(world, "ops", "alice")
    await world.role("peek", "service.inspect")
    await world.as_("alice").services.create(spec_of())
    key = bytes(32)
    restored = open_backup(await seal_backup(Backup(0.0, world.view), key, world.rng), key).view
    for before, after in zip(world.view.tables, restored.tables, strict=True):
        assert {row.id: row for row in after} == {row.id: row for row in before}
    assert len(restored.memberships) == len(restored.roles) == 1


@pytest.mark.parametrize("way_out", ["second administrator", "socket"])
async def test_last_administrators_cannot_remove_their_identity_provider(world, way_out):
    """Its other administrators would lose their access too, so they do not count."""
    external = {"is_admin": True, "provider_id": "sso", "verified_until": 1.0}
    rows = [Account(id=name, name=name, **external) for name in ("root", "other")]
    rows.append(IdentityProvider(id="sso", name="sso"))
    await world.store.update(lambda tx: [tx.create(row) for row in rows])
    with pytest.raises(PreconditionError, match="is the last administrator"):
        await world.as_("root").transact(lambda tx: remove_provider(tx, "sso"))
    assert not find_account(world.view, "root").is_withdrawn
    if way_out != "socket":
        await world.user("local", is_admin=True, password_hash="hash")
    caller = world.as_("" if way_out == "socket" else "root")
    await caller.transact(lambda tx: remove_provider(tx, "sso"))
    assert "sso" not in world.view.providers
