"""Standbys that could not take over are replaced, and volumes leave owners that run nothing."""

import pytest
from msgspec.structs import replace

from manager.replication.checks import list_standby_checks
from manager.store.volumes.replicated.rows import list_arriving_versions
from proto.objects import (
    Mount,
    Node,
    NodeAvailability,
    Placement,
    ReplicatedMode,
    Service,
    VolumeOperation,
    spec_version_id,
)
from proto.states import TaskState
from proto.volumes.replication.reports import NO_SPACE
from tests.unit.access.conftest import node_of, spec_of
from tests.unit.replication.test_decisions import drain, kill, list_problems
from tests.unit.replication.test_interruptions import TaskStory

FULL = "cannot run service db: insufficient resources"
FIRST = spec_version_id("db", 1)


@pytest.fixture
def story():
    """`db` runs on w1, and w2 is its standby."""
    story = TaskStory()
    story.create("db", **{"max-loss": "30s"})
    story.add_service("db")
    story.settle()
    assert (story.find("db").members, story.locate()) == (("w1", "w2"), ["w1"])
    return story


def fill(story, *nodes):
    """Leave no room for `db`."""
    for node in nodes:
        story.add_service(node, on=node)


@pytest.mark.parametrize(
    ("spoil", "seconds"),
    [
        (lambda story: fill(story, "w2"), 60),
        (lambda story: story.reports.update({("w2", "db"): {"error": NO_SPACE}}), 60),
        (lambda story: drain(story, "w2"), 600),
    ],
    ids=["tasks", "volume", "drain"],
)
def test_unfit_standby_is_replaced_after_its_grace_period(story, spoil, seconds):
    """It keeps its copy until the new one is complete, and the task is left alone."""
    before = story.list_running()
    story.reports["w3", "db"] = {"head": ""}
    spoil(story)
    story.settle(seconds - 1)
    assert story.find("db").members == ("w1", "w2")
    story.settle(100)
    assert story.find("db").members == ("w1", "w2", "w3")
    del story.reports["w3", "db"]
    story.settle()
    assert (story.find("db").members, list_problems(story)) == (("w1", "w3"), [])
    assert story.list_running() == before


def test_unfit_standby_stays_if_no_node_is_better(story):
    """That is a problem, and the row is not written again."""
    fill(story, "w2", "w3")
    story.settle(70)
    row = story.find("db")
    assert list_problems(story) == [f"a standby could not take over: node w2 {FULL}"]
    story.settle(130)
    assert (story.find("db"), row.members) == (row, ("w1", "w2"))


def test_standby_that_fits_again_stays(story):
    """The unfinished copy is given up."""
    story.reports = {("w2", "db"): {"error": NO_SPACE}, ("w3", "db"): {"head": ""}}
    story.settle(70)
    assert story.find("db").members == ("w1", "w2", "w3")
    del story.reports["w2", "db"]
    story.settle()
    assert story.find("db").members == ("w1", "w2")


def test_size_that_the_owner_lacks_too_replaces_no_standby(story):
    """A copy of that size would keep the user from taking it back."""
    story.reports = {(node, "db"): {"error": NO_SPACE} for node in ("w1", "w2")}
    story.settle(100)
    assert story.find("db").members == ("w1", "w2")


def test_group_keeps_its_common_standby_until_the_next_has_all_volumes(story):
    """Only one of the volumes cannot grow."""
    story.create("logs")
    mounts = tuple(Mount(source=name, target=f"/{name}") for name in ("db", "logs"))
    spec = spec_of("reader", mounts=mounts)
    story.put(Service(id="reader", spec=replace(spec, mode=ReplicatedMode(replicas=0))))
    story.settle(10)
    story.reports = {("w2", "logs"): {"error": NO_SPACE}, ("w3", "logs"): {"head": ""}}
    story.settle(100)
    assert {story.find(name).members for name in ("db", "logs")} == {("w1", "w2", "w3")}
    del story.reports["w3", "logs"]
    story.settle()
    assert {story.find(name).members for name in ("db", "logs")} == {("w1", "w3")}


def test_volume_moves_on_from_a_promoted_standby_without_room(story):
    """That node keeps its copy, which is the only other one."""
    fill(story, "w2")
    story.settle()
    kill(story, "w1")
    story.settle(40)
    assert "w3" in story.locate()
    story.settle(200)
    assert story.find("db").find_standby("w2").is_complete
    assert len(story.view.table(VolumeOperation)) == 2


def test_volume_moves_on_from_a_paused_standby(story):
    """Nothing would ever start there."""
    spec = replace(story.view.nodes.get("w2").spec, availability=NodeAvailability.PAUSE)
    story.change(Node, "w2", spec=spec)
    kill(story, "w1")
    story.settle(40)
    assert "w3" in story.locate()


def test_stranded_volume_waits_for_a_destination_that_passes_its_check(story):
    """Meanwhile it says why its service is down."""
    fill(story, "w2")
    story.lacking = {"w3"}
    story.settle()
    kill(story, "w1")
    story.settle(200)
    assert story.find("db").owner == "w2"
    assert "it cannot leave w2: no image" in list_problems(story)
    story.lacking = set()
    story.settle(130)
    assert "w3" in story.locate()


def test_stranded_volume_without_a_destination_is_reported(story):
    """No move is tried."""
    fill(story, "w2", "w3")
    story.settle()
    kill(story, "w1")
    story.settle(40)
    assert f"node w2 {FULL}" in list_problems(story)
    assert len(story.view.table(VolumeOperation)) == 1


def test_service_that_a_promotion_left_behind_takes_the_others_along(story):
    """Only the small one fits on the standby."""
    story.add_service("sidecar", 30)
    fill(story, "w2")
    story.settle()
    kill(story, "w1")
    story.settle(45)
    assert "w3" in story.locate()


def test_new_service_without_room_does_not_interrupt_the_database(story):
    """Both would fit on another node."""
    story.add_service("search", 30, on="w1")
    story.settle()
    before = story.list_running()
    story.add_service("sidecar", 30)
    story.settle(100)
    assert story.list_running() == before


def list_checks(story):
    """Return the nodes and spec versions that are checked in advance."""
    return [check for check, _ in list_standby_checks(story.view, story.seen)]


def test_standby_fetches_the_version_that_it_would_run(story):
    """Only nodes with a copy may read its image."""
    assert list_checks(story) == [("w2", FIRST)]
    story.add_service("db", version=2)
    second = spec_version_id("db", 2)
    assert list_checks(story) == [("w2", second)]
    assert [list_arriving_versions(story.view, key) for key in ("w2", "w3")] == [[second], []]


def test_standby_that_may_not_run_the_service_gets_no_order(story):
    """An order has the registry credentials."""
    spec = story.view.services.get("db").spec
    task = replace(spec.task, placement=Placement(constraints=("node.id!=w2",)))
    story.change(Service, "db", spec=replace(spec, task=task))
    assert list_checks(story) == []


def test_standby_without_the_image_is_replaced_but_not_for_ever(story):
    """The third failure suggests that the registry is at fault."""
    for name in ("w4", "w5"):
        story.put(
            replace(
                node_of(name),
                description=replace(story.view.nodes.get("w3").description, hostname=name),
            )
        )
    asked = set()
    for _ in range(150):
        for node_id, key in list_checks(story):
            asked.add(node_id)
            story.seen.note_check(key, node_id, "no image")
        story.settle(15)
    assert (asked, len(story.find("db").standbys)) == ({"w2", "w3", "w4"}, 1)
    assert list_problems(story) == ["a standby could not take over: no image"]
    story.seen.note_check(FIRST, story.find("db").standbys[0].node_id, "")
    story.settle(1)
    assert list_problems(story) == []


def test_volume_moves_on_from_a_promoted_standby_without_the_image(story):
    """That node rejects each task."""
    story.seen.note_check(FIRST, "w2", "no image")
    story.outcomes["w2"] = TaskState.REJECTED
    kill(story, "w1")
    story.settle(45)
    assert "w3" in story.locate()


def test_volume_stays_if_no_node_has_the_image(story):
    """It must not move back and forth while the registry is away."""
    for node_id in ("w2", "w3"):
        story.seen.note_check(FIRST, node_id, "no image")
        story.outcomes[node_id] = TaskState.REJECTED
    kill(story, "w1")
    story.settle(200)
    assert (story.find("db").owner, len(story.view.table(VolumeOperation))) == ("w2", 1)
    assert "no image" in list_problems(story)
