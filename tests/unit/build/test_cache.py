"""The cache's files, its rules for removal, and its explanations."""

import asyncio

import msgspec
import pytest

from proto.clock import SystemClock
from proto.errors import InvalidError
from worker.build import plan
from worker.build.api import CacheRecord
from worker.build.cache import keys
from worker.build.cache.entries import LAYER, Entry, oldest_first, prune_filter, victims
from worker.build.cache.store import CacheStore


def record(name, used=0.0, **fields):
    """Describe an entry of 10 bytes."""
    fields = {"type": LAYER, "description": f"RUN {name}", **fields}
    return CacheRecord(id=name, size_bytes=10, created=0, last_used=used, **fields)


def added(store, key):
    """Add a layer with one file."""
    files = store.directory.parent / "new"
    files.mkdir()
    (files / "file").write_text(key)
    entry = store.new_entry(LAYER, key, key)
    store.add(entry, files)
    return entry


def test_only_saved_and_complete_entries_survive_a_crash(tmp_path):
    """The files of all others are removed."""
    store = CacheStore(tmp_path / "cache", SystemClock())
    kept, lost = added(store, "kept"), added(store, "lost")
    asyncio.run(store.save())
    added(store, "unsaved")
    store.root_of(lost).rename(tmp_path / "moved")
    again = CacheStore(store.directory, SystemClock())
    assert [entry.key for entry in again.entries.values()] == ["kept"]
    assert {path.name for path in store.directory.iterdir()} == {kept.id, "index.json"}


def test_a_damaged_index_gives_an_empty_cache(tmp_path):
    """Builds go on."""
    store = CacheStore(tmp_path / "cache", SystemClock())
    added(store, "a")
    (store.directory / "index.json").write_bytes(b'{"version": 1, "entr\xff')
    assert CacheStore(store.directory, SystemClock()).entries == {}


def test_a_held_entry_is_not_removed_even_if_it_was_replaced(tmp_path):
    """Its key leads to the newer one meanwhile."""
    store = CacheStore(tmp_path / "cache", SystemClock())
    old = added(store, "key")
    store.hold(old)
    new = added(store, "key")
    assert asyncio.run(store.remove(old.id)) is False
    store.release([old])
    assert asyncio.run(store.remove(old.id)) is True
    assert store.find("key") is new


def test_the_oldest_unused_entries_go_first_and_upper_layers_before_lower():
    """Only as many as are needed."""
    records = [record("new", 9), record("low", 2), record("top", 2), record("busy", 1, in_use=True)]
    ordered = oldest_first(records, {"top": 1})
    assert [entry.id for entry in victims(ordered, excess_bytes=11)] == ["top", "low"]
    assert victims(ordered, excess_bytes=0) == []
    assert [entry.id for entry in victims(ordered, excess_bytes=-5, excess_count=1)] == ["top"]


@pytest.mark.parametrize(
    ("filters", "everything", "expected"),
    [
        ({}, False, "old mount"),
        ({}, True, "old shared mount"),
        ({"until": ["1h"]}, True, "old"),
        ({"type": ["exec.cachemount"]}, True, "mount"),
        ({"id": ["old", "sh"], "shared": ["true"]}, True, "shared"),
    ],
)
def test_prune_filters(filters, everything, expected):
    """Different filters must all match, and of the values of one, any."""
    records = [
        record("old"),
        record("shared", 9000, shared=True),
        record("mount", 9000, type="exec.cachemount"),
    ]
    wanted = prune_filter(filters, 10_000.0, everything=everything)
    assert " ".join(record.id for record in records if wanted(record)) == expected


@pytest.mark.parametrize("filters", [{"colour": ["red"]}, {"until": ["soon"]}])
def test_invalid_prune_filters(filters):
    """Nothing is removed by a filter that is not understood."""
    with pytest.raises(InvalidError):
        prune_filter(filters, 0.0, everything=True)


def step(command="make", parent="p", scope="", **fields):
    """Describe a RUN step."""
    operation = plan.Run(args=(command,), **fields)
    return Entry(
        id="id",
        type=LAYER,
        key="key",
        scope=scope,
        description=f"RUN {command}",
        parent=parent,
        operation=keys.digest(operation),
        facts=keys.facts_of(operation, [], {}),
    )


@pytest.mark.parametrize(
    ("new", "expected"),
    [
        (step(env=("A=secret",)), "the variable A changed"),
        (step(user="web"), "the user changed"),
        (step("make all"), "the instruction changed; the cache has: RUN make"),
        (step(parent="q"), "the base image changed"),
        (step(user="web", scope="other"), "the cache has no such step"),
    ],
)
def test_explanations(new, expected):
    """They name variables but never values, and tell nothing of another scope."""
    former = keys.closest([step(), step("other", parent="elsewhere")], new)
    assert keys.explain(former, new, [], is_on_image=True) == expected
    assert b"secret" not in msgspec.json.encode(new)


def test_the_key_does_not_depend_on_where_files_come_from():
    """So stages may be renumbered, and URLs may change their credentials."""

    def copy(source):
        return plan.Copy(items=(plan.CopyItem(source=source, path="a"),), destination="/")

    first, second = copy(plan.StageSource(index=1)), copy(plan.ContextSource())
    assert keys.without_sources(first) == keys.without_sources(second)
