"""What the managers tell nodes to keep, and which names of the store expire."""

import pytest

from manager.control.images import retention
from manager.store.stacks.state import StackState, encode_state
from proto.errors import InvalidError
from proto.images.imagestore import RemovalCandidate
from proto.objects import (
    ClusterImage,
    ExpiredName,
    ImageTag,
    ManagerStatus,
    Repository,
    RetentionRule,
    StackRevision,
)
from tests.unit.access.conftest import BANK, SHOP, World, replace, spec_of, with_container

ID, DIGEST = (f"sha256:{digit * 64}" for digit in "ab")
PULLED = RemovalCandidate(image_id=ID, digests=(DIGEST,), tags=("docker.io/library/app:latest",))
BUILT = RemovalCandidate(image_id=ID, published=("docker.io/library/shop:1",))


@pytest.fixture
async def world():
    """An empty cluster, whose manager can hold images."""
    made = await World().start()
    manager = replace(made.view.nodes.get("m1"), manager_status=ManagerStatus())
    await made.store.update(lambda tx: tx.update(manager))
    return made


async def create(world, *rows):
    """Store rows, one after the other."""
    for row in rows:
        await world.store.update(lambda tx, row=row: tx.create(row))


async def publish(world, *names, collection="/"):
    """Put an image under each name into the store."""
    for name in names:
        digest = f"sha256:{len(world.view.images):064x}"
        tag = ImageTag(name, digest=digest, collection=collection)
        await create(world, ClusterImage(digest, holders=("m1",)), tag)


async def is_kept(world, candidate):
    """Ask as a node does."""
    return await world.control.images.find_unneeded([candidate]) == []


@pytest.mark.parametrize(
    "image", ["app", "docker.io/library/app:latest", f"other:2@{DIGEST}", ID, ID[7:], ID[7:19]]
)
async def test_a_kept_version_keeps_its_image(world, image):
    """However it names the image, and until the service is removed."""
    await world.control.services.create(spec_of(image=image))
    for later in ("app:2", "app:3"):
        assert await is_kept(world, PULLED)
        await world.update("", change=with_container(image=later))
    assert await is_kept(world, PULLED)
    assert not await is_kept(world, RemovalCandidate(image_id=f"sha256:{'c' * 64}"))


async def test_a_stack_revision_keeps_its_image(world):
    """Also if no service has it any more."""
    assert not await is_kept(world, PULLED)
    data = encode_state(StackState(services={"web": spec_of(image="app")}))
    await create(world, StackRevision("shop.1", stack="shop", number=1, data=data))
    assert await is_kept(world, PULLED)
    await world.store.update(lambda tx: tx.delete(StackRevision, "shop.1"))
    assert not await is_kept(world, PULLED)


async def test_a_node_keeps_what_the_managers_have_lost(world):
    """It may have the only copy."""
    await create(world, ClusterImage(DIGEST, image_id=ID))
    assert await is_kept(world, PULLED)
    await world.store.update(lambda tx: tx.update(replace(tx.images.get(DIGEST), holders=("m1",))))
    assert not await is_kept(world, PULLED)


async def test_a_built_tag_goes_only_after_it_has_expired(world):
    """That the store lacks the name is not enough, as after a restore or `image rm --cluster`."""
    assert await is_kept(world, BUILT)
    await publish(world, "shop:1")
    assert await world.control.images.prune_names((), None) == ["shop:1"]
    assert not await is_kept(world, BUILT)
    await publish(world, "shop:1")
    assert await is_kept(world, BUILT)
    await world.control.images.remove_name("shop:1")
    assert await is_kept(world, BUILT)


async def test_a_prune_leaves_what_is_used_or_in_a_repository(world):
    """A service from before a name was published has no digest."""
    await world.control.services.create(spec_of("early", image="shop:1"))
    await publish(world, "shop:1", "shop:2", "shop:3", "blog:1", "ops/site:1")
    await create(world, Repository("ops/site"))
    await world.control.services.create(spec_of("pinned", image="shop:2"))
    images = world.control.images
    assert await images.prune_names((), 0.0) == []
    assert await images.prune_names(("shop",), None) == ["shop:3"]
    assert await images.prune_names((), None) == ["blog:1"]


async def test_a_user_prunes_only_the_own_names(world):
    """The others are not even mentioned."""
    for path, name in ((SHOP, "shop:1"), (BANK, "bank:1")):
        await world.collection(path)
        await publish(world, name, collection=path)
    await world.user("alice")
    await world.grant("alice", "restricted-control", SHOP)
    await world.grant("alice", "view-only", BANK)
    assert await world.as_("alice").images.prune_names((), None) == ["shop:1"]


async def test_rules_count_for_each_repository(world):
    """An age keeps more, and expired names are forgotten after a while."""
    await publish(world, "shop:1", "shop:2", "shop:3", "blog:1", "base:v1", "base:v2")
    images, now = world.control.images, world.view.image_tags.get("shop:1").updated_at
    assert await images.apply_retention(now + 1e9) == []
    await images.set_retention([RetentionRule("*:[0-9]", keep_last=1, keep_seconds=60)])
    assert await images.apply_retention(now + 59) == []
    assert await images.apply_retention(now + 61) == ["shop:1", "shop:2"]
    assert len(world.view.table(ExpiredName)) == 2
    await images.apply_retention(now + retention.EXPIRED_SECONDS + 1)
    assert len(world.view.table(ExpiredName)) == 0


@pytest.mark.parametrize(
    ("rule", "message"),
    [
        (RetentionRule("shop:*"), "give it a count or an age"),
        (RetentionRule("shop", keep_last=1), r"use shop:\*"),
        (RetentionRule("a b", keep_last=1), "invalid pattern"),
        (RetentionRule("[", keep_last=1), "is not closed"),
        (RetentionRule(keep_last=-1), "must be from 0"),
    ],
)
async def test_a_bad_rule_is_rejected(world, rule, message):
    """The error says how to fix it."""
    with pytest.raises(InvalidError, match=message):
        await world.control.images.set_retention([rule])
