"""A copy from a former cluster is adopted only on request, and no step deletes data."""

import pytest
from msgspec.structs import replace

from manager.access.rights import ADMINISTRATOR, Rights
from manager.replication.adoption import request_adoption
from manager.replication.problems import check_volumes
from proto.errors import ConflictError, DeniedError, InvalidError, NotFoundError
from proto.objects import Node, ReplicatedVolume, VolumeSettings
from proto.volumes.replication.reports import NAME_TAKEN, LeftCopy
from proto.volumes.replication.wire import VolumeChange
from tests.unit.replication.test_decisions import start
from worker.replication.cutparts import CutPart, write_parts
from worker.replication.image import CopyRecord, Image, Moment
from worker.replication.leftovers import Leftovers
from worker.volume.record import Volume
from worker.volume.store import VolumeStore

COPY = LeftCopy(
    id="old",
    name="db",
    collection="/",
    labels={},
    options={"size": "2G"},
    created_at=1.0,
    written_at=2.0,
    head="",
)


def adopt(story, found=None, rights=ADMINISTRATOR, **fields):
    """Adopt `db`, by default from w3."""
    change = VolumeChange(name="db", **fields)
    return story.run(lambda tx: request_adoption(tx, rights, change, found or {"w3": [COPY]}, "a"))


def test_waiting_volume_names_the_command_and_gets_the_copy(story):
    """It keeps its options, except a size below the copy's."""
    story.reports["w1", "db"] = {"error": NAME_TAKEN, "is_active": False, "has_leftover": True}
    story.create("db", copies="1")
    story.settle()
    assert "swarm volume adopt --collection / db" in story.find("db").problems[0].advice
    before = story.view
    assert "last written" in adopt(story, dry_run=True).message
    assert story.view is before
    adopt(story)
    story.settle()
    row = story.find("db")
    assert (row.members, row.settings.size_bytes, row.is_ready) == (("w3",), 2 << 30, True)


def test_new_volume_goes_to_the_node_with_a_left_copy(story):
    """Elsewhere it would start empty. The doctor names the copy."""
    description = replace(story.view.nodes.get("w3").description, left_copies=("db",))
    story.change(Node, "w3", description=description)
    assert "swarm volume adopt" in str(list(check_volumes(story.view)))
    story.create("db")
    story.settle(1)
    assert story.find("db").owner == "w3"


def test_administrator_has_to_name_the_collection_and_one_node(story):
    """A collection of the same path may belong to another team now."""
    with pytest.raises(DeniedError):
        adopt(story, rights=Rights(name="ada"), collection="/")
    with pytest.raises(InvalidError, match=r"w1.*w2.*--from"):
        adopt(story, {"w1": [COPY], "w2": [COPY]})
    found = {"w1": [replace(COPY, collection="/Shared/shop")]}
    with pytest.raises(InvalidError, match="--collection"):
        adopt(story, found)
    adopt(story, found, collection="/Shared")
    assert story.find("db").collection == "/Shared"


def test_other_data_is_never_replaced(story):
    """Neither is a copy of the cluster taken, nor one copy twice."""
    with pytest.raises(ConflictError, match="NEW-NAME"):
        adopt(story, {"w1": [replace(COPY, is_blocked=True)]})
    start(story)
    with pytest.raises(ConflictError, match="NEW-NAME"):
        adopt(story)
    with pytest.raises(NotFoundError):
        adopt(story, {"w2": [replace(COPY, id=story.find("db").id)]}, to="second")
    adopt(story, to="second")
    with pytest.raises(NotFoundError):
        adopt(story, to="third")


def test_failed_adoption_keeps_the_copy_and_completes_later(story):
    """A failed clone is removed instead."""
    adopt(story)
    story.reports["w3", "db"] = {"error": "no loop device is free", "is_active": False}
    story.settle()
    assert (story.last_operation.state, story.find("db").former) == ("failed", ())
    story.reports = {}
    story.settle()
    assert story.find("db").is_ready


def leave_copy(directory, name):
    """Write the records of a standby's copy, and return its row."""
    row = ReplicatedVolume(id=name, name=name, settings=VolumeSettings(size_bytes=1 << 30))
    Image(directory / "replicas" / name).write_record(CopyRecord(row=row, head="sync.2.a"))
    VolumeStore(directory).put_replicated(Volume(name=name, driver="replicated", replica_id=name))
    return row


def test_adoption_on_a_node_is_completed_after_a_crash(tmp_path):
    """The next daemon first takes the renamed directory for one that was set aside."""
    row, volumes = leave_copy(tmp_path, "db"), VolumeStore(tmp_path)
    leftovers, new = Leftovers(tmp_path / "replicas", volumes), replace(row, id="new")
    (tmp_path / "replicas/db").rename(tmp_path / "replicas/new")
    leftovers.name_moved("new", row)
    assert [volume.name for volume in volumes.all()] == ["db-left-new"]
    for _ in range(2):
        leftovers.adopt("db", new)
        assert (leftovers.read_records(), volumes.all()) == ({"new": CopyRecord(row=new)}, [])


def test_left_standby_offers_its_last_whole_cut(tmp_path):
    """The other volume lacks the newest."""
    for name, times in {"db": (2, 1), "wal": (1, 0)}.items():
        leave_copy(tmp_path, name)
        parts = [CutPart(str(time), f"sync.{time}.a", 1, Moment(wall=time)) for time in times]
        write_parts(Image(tmp_path / "replicas" / name), parts)
    leftovers = Leftovers(tmp_path / "replicas", VolumeStore(tmp_path))
    heads = [copy.head for name in ("db", "wal") for copy in leftovers.find_copies(name, name)]
    assert heads == ["sync.1.a", "sync.1.a"]
