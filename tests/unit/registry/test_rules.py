"""The registry's rules, on a state in memory."""

from contextlib import nullcontext

import pytest

from manager.access.resolve import rights_of_account
from manager.access.rights import ADMINISTRATOR
from manager.control.registry import deliveries, retention
from manager.control.registry.access import new_repository
from manager.control.registry.contents import check_manifest, record_blob, record_manifest
from manager.control.registry.deletion import delete_manifest
from manager.control.registry.repositories import update_repository
from manager.control.registry.targets import check_allowed
from manager.control.specs.image_pinning import find_image
from manager.store import Transaction, View
from manager.store.images.repositories import find_manifest, is_own_registry, manifests_of
from proto.access.imageaccess import FULL_ACCESS
from proto.errors import ConflictError, DeniedError, InvalidError
from proto.images.registry import Destination, RecordBlob
from proto.levels import FEATURE_LEVEL
from proto.objects import (
    Account,
    Cluster,
    ClusterImage,
    Collection,
    Grant,
    Group,
    ImageBlob,
    ImageTag,
    Membership,
    Repository,
    RetentionRule,
    StackRevision,
    Webhook,
    WebSettings,
)
from proto.objects.images import ARTIFACT

NAME, SHOP, DAY = "ops/shop", "/Shared/shop", 86_400.0
SIGNED = f"sha256-{'5' * 64}.sig"


def digest(number):
    """Return a digest."""
    return f"sha256:{number:064x}"


class State:
    """A cluster whose team ops/web, with alice, controls `SHOP`."""

    def __init__(self):
        self.tx = Transaction(View.empty(), 0.0)
        self.tx.create(Cluster("cluster", feature_level=FEATURE_LEVEL))
        self.add(
            *(Account(name, name=name) for name in ("alice", "bob")),
            Group("ops", name="ops"),
            Group("web", name="ops/web", organization_id="ops"),
            Membership("m", group_id="web", account_id="alice"),
            *(Collection(path) for path in (SHOP, "/Shared/bank")),
            Grant("g", subject_id="web", role_id="restricted-control", collection=SHOP),
        )

    def later(self, seconds=1.0):
        """Begin the next transaction."""
        self.tx = Transaction(self.tx.to_view(), self.tx.now + seconds)
        return self.tx

    def add(self, *rows):
        """Store rows."""
        self.later()
        for row in rows:
            self.tx.create(row)

    def rights(self, name):
        """Return a user's rights."""
        return rights_of_account(self.tx, self.tx.accounts.get(name))

    def push(self, number, tag="", name=NAME, **fields):
        """Record a manifest."""
        row = ClusterImage(digest(number), blobs=(ImageBlob(digest(number), 1),), **fields)
        tx, found = self.later(), self.tx.repositories.get(name)
        to = Destination(name=name, collection=found.collection, may_overwrite=True)
        record_manifest(tx, to, tx.images.get(row.id) or tx.create(row), tag)

    def settle(self, seconds=60.0):
        """Let the leader's loop run; return the numbers of the repository's manifests."""
        retention.apply_retention(self.later(seconds), NAME, 100)
        for _ in range(4):
            for row_id in retention.due_manifests(self.later(60), self.tx.now):
                retention.expire_manifest(self.tx, row_id)
        self.tx.check()
        return [number for number in range(20) if find_manifest(self.tx, NAME, digest(number))]


@pytest.fixture
def state():
    """A state without repositories."""
    return State()


def shop(**settings):
    """Return the team's repository."""
    return Repository(NAME, owner_id="ops", collection=SHOP, **settings)


def test_a_new_repository_goes_where_its_owner_works(state):
    """With two such collections, the caller has to choose."""
    assert new_repository(state.tx, ADMINISTRATOR, NAME).collection == SHOP
    assert new_repository(state.tx, ADMINISTRATOR, "bob/a").collection == "/Shared/Private/bob"
    state.add(Grant("h", subject_id="ops", role_id="full-control", collection="/Shared/bank"))
    with pytest.raises(InvalidError, match="several collections"):
        new_repository(state.tx, state.rights("alice"), NAME)


@pytest.mark.parametrize("name", [NAME, "alice/a", "nobody/a", "nginx"])
def test_nobody_takes_a_name_of_another_owner(state, name):
    """Having built an image under an organization's name does not help."""
    state.add(ImageTag(f"{NAME}:0", digest=digest(0), collection="/Shared/Private/bob"))
    with pytest.raises(DeniedError):
        new_repository(state.tx, state.rights("bob"), name)


def test_a_repository_adopts_only_built_images_of_its_collection(state):
    """Otherwise it would give them to others."""
    state.add(ImageTag(f"{NAME}:0", digest=digest(0), collection="/Shared/Private/bob"))
    for rights in (state.rights("alice"), ADMINISTRATOR):
        with pytest.raises(ConflictError):
            new_repository(state.tx, rights, NAME, SHOP)


def test_a_users_name_counts_for_others_only_with_the_host(state):
    """Without it, it could hide Docker Hub's image."""
    state.add(Repository("bob/a", owner_id="bob", collection=SHOP, is_public=True), shop())
    state.add(WebSettings(port=8443, hosts=("Hub.example.com",)))
    state.push(1, "1", "bob/a")
    state.push(2, "1")
    names = ("bob/a:1", "hub.example.com:8443/bob/a:1", f"{NAME}:1", f"docker.io/{NAME}:1")
    found = [find_image(state.tx, name, FULL_ACCESS) for name in names]
    assert [image and image.id for image in found] == [None, digest(1), digest(2), None]
    others = ("hub.example.com", "hub.example.com:5000", "example.com:8443")
    assert not any(is_own_registry(state.tx, host) for host in others)


def test_a_moved_repository_takes_its_images_along(state):
    """The former collection can no longer run them by their digest."""
    state.add(shop())
    state.push(1, "1", collections=(SHOP,))
    update_repository(state.later(), NAME, "/Shared/bank", {})
    assert state.tx.images.get(digest(1)).collections == ("/Shared/bank",)
    assert state.tx.image_tags.get(f"{NAME}:1").collection == "/Shared/bank"


def test_retention_keeps_the_last_the_recent_the_immutable_and_the_deployed(state):
    """Tags that match no rule stay, and signatures do not count as tags."""
    rule = RetentionRule("*-*", keep_last=1, keep_seconds=DAY)
    state.add(shop(retention=(rule,), immutable_tags=("v*",)))
    for number, tag in enumerate(("pr-0", "v-1", "pr-2", "main", "pr-4", "pr-5")):
        state.push(number, tag)
    state.push(10, f"sha256-{5:064x}.sig")
    state.push(11, f"sha256-{4:064x}.sig")
    state.add(StackRevision("r", stack="s", images=(digest(2),)))
    assert state.settle() == [0, 1, 2, 3, 4, 5, 10, 11]
    assert state.settle(DAY) == [1, 2, 3, 5, 10]


def test_pushing_a_tag_again_renews_it_for_retention(state):
    """The image is the same."""
    state.add(shop(retention=(RetentionRule("*", keep_last=1),)))
    for number, tag in ((1, "stable"), (2, "trial"), (1, "stable")):
        state.push(number, tag)
    assert state.settle() == [1]


def test_blobs_of_a_refused_push_stop_counting_for_the_quota(state):
    """They cannot fill the disk, or get an image beyond the quota."""
    state.add(shop(quota_bytes=250))
    to = Destination(name=NAME, collection=SHOP)

    def upload(number, seconds):
        record_blob(state.later(seconds), "m1", RecordBlob(to, digest(number), 150))
        return sorted(row.digest for row in state.tx.uploads)

    upload(1, 1)
    with pytest.raises(DeniedError, match="uploads of the last 30 seconds have 150"):
        upload(2, 1)
    assert upload(2, 30) == [digest(1), digest(2)]
    assert upload(3, 30) == [digest(2), digest(3)]
    blobs = [ImageBlob(digest(number), 150) for number in (2, 3)]
    check_manifest(state.tx, to, ClusterImage(digest(9), blobs=tuple(blobs[:1])), "1")
    with pytest.raises(DeniedError, match="needs 300 more"):
        check_manifest(state.tx, to, ClusterImage(digest(9), blobs=tuple(blobs)), "1")


def test_a_part_of_a_tagged_index_cannot_be_deleted(state):
    """A referrer can, although the index under its subject's tag lists it."""
    state.add(shop())
    state.push(1)
    state.push(2, children=(digest(1),))
    state.push(3, "latest", children=(digest(2),))
    state.push(4)
    state.push(5, f"sha256-{3:064x}", children=(digest(4),))
    with pytest.raises(ConflictError, match=f"part of the tag {NAME}:latest"):
        delete_manifest(state.later(), NAME, digest(1), "")
    for number in (4, 3, 1):
        delete_manifest(state.later(), NAME, digest(number), "")
    assert state.settle() == []


def test_untagged_manifests_stay_unless_a_rule_says_otherwise(state):
    """One that was just pushed by its digest may be waiting for its index."""
    state.add(shop())
    state.push(1, "latest")
    state.push(2, "latest")
    assert state.settle(DAY) == [1, 2]
    update_repository(state.later(), NAME, "", {"untagged_seconds": 0.0})
    state.push(3)
    state.push(4)
    state.push(5, "multi", children=(digest(4),))
    assert state.settle() == [2, 3, 4, 5]
    assert state.settle(DAY) == [2, 4, 5]


def test_signatures_stay_while_their_image_is_deployed(state):
    """A rollback verifies them again."""
    state.add(shop(), StackRevision("r", stack="s", images=(digest(1),)))
    state.push(1, "1")
    state.push(2, subject=digest(1))
    state.push(3, f"sha256-{1:064x}.sig")
    delete_manifest(state.later(), NAME, digest(1), "")
    assert state.settle() == [2, 3]
    state.later().delete(StackRevision, "r")
    assert state.settle() == []
    assert not len(state.tx.image_tags)


def test_a_part_of_an_immutable_index_cannot_be_deleted(state):
    """Nor does deleting another index take it along."""
    state.add(shop(immutable_tags=("v*",)))
    state.push(1)
    state.push(2, "v1", children=(digest(1),))
    state.push(3, "latest", children=(digest(1),))
    with pytest.raises(ConflictError, match="immutable tag"):
        delete_manifest(state.later(), NAME, digest(1), "")
    delete_manifest(state.later(), NAME, digest(3), "")
    assert state.settle() == [1, 2]


def test_a_failing_delivery_holds_back_later_ones_until_it_is_given_up(state):
    """Its attempts span more than an hour."""
    state.add(shop(webhooks=(Webhook("hook"),)))
    state.push(1, "1")
    state.push(2, "2")
    began, tags = state.tx.now, []
    while "2" not in tags:
        for row in deliveries.due_deliveries(state.later(2.0), state.tx.now):
            tags.append(row.tag)
            deliveries.record_attempt(state.tx, row, "refused" if row.tag == "1" else "")
    assert tags == ["1"] * deliveries.ATTEMPTS_MAX + ["2"]
    assert 3600 < state.tx.now - began < 7200
    assert [(row.tag, row.error, row.due_at) for row in state.tx.deliveries] == [
        ("1", "refused", 0)
    ]


@pytest.mark.parametrize(
    "url",
    [
        "http://ci.example.com/hooks",
        "https://ci.example.com:444/hooks",
        "https://ci.example.com.example.org/hooks",
        "https://ci.example.com/hooks2",
        "https://ci.example.com/hooks/../admin",
        "https://ci.example.com/hooks/%2e%2e/admin",
        "https://ci.example.com/hooks/..;/admin",
        "https://ci.example.com@example.org/hooks",
        "https://ci.example.com/hooks/\r\nHost: example.org",
        "https://ci.example.com?/hooks",
    ],
)
def test_a_url_beside_the_allowed_target_is_rejected(url):
    """The error does not quote its path."""
    targets = ["https://ci.example.com/hooks/"]
    check_allowed("HTTPS://CI.example.com:443/hooks/a?b=c", targets)
    with pytest.raises((DeniedError, InvalidError)) as caught:
        check_allowed(url, targets)
    assert "/hooks" not in str(caught.value)


@pytest.mark.parametrize(
    ("tag", "layers", "is_allowed"),
    [(SIGNED, (7, 8), True), (SIGNED, (8, 9), False), (SIGNED, (), False), ("1", (7, 8), False)],
)
def test_pushing_may_add_a_signature_but_not_drop_one(state, tag, layers, is_allowed):
    """A signer rewrites the tag of an image's signatures for each further key."""

    def artifact(number, *numbers):
        blobs = tuple(ImageBlob(digest(part), 1) for part in (number, number + 10, *numbers))
        return ClusterImage(digest(number), blobs=blobs, kind=ARTIFACT)

    first, to = artifact(1, 7), Destination(name=NAME, collection=SHOP, may_overwrite=False)
    state.add(shop(), first)
    record_manifest(state.later(), to, state.tx.images.get(first.id), tag)
    with nullcontext() if is_allowed else pytest.raises(DeniedError, match="replacing it"):
        check_manifest(state.tx, to, artifact(2, *layers), tag)


def test_a_built_index_provides_its_untagged_images_of_the_same_collection(state):
    """Retention, or the next build, takes their own tags."""
    own = ClusterImage(digest(1), collections=(SHOP,))
    foreign = ClusterImage(digest(2), collections=("/Shared/bank",))
    index = ClusterImage(digest(3), children=(own.id, foreign.id))
    state.add(shop(), own, foreign, index, ImageTag(f"{NAME}:1", digest=index.id, collection=SHOP))
    assert state.settle() == [1, 3]
    assert {image.id for image in manifests_of(state.tx, NAME)} == {own.id, index.id}
    state.later().delete(Repository, NAME)
    with pytest.raises(ConflictError, match="a part of the tag"):
        delete_manifest(state.later(), NAME, own.id, "alice")
    delete_manifest(state.later(), NAME, index.id, "alice")
    assert state.settle() == []
