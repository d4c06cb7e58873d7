"""When a copy's file system is balanced."""

import pytest

from worker.replication.btrfs.chunks import LOAN_BYTES, Allocation, Step, choose_step

SIZE_BYTES = 1000 << 20


@pytest.mark.parametrize(
    ("data", "metadata", "loans", "step"),
    [
        pytest.param((0, 8), (6, 8), (0, 0), Step.ENLARGE_METADATA, id="new"),
        pytest.param((10, 700), (95, 100), (0, 0), None, id="metadata can grow"),
        pytest.param((700, 899), (10, 100), (0, 0), None, id="busy database"),
        pytest.param((700, 899), (60, 100), (0, 0), Step.COMPACT_DATA, id="metadata fills"),
        pytest.param((200, 899), (10, 100), (0, 0), Step.COMPACT_DATA, id="once full"),
        pytest.param((850, 899), (97, 100), (0, 0), None, id="full"),
        pytest.param((200, 899), (97, 100), (0, 0), Step.BORROW, id="exhausted"),
        pytest.param((200, 899), (97, 100), (0, 1), Step.BORROW, id="crash while borrowing"),
        pytest.param((200, 899), (130, 132), (1, 1), Step.COMPACT_DATA, id="no second loan"),
        pytest.param((200, 700), (97, 132), (1, 1), Step.REPAY, id="recovered"),
        pytest.param((200, 700), (97, 132), (0, 1), Step.REPAY, id="crash while repaying"),
    ],
)
def test_next_step(data, metadata, loans, step):
    """Used and allocated MiB; and whether the file system and the image have a loan."""
    size_bytes, image_bytes = (SIZE_BYTES + loan * LOAN_BYTES for loan in loans)
    found = Allocation(
        size_bytes=size_bytes,
        unallocated_bytes=size_bytes - ((data[1] + metadata[1]) << 20),
        data_used_bytes=data[0] << 20,
        data_bytes=data[1] << 20,
        metadata_used_bytes=metadata[0] << 20,
        metadata_bytes=metadata[1] << 20,
    )
    assert choose_step(found, image_bytes) == step
