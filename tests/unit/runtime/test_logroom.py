"""When the log files of containers are closed."""

import pytest

from proto.ids import ContainerID
from worker.runtime.logs.size_limits import (
    PAUSE_SECONDS_MAX,
    PAUSE_SECONDS_MIN,
    LogGrowth,
    LogUse,
    free_bytes_wanted,
    holes_of,
    log_to_shorten,
    room_of,
    seconds_until_full,
    seconds_until_short,
)

MIB = 1 << 20


def written(rate, *, max_bytes, files_max, seconds):
    """Let a container write at a steady rate; yield the size of all its files at each look."""
    files, now, growth = [0], 0.0, LogGrowth(0, 0.0)
    while now < seconds:
        room = room_of(max_bytes, files_max, sum(files[1:files_max]))
        pause = seconds_until_full(growth, room)
        if pause == 0.0:
            files = [0, *files][:files_max]
            growth, pause = LogGrowth(0, now), PAUSE_SECONDS_MIN
        now += pause
        files[0] += round(rate * pause)
        growth = growth.now(files[0], now)
        yield sum(files)


@pytest.mark.parametrize("rate", [1_000, 1 * MIB, 30 * MIB, 200 * MIB])
@pytest.mark.parametrize(("max_bytes", "files_max"), [(10 * MIB, 3), (MIB, 2), (100 * MIB, 5)])
def test_files_keep_to_their_limit(rate, max_bytes, files_max):
    """All files of a container exceed their limit by 100 ms of its output at most."""
    sizes = list(written(rate, max_bytes=max_bytes, files_max=files_max, seconds=60.0))
    assert max(sizes) <= max_bytes * files_max + rate * PAUSE_SECONDS_MAX


def test_a_sudden_flood_is_noticed_soon():
    """A container that has written little is looked at again before it can write much."""
    slow = LogGrowth(0, 0.0).now(100, 1.0)
    assert seconds_until_full(slow, MIB) <= PAUSE_SECONDS_MAX


def test_nothing_is_closed_long_before_its_limit():
    """A burst into an empty file does not cost the lines that the limit has room for."""
    burst = LogGrowth(0, 0.0).now(MIB // 2, 0.01)
    assert seconds_until_full(burst, MIB) >= PAUSE_SECONDS_MIN


def test_a_file_that_grew_without_a_daemon_does_not_cost_the_newest_lines():
    """The file after it still has half of its room."""
    assert room_of(10 * MIB, 3, 5_000 * MIB) == 5 * MIB


def test_the_largest_log_that_is_written_gives_way_on_a_full_disk():
    """Small logs stay, and so do those of containers that are silent."""
    wanted = free_bytes_wanted(1000 * 1000 * MIB)
    assert wanted == 64 * MIB
    flood = LogUse(ContainerID("flood"), 500 * MIB, 99.0)
    others = [
        LogUse(ContainerID("silent"), 9000 * MIB, 50.0),
        LogUse(ContainerID("small"), 63 * MIB, 99.0),
        LogUse(ContainerID("large"), 400 * MIB, 99.0),
    ]
    assert log_to_shorten([*others, flood], wanted, 100.0) == "flood"
    assert log_to_shorten(others[:2], wanted, 100.0) is None


def test_a_log_loses_its_older_half():
    """Whole files first; what is a hole already does not count."""
    assert holes_of([(10 * MIB, 10 * MIB)]) == [5 * MIB]
    assert holes_of([(10 * MIB, 5 * MIB)]) == [7 * MIB + MIB // 2]
    assert holes_of([(4 * MIB, 4 * MIB), (4 * MIB, 4 * MIB), (2 * MIB, 2 * MIB)]) == [
        *(4 * MIB, MIB, 0)
    ]
    assert holes_of([]) == []


def test_a_disk_is_looked_at_the_more_often_the_fuller_it_is():
    """Even the fastest containers cannot fill it in between."""
    pauses = [seconds_until_short(free * MIB, 64 * MIB) for free in (10, 64, 65, 1088, 9000000)]
    assert pauses == [0.0, 0.0, PAUSE_SECONDS_MAX, 1.0, 10.0]
