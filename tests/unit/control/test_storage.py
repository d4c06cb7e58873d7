"""No deletion can hit an object that an image needs, and the cache keeps private images apart."""

import random

import msgspec
import pytest

from manager.control.storage import bucket, cache
from manager.control.storage.cache import Admission
from manager.doctor.images import image_checks
from manager.store.images.bucket import StoredObject, generation_of, key_of, object_at, storage_of
from manager.store.images.copies import awaited_images, cached_blobs, evicted, plan_replica
from proto.access.imageaccess import FULL_ACCESS, ImageAccess
from proto.errors import ConflictError, InvalidError, PreconditionError
from proto.images.bucket import BucketChange, ImageStored, ObjectLost
from proto.images.imagecache import CacheChange, CacheRequest
from proto.images.imagestore import CopyReport
from proto.images.references import parse_reference
from proto.objects import (
    CachedImage,
    ClusterImage,
    ContainerSpec,
    ImageBlob,
    ImageTag,
    ManagerStatus,
    Node,
    NodeRole,
    Ownership,
    ServiceSpec,
    Task,
    TaskSpec,
)

replace = msgspec.structs.replace
CHANGE = BucketChange(
    endpoint="http://s3.test/", bucket="images", access_key="a", secret_key="hush"
)
SHARED = f"sha256:{'f' * 64}"
SHOP = ImageAccess(collection="/shop", subtrees=("/shop",))
BANK = ImageAccess(collection="/bank", subtrees=("/bank",))


def digest(number):
    """Return a digest."""
    return f"sha256:{number:064x}"


def image(number, **more):
    """Return an image with a layer that all have."""
    blobs = (ImageBlob(digest=digest(number), size=10), ImageBlob(digest=SHARED, size=100))
    return ClusterImage(id=digest(number), blobs=blobs, **more)


@pytest.fixture(autouse=True)
async def _one_manager(control, store):
    def change(tx):
        tx.create(Node(id="m", role=NodeRole.MANAGER, manager_status=ManagerStatus()))

    await store.update(change)
    return control


async def use_bucket(store, change=CHANGE):
    """Change the settings, and return them."""
    wanted = bucket.wanted_settings(storage_of(store.view()), change, random.Random())
    await store.update(lambda tx: bucket.use_bucket(tx, wanted))
    return storage_of(store.view())


async def begin_upload(store, number):
    """Create an image; return the report that its upload will send."""
    row = await store.update(lambda tx: tx.create(image(number, holders=("m",))))
    generation = storage_of(store.view()).generation
    return ImageStored(row.id, row.created_at, generation, (generation, generation))


async def upload(store, number):
    """Put an image into the bucket; return the object of its layer."""
    report = await begin_upload(store, number)
    await store.update(lambda tx: bucket.record_stored(tx, report))
    return StoredObject(SHARED, report.began_in)


async def doomed(store, *objects):
    """Return those of some objects that the leader would delete now."""
    revision = storage_of(store.view()).revision
    view = await store.update(lambda tx: bucket.begin_deletion(tx, revision))
    return [] if view is None else bucket.deletable(view, objects)


@pytest.mark.parametrize(
    ("field", "value", "message"),
    [
        ("endpoint", "s3.test", "invalid endpoint"),
        ("endpoint", "https://user:hush@s3.test", "invalid endpoint"),
        ("endpoint", "https://s3.test/images", "invalid endpoint"),
        ("endpoint", "https://s3.test:99999", "invalid endpoint"),
        ("endpoint", "https://s3.\ntest", "invalid endpoint"),
        ("endpoint", None, "needs an endpoint"),
        ("bucket", "a/b", "invalid bucket name"),
        ("region", "eu west", "invalid region"),
        ("prefix", "a/../b", "invalid prefix"),
        ("prefix", "a//b", "invalid prefix"),
        ("access_key", "a\r\nX: y", "invalid access key"),
        ("secret_key", "hush\nhush", "invalid secret key"),
        ("secret_key", "", "needs a secret key"),
        ("cache_size", -1, "invalid cache size"),
    ],
)
def test_bad_settings_are_refused(field, value, message):
    """No message has the secret key."""
    with pytest.raises(InvalidError, match=message) as caught:
        bucket.wanted_settings(None, replace(CHANGE, **{field: value}), random.Random())
    assert "hush" not in caught.value.message


async def test_a_change_keeps_what_it_leaves_out(store):
    """One that was prepared from older settings is refused."""
    first = await use_bucket(store, replace(CHANGE, prefix="/a/b/"))
    stale = bucket.wanted_settings(first, BucketChange(), random.Random())
    second = await use_bucket(store, BucketChange(secret_key="other"))
    assert second.bucket == replace(first.bucket, secret_key="other")
    assert (second.root, second.owner) == (f"a/b/{first.folder}/", first.owner)
    assert "hush" not in repr((first, CHANGE))
    with pytest.raises(ConflictError):
        await store.update(lambda tx: bucket.use_bucket(tx, stale))


async def test_only_its_own_keys_are_objects(store):
    """So nothing else is ever deleted."""
    settings, stored = await use_bucket(store), StoredObject(SHARED, 7)
    key = key_of(settings, stored)
    assert object_at(settings, key) == stored
    others = (f"{key}.bak", key[:-2], f"x{key}", key.replace(".7", ".07"), f"{settings.root}owner")
    assert [object_at(settings, other) for other in others] == [None] * 5


async def test_a_late_deletion_cannot_hit_a_new_upload(store):
    """An upload that has only begun keeps the blob's objects too."""
    await use_bucket(store)
    old = await upload(store, 1)
    await begin_upload(store, 2)
    await store.update(lambda tx: tx.delete(ClusterImage, digest(1)))
    assert await doomed(store, old) == []
    await store.update(lambda tx: tx.delete(ClusterImage, digest(2)))
    future = StoredObject(SHARED, old.generation + 1000)
    assert await doomed(store, old, future) == [old]
    assert (await upload(store, 1)).generation > old.generation


async def test_an_upload_from_before_a_move_back_is_refused(store):
    """Its objects may have been deleted."""
    await use_bucket(store)
    report = await begin_upload(store, 1)
    await store.update(lambda tx: bucket.leave_bucket(tx, is_forced=False))
    await use_bucket(store)
    with pytest.raises(PreconditionError):
        await store.update(lambda tx: bucket.record_stored(tx, report))


async def test_a_move_back_gives_up_objects_only_after_the_copies(store):
    """The settings go last."""
    await use_bucket(store)
    stored = await upload(store, 1)
    await store.update(lambda tx: bucket.leave_bucket(tx, is_forced=False))

    async def step():
        await store.update(lambda tx: bucket.release_image(tx, digest(1)))
        found = await doomed(store, stored)
        await store.update(lambda tx: bucket.forget_bucket(tx, storage_of(tx).revision))
        return found, storage_of(store.view()) is None

    assert await step() == ([], False)
    await store.update(lambda tx: tx.update(replace(tx.images.get(digest(1)), holders=("m",))))
    assert await step() == ([stored], True)


async def test_a_restored_cluster_deletes_nothing_until_it_takes_over(store):
    """The original then finds another owner."""
    owner = (await use_bucket(store)).owner
    await store.update(bucket.mark_restored)
    assert await doomed(store, StoredObject(SHARED, 1)) == []
    assert [check.grade for check in image_checks(store.view())] == ["warning"]
    assert (await use_bucket(store, BucketChange())).owner != owner
    assert await doomed(store, StoredObject(SHARED, 1)) == [StoredObject(SHARED, 1)]


async def test_a_lost_object_takes_its_image_out_of_the_bucket(store):
    """The next upload does not use the key of the damaged object."""
    await use_bucket(store)
    stored = await upload(store, 1)
    await store.update(lambda tx: tx.create(ImageTag(id="shop:1", digest=digest(1))))
    assert [check.grade for check in image_checks(store.view())] == ["ok"]
    await store.update(lambda tx: bucket.record_lost(tx, digest(1), ObjectLost(*stored)))
    assert generation_of(store.view(), SHARED) == -stored.generation
    assert storage_of(store.view()).generation > stored.generation
    assert [check.grade for check in image_checks(store.view())] == ["warning", "failure"]


def test_a_disk_is_a_cache_only_for_images_in_the_bucket():
    """A holder reports first, and an upload is fetched by nobody."""
    sizes, stored = {digest(1): 10, SHARED: 100}, image(1, generations=(1, 1))

    def plan(*images):
        return plan_replica(images, "m", sizes, has_bucket=True), cached_blobs(images, "m")

    assert plan(stored) == ((None, [], []), set(sizes))
    assert plan(stored, image(2, leased_until=1)) == ((None, [], []), {digest(1)})
    assert plan(stored, image(2))[0].fetch == [image(2)]
    held = replace(stored, holders=("m",))
    assert plan(held) == ((CopyReport(lacking={stored.id: ""}), [], []), set())
    assert plan_replica([stored], "m", sizes).report == CopyReport(held=(stored.id,))
    assert awaited_images([held], "m", ["n"], ["m", "n"]) == []


@pytest.mark.parametrize(
    ("limit", "spare", "gone"), [(30, 99, ""), (20, 99, "b"), (0, 99, "ba"), (30, 10, "b")]
)
def test_the_least_recently_used_blobs_are_evicted(limit, spare, gone):
    """One that was just used stays, and a full disk lowers the limit."""
    used_at = {"a": 2, "b": 1, "c": 100}
    assert evicted(dict.fromkeys("abc", 10), used_at, 100, limit, spare) == list(gone)


# --- the pull-through cache ---


async def enable(store, *registries, **more):
    """Change the cache; return its registries."""
    await store.update(lambda tx: cache.enable(tx, CacheChange(registries=[*registries], **more)))
    return cache.cache_of(store.view()).registries


async def fill(store, repository, number, *, has_layers=True, **admission):
    """Cache an image; return its ID."""
    name = parse_reference(f"{repository}@{digest(1000 + number)}")

    def write(tx):
        if digest(number) not in tx.images:
            tx.create(image(number, holders=("m",)))
        cache.record(tx, name, Admission(**admission), ("x" if has_layers else "", digest(number)))

    await store.update(write)
    return name.full()


def in_outage(store, text, access=FULL_ACCESS, platform="linux/amd64"):
    """Return the ID of the image that a caller gets without the registry."""
    request = CacheRequest(reference=text, access=access, platform=platform)
    entry = cache.fallback(store.view(), parse_reference(text), request)
    return entry and entry.id


async def test_registries_are_added_and_removed(store):
    """Names are normalized."""
    assert await enable(store) == ("*",)
    with pytest.raises(PreconditionError):
        await store.update(lambda tx: cache.disable(tx, ["docker.io"]))
    assert await enable(store, "index.docker.io") == ("docker.io",)
    assert await enable(store, "Reg.Test:5000") == ("docker.io", "reg.test:5000")
    assert await enable(store, expiry_seconds=5) == ("docker.io", "reg.test:5000")
    for text in ("", "nginx", "https://reg.test", "reg.test/team", "a b.test"):
        with pytest.raises(InvalidError, match="invalid registry"):
            await enable(store, text)
    await store.update(lambda tx: cache.disable(tx, ["docker.io", "reg.test:5000"]))
    assert cache.cache_of(store.view()) is None


async def test_a_tag_means_its_latest_image_with_layers(store):
    """It can also move back."""
    await enable(store)
    await fill(store, "web", 1, has_layers=False, tag="1")
    assert in_outage(store, "web:1") is None
    first = await fill(store, "web", 1)
    second = await fill(store, "web", 2, has_layers=False, tag="1")
    assert in_outage(store, "web:1") == first
    await fill(store, "web", 2)
    assert in_outage(store, "web:1") == second
    await fill(store, "web", 1, tag="1")
    assert in_outage(store, "web:1") == first


async def test_a_private_image_and_its_layers_stay_private(store):
    """Naming its collection, or its layer in another manifest, gives nothing."""
    await enable(store)
    name = await fill(store, "reg.test/secret", 1, tag="1", collection="/shop")
    assert [in_outage(store, name, access) for access in (SHOP, BANK)] == [name, None]
    assert in_outage(store, name, replace(BANK, collection="/shop"), platform="") is None
    assert cache.proven_blob(store.view(), "reg.test/secret", SHARED)
    assert cache.proven_blob(store.view(), "reg.test/other", SHARED) is None
    await fill(store, "reg.test/secret", 1, is_public=True)
    assert in_outage(store, name, BANK) == name
    assert cache.proven_blob(store.view(), "reg.test/other", SHARED)


async def test_a_worker_gets_only_the_images_of_its_tasks(control, store):
    """It cannot claim other rights than those of the template."""
    await enable(store)
    await fill(store, "reg.test/secret", 1, tag="1", collection="/shop")
    await fill(store, "reg.test/other", 2, tag="1", is_public=True)
    container = ContainerSpec(image="reg.test/secret:1")
    service_id = await control.services.create(
        ServiceSpec(name="web", task=TaskSpec(container=container))
    )
    service = store.view().services.get(service_id)
    task = Task(id="t", service_id=service.id, spec_version=service.spec_version, node_id="node2")
    await store.update(lambda tx: tx.create(task))

    def own(tx, collection):
        (row,) = tx.spec_versions
        ownership = Ownership(collection=collection, images=(collection,), has_host_access=False)
        spec = replace(row.spec, task=replace(row.spec.task, ownership=ownership))
        tx.update(replace(row, spec=spec))

    def may_read(node, number):
        return cache.may_read_cached(store.view(), node, digest(number), SHARED)

    await store.update(lambda tx: own(tx, "/shop"))
    assert [may_read("node2", 1), may_read("node2", 2), may_read("node1a", 1)] == [
        True,
        False,
        False,
    ]
    await store.update(lambda tx: own(tx, "/bank"))
    assert not may_read("node2", 1)
    requests = [
        CacheRequest(reference=container.image, access=a) for a in (BANK, SHOP, FULL_ACCESS)
    ]
    assert [cache.may_request(store.view(), "node2", r) for r in requests] == [True, False, False]


async def test_only_unused_images_expire(store):
    """The size counts a shared layer once, and a disabled registry loses all."""
    await enable(store, expiry_seconds=1000, max_size=120)
    names = [await fill(store, "web", number) for number in (1, 2, 3)]
    now = store.view().table(CachedImage).get(names[0]).used_at

    def expired(seconds):
        return cache.expired(store.view(), [names[2]], now + seconds, lambda _: False)

    assert [expired(1), expired(999), expired(1000)] == [[], [names[1]], names[:2]]
    await enable(store, "reg.test")
    assert sorted(expired(1)) == names
