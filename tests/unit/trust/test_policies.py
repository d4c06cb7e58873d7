"""Policies hold on every path into a service, and never against what runs already."""

import asyncio

import msgspec
import pytest
from cryptography.hazmat.primitives.asymmetric import ec

from engine.images.trust import inspector
from manager.control.access.collections import remove_collection
from manager.control.deployments.request import Deployment
from manager.control.services.submission import Rollback
from manager.control.stacks.revisions import Origin
from manager.scanning.sources import RemoteImage, StoredImage
from manager.scanning.verdict import Verdict
from manager.trust import policies
from manager.trust.queries import DigestQuery, Resolved, SignatureQuery, Signers
from proto.errors import (
    DeniedError,
    InvalidError,
    NotFoundError,
    PreconditionError,
    UnavailableError,
)
from proto.images.scanning import Finding, Gap
from proto.images.signatures.keys import public_pem
from proto.images.trust import POLICY_KINDS, PolicySpec
from proto.objects import (
    ClusterImage,
    ImageTag,
    RegistryAuth,
    ReplicatedMode,
    ServiceSpec,
    TrustPolicy,
    spec_version_id,
)
from tests.unit.access.conftest import BANK, SHOP, spec_of, with_container
from tests.unit.control.test_stacks import service as stack_service

replace = msgspec.structs.replace
OURS, THEIRS = (public_pem(ec.generate_private_key(ec.SECP256R1()).public_key()) for _ in range(2))
GOOD, NEWER, BAD = (f"registry.example/web:{tag}" for tag in ("good", "newer", "bad"))
DIGESTS = {name: f"sha256:{number:064x}" for number, name in enumerate((GOOD, NEWER, BAD))}
CRITICAL = Finding(id="CVE-2026-1", severity="critical", package="openssl", version="3")


def exact(name):
    """Return a name with its digest."""
    return f"{name}@{DIGESTS[name]}"


class Outside:
    """A registry and a scanner, and the requests of users of a `World`."""

    def __init__(self, world):
        self.world, self.queries = world, []
        self.tags = dict(DIGESTS)
        self.signed = {DIGESTS[GOOD]: {OURS}, DIGESTS[NEWER]: {OURS}, DIGESTS[BAD]: {THEIRS}}
        self.verdict = Verdict()

    async def answer(self, query):
        """Answer a query, and record it."""
        self.queries.append(query)
        source = query.source
        if isinstance(query, DigestQuery):
            if source.name not in self.tags:
                raise UnavailableError("cannot reach the registry")
            return Resolved(digest=self.tags[source.name])
        if not isinstance(query, SignatureQuery):
            return self.verdict
        digest = source.digest if isinstance(source, StoredImage) else source.name.split("@")[1]
        signed = self.signed.get(digest, set())
        return Signers(keys=frozenset(signed & set(query.keys)), count=len(signed))

    async def run(self, change):
        """Return the warnings."""
        return (await inspector.reviewed(self.answer, change))[1]

    async def require(self, path, *keys, by="", **more):
        """Set a collection's policies."""
        spec = policies.checked_spec(PolicySpec(keys=keys, **more))
        return await self.world.as_(by).transact(lambda tx: policies.require(tx, path, spec))

    async def lift(self, path, *, by=""):
        """Remove a collection's policies."""
        await self.world.as_(by).transact(lambda tx: policies.remove(tx, path, POLICY_KINDS))

    async def create(self, image, name="web", *, by="", collection=SHOP, **more):
        """Create a service."""
        services, spec = self.world.as_(by, collection).services, spec_of(name, image=image)
        return await self.run(lambda review: services.create(spec, review=review, **more))

    async def update(self, change=lambda spec: spec, *, collection="", **more):
        """Update the service web as an administrator."""
        service, services = self.world.service(), self.world.as_("", collection).services
        spec = change(replace(service.spec, task=replace(service.spec.task, ownership=None)))
        return await self.run(
            lambda review: services.update("web", service.version, spec, review=review, **more)
        )

    async def deploy(self, *images, **more):
        """Deploy a stack with a service for each image."""
        services = tuple(stack_service(f"shop_{n}", image) for n, image in enumerate(images))
        stacks, deployment = (
            self.world.as_("", SHOP).stacks,
            Deployment(stack="shop", services=services),
        )
        return await self.run(
            lambda review: stacks.deploy(deployment, Origin(), review=review, **more)
        )

    def image(self, name="web"):
        """Return a service's stored image."""
        return self.world.service(name).spec.task.container.image


@pytest.fixture
def outside(world):
    """Give the images `GOOD` and `NEWER` our signature, and `BAD` another one."""
    return Outside(world)


def refused(reason="must be signed by the key"):
    """Expect a policy's error."""
    return pytest.raises(
        (DeniedError, InvalidError), match=f"is refused by the image policy .*{reason}"
    )


async def test_a_service_gets_the_digest_that_was_verified(outside):
    """A signed tag beside another digest does not help; other collections are free."""
    await outside.require(SHOP, OURS)
    assert await outside.create(GOOD, by="alice") == []
    assert outside.image() == exact(GOOD)
    with refused("but its signature is by another key or for another image"):
        await outside.create(BAD, "other")
    with refused():
        await outside.create(f"{GOOD}@{DIGESTS[BAD]}", "other")
    with refused("its digest is unknown: cannot reach the registry"):
        await outside.create("registry.example/web:absent", "other")
    with refused("an image ID cannot be checked"):
        await outside.create(DIGESTS[GOOD], "other")
    await outside.create(BAD, "other", collection=BANK)
    assert outside.image("other") == BAD


def image_in_bucket(digest, **fields):
    """Return an image that the store has not lost."""
    return ClusterImage(id=digest, generations=(1,), **fields)


async def test_an_image_of_the_store_is_checked_by_its_digest_there(outside, world):
    """No outside registry is asked."""
    await outside.require("/", OURS)
    for name, digest in (("good:1", DIGESTS[GOOD]), ("bad:1", DIGESTS[BAD])):
        rows = (image_in_bucket(digest), ImageTag(id=name, digest=digest))
        await world.store.update(lambda tx, rows=rows: [tx.create(row) for row in rows])
    await outside.create("good:1")
    assert outside.image() == f"good:1@{DIGESTS[GOOD]}"
    with refused():
        await outside.update(with_container(image="bad:1"))
    assert all(isinstance(query.source, StoredImage) for query in outside.queries)


async def test_a_copy_in_the_store_does_not_hide_the_signatures_of_its_origin(outside, world):
    """Docker's client names Docker Hub's image by a digest that the store may have as well."""
    await outside.require("/", OURS, max_severity="high")
    copy = image_in_bucket(DIGESTS[GOOD], is_pushed=True)
    await world.store.update(lambda tx: tx.create(copy))
    await outside.create(f"web:1@{copy.id}")
    assert [type(query.source) for query in outside.queries] == [RemoteImage, StoredImage]


async def test_a_change_without_a_review_is_refused(outside, world):
    """Code that does not know of policies cannot skip them."""
    await outside.require("/", OURS)
    with pytest.raises(PreconditionError, match="image policies"):
        await world.control.services.create(spec_of(image=exact(GOOD)))
    assert not len(world.view.services)


async def test_a_policy_that_is_set_during_the_check_applies(outside):
    """The transaction decides by its own state."""
    await outside.require(SHOP, OURS)
    answer = outside.answer

    async def slowly(query):
        await outside.require("/", THEIRS)
        return await answer(query)

    outside.answer = slowly
    with refused("of the cluster"):
        await outside.create(GOOD)


async def test_updates_rollbacks_and_moves_are_checked(outside, world):
    """An image from before the policy cannot be brought back by hand."""
    await outside.create(BAD)
    first = world.service().spec_version
    await outside.require(SHOP, OURS)
    await outside.update(with_container(image=GOOD))
    with refused():
        await outside.update(with_container(image=BAD))
    with refused():
        await outside.update(lambda _: ServiceSpec(), rollback=True)
    services = world.as_("").services
    with refused():
        await outside.run(
            lambda review: services.submit(
                Rollback("web", world.service().version, first), review=review
            )
        )
    await outside.require(BANK, THEIRS)
    with refused("of collection /Shared/bank"):
        await outside.update(collection=BANK)
    assert outside.image() == exact(GOOD)


async def test_a_rollback_to_a_tag_is_pinned_as_a_new_version(outside, world):
    """Tasks get the version that has the digest."""
    await outside.create(GOOD)
    await outside.update(with_container(image=NEWER))
    await outside.require(SHOP, OURS)
    await outside.update(lambda _: ServiceSpec(), rollback=True)
    service = world.service()
    row = world.view.spec_versions.get(spec_version_id(service.id, service.spec_version))
    assert row.spec.task.container.image == outside.image() == exact(GOOD)


async def test_a_stack_is_refused_whole_also_in_a_dry_run_and_a_rollback(outside, world):
    """Deploying the same tags again changes nothing."""
    await outside.deploy(BAD)
    await outside.require(SHOP, OURS)
    await outside.deploy(GOOD, NEWER)
    assert [outside.image(f"shop_{n}") for n in (0, 1)] == [exact(GOOD), exact(NEWER)]
    before = world.view.version
    await outside.deploy(GOOD, NEWER)
    for is_dry_run in (True, False):
        with refused():
            await outside.deploy(NEWER, BAD, is_dry_run=is_dry_run)
    stacks = world.as_("").stacks
    with refused():
        await outside.run(lambda review: stacks.roll_back("shop", 1, {}, Origin(), review=review))
    assert world.view.version == before


@pytest.mark.parametrize("image", [BAD, exact(BAD)])
async def test_what_runs_already_is_not_checked_again(outside, image):
    """Scaling, restarts, other settings and a move under the same policy need no check."""
    await outside.create(image)
    warnings = await outside.require("/", OURS, max_severity="low")
    assert any(text.endswith("new image: web") for text in warnings) == ("@" not in image)
    outside.verdict = Verdict(findings=(CRITICAL,))
    await outside.update(lambda spec: replace(spec, mode=ReplicatedMode(replicas=5)))
    await outside.update(lambda spec: replace(spec, task=replace(spec.task, force_update=1)))
    await outside.update(with_container(env=("A=1",)))
    await outside.update(lambda _: ServiceSpec(), rollback=True)
    await outside.update(collection=BANK)
    assert (outside.queries, outside.image()) == ([], image)


async def test_a_tag_that_has_not_moved_changes_nothing_despite_new_findings(outside, world):
    """A client that does not resolve images sends the tag with each deployment."""
    await outside.require(SHOP, OURS, max_severity="high")
    await outside.create(GOOD)
    before, outside.verdict = world.service().spec_version, Verdict(findings=(CRITICAL,))
    await outside.update(with_container(image=GOOD))
    assert (outside.image(), world.service().spec_version) == (exact(GOOD), before)
    outside.tags[GOOD] = DIGESTS[NEWER]
    with refused(r"above the severity high: CVE-2026-1 \(critical\) in openssl"):
        await outside.update(with_container(image=GOOD))


async def test_an_image_is_never_taken_for_clean_unseen(outside):
    """No scan refuses it, and a partial one warns. Dismissals below the policy do not count."""
    await outside.require("/Shared", max_severity="critical")
    outside.verdict = Verdict(error="there is no database")
    with refused("could not be scanned: there is no database"):
        await outside.create(GOOD)
    unrated = replace(CRITICAL, id="CVE-2026-2", severity="unknown")
    gap = Gap(subject="Alpine", reason="no advisories")
    outside.verdict = Verdict(findings=(CRITICAL, unrated), not_covered=(gap,))
    assert await outside.create(GOOD) == [
        f"image {exact(GOOD)}: not covered by the scan: Alpine (no advisories)",
        f"image {exact(GOOD)}: without a severity: CVE-2026-2 in openssl",
    ]
    assert (outside.queries[-1].collection, outside.queries[-1].authority) == ("/Shared", "/")


async def test_a_check_that_does_not_finish_refuses(outside, monkeypatch):
    """It is not admitted for want of an answer."""
    await outside.require(SHOP, max_severity="high")
    monkeypatch.setattr(inspector, "REVIEW_SECONDS_MAX", 0)
    outside.answer = lambda _: asyncio.Event().wait()
    with refused("did not finish in time"):
        await outside.create(exact(GOOD))


async def test_warn_only_warns_and_changes_nothing(outside):
    """An image that passes is still pinned."""
    await outside.require(SHOP, OURS, warn_only=True)
    (warning,) = await outside.create(BAD)
    assert f"{exact(BAD)} violates the image policy of collection {SHOP} (warn-only)" in warning
    assert outside.image() == BAD
    assert len(await outside.deploy("registry.example/web:absent", GOOD)) == 1
    assert outside.image("shop_1") == exact(GOOD)


async def test_the_services_credentials_and_restrictions_go_with_each_query(outside):
    """Stored credentials serve later updates, but not for another registry."""
    auth = RegistryAuth(username="ci", password="pw")
    await outside.require(SHOP, OURS, max_severity="high")
    await outside.create(GOOD, by="alice", registry_auth=auth)
    assert {query.source.has_host_access for query in outside.queries} == {False}
    await outside.update(with_container(image=NEWER))
    assert [query.source.auth for query in outside.queries] == [auth] * 6
    with refused("its digest is unknown"):
        await outside.update(with_container(image="elsewhere.example/web:1"))
    assert outside.queries[-1].source.auth is None


async def test_nothing_is_asked_for_a_caller_who_may_not_create_the_service(outside):
    """Permissions are checked before any registry is contacted."""
    await outside.require("/", OURS)
    with pytest.raises(DeniedError, match=r"service\.create"):
        await outside.create(GOOD, by="bob")
    assert outside.queries == []


async def test_a_policy_cannot_be_weakened_from_below(outside, world):
    """A team can add policies, and remove only its own."""
    below = f"{SHOP}/test"
    await world.collection(below)
    await world.grant("alice", "full-control", SHOP)
    await outside.require(SHOP, OURS)
    await outside.require(below, OURS, THEIRS, by="alice", warn_only=True)
    with refused(f"of collection {SHOP}:"):
        await outside.create(BAD, by="alice", collection=below)
    for change in (
        lambda: outside.require(SHOP, THEIRS, by="alice"),
        lambda: outside.require(SHOP, OURS, by="alice", warn_only=True),
        lambda: outside.lift(SHOP, by="alice"),
        lambda: outside.require("/Shared", THEIRS, by="alice"),
        lambda: outside.require(BANK, THEIRS, by="bob"),
    ):
        with pytest.raises(DeniedError, match=r"lacks the permission trust\.update"):
            await change()
    with pytest.raises(PreconditionError, match="image policies: 1"):
        await world.as_("alice").transact(lambda tx: remove_collection(tx, below))
    await outside.require(SHOP, by="alice", max_severity="low")
    await outside.lift(below, by="alice")


async def test_users_see_the_policies_that_apply_to_them(outside, world):
    """Those above them are shown, and other teams' are not."""
    for path in ("/", SHOP, BANK):
        await outside.require(path, OURS)
    rows = policies.visible_policies(world.view, world.rights("alice"))
    assert [row.collection for row in rows] == ["/", SHOP]


async def test_each_requirement_is_set_by_itself(outside, world):
    """Trying out a severity does not drop or soften the required signature."""
    await outside.require(SHOP, OURS)
    await outside.require(SHOP, max_severity="high", warn_only=True)
    with refused():
        await outside.create(BAD)
    (warning,) = await outside.require(SHOP, THEIRS)
    assert warning.startswith(f"signatures by the key {policies.key_names([OURS])} no longer count")
    await outside.lift(SHOP)
    assert not len(world.view.table(TrustPolicy))
    with pytest.raises(NotFoundError, match="has no image policy of its own"):
        await outside.lift(SHOP)
    with pytest.raises(NotFoundError, match="collection /Shared/typo not found"):
        await outside.require("/Shared/typo", OURS)


@pytest.mark.parametrize(
    ("spec", "message"),
    [
        (PolicySpec(warn_only=True), "requires nothing"),
        (PolicySpec(max_severity="severe"), "use negligible, low, medium, high, critical"),
        (PolicySpec(keys=(OURS, "")), "key 2 is not a PEM file"),
        (PolicySpec(keys=(OURS,) * 17), "at most 16 keys"),
    ],
)
def test_invalid_policies_are_refused(spec, message):
    """The error names the cause."""
    with pytest.raises(InvalidError, match=message):
        policies.checked_spec(spec)
