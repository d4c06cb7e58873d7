"""Which copies are promoted: whole cuts by themselves, and all others only by a person."""

import pytest
from msgspec.structs import replace

from manager.access.rights import ADMINISTRATOR
from manager.control.services.failover import warn_of_obstacles
from manager.control.services.replicated_volumes import is_lost
from manager.replication import requests
from manager.replication.problems import check_volumes
from proto.errors import InUseError, PreconditionError
from proto.objects import (
    LocalVolume,
    Mount,
    Node,
    Placement,
    ReplicatedJobMode,
    Service,
    VolumeBinding,
)
from proto.states import TaskState
from proto.volumes.replication.reports import CutReport
from proto.volumes.replication.wire import VolumeChange
from tests.unit.access.conftest import spec_of
from tests.unit.replication.test_decisions import drain, kill, list_problems, mount, revive, start

AUTOMATIC = {"max-loss": "30s"}


def promote(story, **fields):
    """Promote `db` as a person who accepts any loss."""
    change = VolumeChange(name="db", max_loss_seconds=1e6, **fields)
    operation = story.run(
        lambda tx: requests.request_promotion(tx, ADMINISTRATOR, change, story.seen, "p")
    )
    story.settle(12)
    return operation


def start_pair(story, **wal):
    """Create `db` and `wal` for one service."""
    story.create("db", **AUTOMATIC)
    story.create("wal", **AUTOMATIC, **wal)
    mount(story, "db", "db", "wal")
    story.settle(12)


def hold_cuts(story, volume, *ages):
    """Let w2 have parts of cuts, each named by its age."""
    since = story.find(volume).find_standby("w2").since
    cuts = tuple(
        CutReport(
            id=str(age),
            head=f"sync.{age}.{volume}",
            since=since,
            age_seconds=age,
            is_age_exact=True,
        )
        for age in ages
    )
    story.reports["w2", volume] = {"cuts": cuts, "head": cuts[0].head}


def lose_owner(story):
    """Let w1 fail, and give the leader time to react."""
    story.settle(1)
    kill(story, "w1")
    story.settle(15)


def test_group_is_promoted_from_its_newest_whole_cut(story):
    """Only one part of the next cut has arrived."""
    start_pair(story)
    hold_cuts(story, "db", 1, 6)
    hold_cuts(story, "wal", 6, 11)
    lose_owner(story)
    assert [story.find(name).start_from for name in ("db", "wal")] == ["sync.6.db", "sync.6.wal"]


def test_max_loss_applies_to_the_whole_cut(story):
    """Each volume has a recent snapshot."""
    start_pair(story)
    hold_cuts(story, "db", 1, 60)
    hold_cuts(story, "wal", 2, 60)
    lose_owner(story)
    assert "more than max-loss" in list_problems(story)[0]


def test_copies_from_different_moments_need_the_flag(story):
    """They are still better than nothing."""
    start_pair(story)
    hold_cuts(story, "db", 1)
    hold_cuts(story, "wal", 2)
    lose_owner(story)
    with pytest.raises(PreconditionError, match=r"different moments.*--ignore-obstacles"):
        promote(story)
    promote(story, ignore_obstacles=True)
    assert story.find("wal").owner == "w2"


def test_copy_can_be_promoted_without_a_linked_volume_that_has_none(story):
    """The deployment has warned of it."""
    start_pair(story, copies="1")
    (warning,) = warn_of_obstacles(story.view, story.view.services.get("db"))
    assert "the volume wal has only one copy" in warning
    lose_owner(story)
    with pytest.raises(PreconditionError, match="w2 has no copy of wal"):
        promote(story)
    promote(story, ignore_obstacles=True)
    assert (story.find("db").owner, story.find("wal").owner) == ("w2", "w1")


@pytest.mark.parametrize(
    ("volumes", "constraints", "reason"),
    [(["cache"], (), "local volume cache"), ([], ("node.hostname==w1",), "no second node")],
)
def test_service_that_cannot_fail_over_is_told_and_not_promoted(
    story, volumes, constraints, reason
):
    """Waiting keeps the owner's last writes."""
    start(story, **AUTOMATIC)
    assert warn_of_obstacles(story.view, story.view.services.get("db")) == []
    mount(story, "db", "db", *volumes, constraints=constraints)
    bound = VolumeBinding(service_id="db", service_name="db", slots=(1,), has_run=True)
    story.put(LocalVolume(id="w1/cache", name="cache", bindings=(bound,)))
    assert reason in warn_of_obstacles(story.view, story.view.services.get("db"))[0]
    assert reason in str(list(check_volumes(story.view)))
    lose_owner(story)
    assert "promote" not in story.find("db").problems[0].advice
    with pytest.raises(PreconditionError, match="--ignore-obstacles"):
        promote(story)
    promote(story, ignore_obstacles=True)
    assert story.find("db").owner == "w2"


def test_only_a_person_promotes_a_former_owner(story):
    """Its copy counts even after the new owner was removed."""
    start(story, **AUTOMATIC)
    lose_owner(story)
    kill(story, "w2")
    story.reports["w1", "db"] = {"since": 0, "age_seconds": 7200}
    revive(story, "w1")
    story.run(lambda tx: tx.delete(Node, "w2"))
    story.settle(30)
    assert not is_lost(story.view, story.find("db"))
    advice = story.find("db").problems[0].advice
    assert "`swarm volume promote db`, or start empty with `swarm volume recover --empty" in advice
    assert "outdated by 2 hours" in promote(story, dry_run=True).message
    promote(story)
    assert story.find("db").owner == "w1"


def test_replaced_standby_needs_the_flag_while_another_could_grant_leases(story):
    """The other one keeps its newer copy when it returns."""
    start(story, **AUTOMATIC)
    kill(story, "w2")
    story.settle(70)
    kill(story, "w3")
    lose_owner(story)
    revive(story, "w2")
    story.settle()
    with pytest.raises(PreconditionError, match="leases from w3"):
        promote(story)
    promote(story, ignore_obstacles=True)
    assert story.find("db").owner == "w2"
    assert story.find("db").find_standby("w3").keeps_head


@pytest.mark.parametrize("end", [TaskState.COMPLETE, TaskState.FAILED])
def test_job_pins_a_volume_only_until_it_has_finished(story, end):
    """It still keeps the volume from being removed."""
    start(story)
    story.deploy("dump")
    task = {"placement": Placement(constraints=("node.hostname==w1",))}
    spec = spec_of("dump", mounts=(Mount(source="db", target="/db"),), task=task)
    story.change(Service, "dump", spec=replace(spec, mode=ReplicatedJobMode()))
    drain(story, "w1")
    story.settle(8)
    assert story.find("db").owner == "w1"
    assert "service dump" in str(list(check_volumes(story.view)))
    story.report("dump", state=end)
    story.settle(8)
    assert story.find("db").owner == "w2"
    story.run(lambda tx: tx.delete(Service, "db"))
    with pytest.raises(InUseError):
        story.run(lambda tx: requests.remove_volume(tx, ADMINISTRATOR, "db"))
