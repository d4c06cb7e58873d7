"""Which IDs of the node a container gets for its own, and how owners are converted."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from proto.errors import InvalidError, ResourceExhaustedError
from worker.files.owners import RANGE_IDS, owner_inside, owner_on_node
from worker.runtime.namespaces.idranges import FIRST_ID, LAST_ID, RANGES, choose_range

IDS = st.integers(0, (1 << 256) - 1).map(lambda number: f"{number:064x}")


@given(st.lists(IDS, max_size=200, unique=True))
def test_ranges_do_not_meet(container_ids):
    """Each container gets another one, between the first and the last ID."""
    taken = set()
    for container_id in container_ids:
        first = choose_range(container_id, taken)
        assert first not in taken
        assert FIRST_ID <= first <= LAST_ID + 1 - RANGE_IDS
        assert (first - FIRST_ID) % RANGE_IDS == 0
        taken.add(first)


def test_the_last_range_is_found():
    """And then the sentence says what to do."""
    taken = {FIRST_ID + number * RANGE_IDS for number in range(RANGES)}
    taken.remove(FIRST_ID + 7 * RANGE_IDS)
    assert choose_range("f" * 64, taken) == FIRST_ID + 7 * RANGE_IDS
    with pytest.raises(ResourceExhaustedError, match="--userns host"):
        choose_range("f" * 64, taken | {FIRST_ID + 7 * RANGE_IDS})


def test_owners():
    """Those of a container's range are its own; others are nobody for it, and refused from it."""
    assert [owner_inside(FIRST_ID + one, FIRST_ID) for one in (0, 1000, 65_535)] == [
        0,
        1000,
        65_535,
    ]
    assert [owner_inside(one, FIRST_ID) for one in (0, FIRST_ID + RANGE_IDS)] == [65_534, 65_534]
    assert owner_on_node(1000, FIRST_ID) == FIRST_ID + 1000
    assert (owner_inside(5, 0), owner_on_node(100_000, 0)) == (5, 100_000)
    with pytest.raises(InvalidError, match="no user or group 65536"):
        owner_on_node(RANGE_IDS, FIRST_ID)
