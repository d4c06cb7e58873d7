"""From any state of disks and records, following the plan leads to a copy on every manager."""

import msgspec
from hypothesis import given
from hypothesis import strategies as st

from manager.store.images.copies import REPORTED_MAX, plan_replica
from proto.objects import ClusterImage, ImageBlob
from worker.images.blobs.fetched import UNUSED_MAX, UNUSED_SECONDS_MAX, UNUSED_SECONDS_MIN, expired

DIGESTS = st.sampled_from("abcdefgh")
IMAGES = st.lists(st.tuples(st.sets(DIGESTS, min_size=1), st.booleans()), max_size=6)


@given(IMAGES, st.dictionaries(DIGESTS, st.integers(0, 1)), st.sets(DIGESTS))
def test_the_plan_converges_and_deletes_nothing_needed(rows, sizes, leased):
    """A blob of the wrong size counts as missing."""
    images = [
        ClusterImage(
            id=str(number),
            blobs=tuple(ImageBlob(digest=digest, size=1) for digest in sorted(digests)),
            holders=("me",) if is_held else (),
        )
        for number, (digests, is_held) in enumerate(rows)
    ]
    needed = {blob.digest for image in images for blob in image.blobs}
    for _ in range(2):
        plan = plan_replica(images, "me", sizes, leased)
        assert not set(plan.delete) & (needed | leased)
        for number in plan.report.held if plan.report else ():
            assert all(sizes.get(blob.digest) == 1 for blob in images[int(number)].blobs)
            images[int(number)] = msgspec.structs.replace(images[int(number)], holders=("me",))
        for number in plan.report.lacking if plan.report else ():
            images[int(number)] = msgspec.structs.replace(images[int(number)], holders=())
        assert all(not images[int(image.id)].holders for image in plan.fetch)
        sizes = {digest: size for digest, size in sizes.items() if digest not in plan.delete}
        sizes |= {blob.digest: 1 for image in plan.fetch for blob in image.blobs}
    assert plan_replica(images, "me", sizes, leased) == (None, [], [])
    assert all(image.holders == ("me",) for image in images)
    assert needed <= sizes.keys() <= needed | leased


def test_a_report_fits_into_a_transaction():
    """The next round reports the rest."""
    images = [ClusterImage(id=str(number)) for number in range(3 * REPORTED_MAX)]
    assert len(plan_replica(images, "me", {}).report.held) == REPORTED_MAX


@given(st.lists(st.floats(0, 2 * UNUSED_SECONDS_MAX), max_size=12), st.booleans())
def test_a_node_keeps_few_unused_images_for_a_limited_time(ages, is_disk_low):
    """None is removed right after its use."""
    since = {str(number): -age for number, age in enumerate(ages)}
    removed = expired(since, 0.0, is_disk_low=is_disk_low)
    kept = [-began for digest, began in since.items() if digest not in removed]
    assert all(-since[digest] >= UNUSED_SECONDS_MIN for digest in removed)
    assert all(age < UNUSED_SECONDS_MAX for age in kept)
    assert sum(age >= UNUSED_SECONDS_MIN for age in kept) <= (0 if is_disk_low else UNUSED_MAX)
