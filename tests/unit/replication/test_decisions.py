"""What the leader decides about copies, moves, promotions and snapshots."""

import pytest
from msgspec.structs import replace

from manager.access.rights import ADMINISTRATOR
from manager.control.nodes.evictions import warn_of_removal
from manager.control.services.replicated_volumes import (
    begin_restore,
    convert_restored,
    request_update_snapshots,
)
from manager.replication import requests
from manager.replication.observations import Observations
from manager.replication.operations import add_standby
from manager.replication.problems import check_volumes
from manager.store.volumes.replicated.rows import find_pin, store_volume
from manager.store.volumes.usage import is_left_copy
from proto.errors import InUseError, InvalidError, PreconditionError
from proto.objects import (
    Mount,
    Node,
    NodeAvailability,
    NodeState,
    Placement,
    ReplicatedVolume,
    Service,
    VolumeOrigin,
    VolumeSnapshot,
)
from proto.objects.replication import TAKEN
from proto.volumes.replication.leases import LEASE_SECONDS, LeaseRequest
from proto.volumes.replication.reports import NAME_TAKEN
from proto.volumes.replication.wire import VolumeChange
from tests.unit.access.conftest import spec_of


def mount(story, service, *volumes, constraints=()):
    """Store a service with volumes."""
    mounts = tuple(Mount(source=name, target=f"/{name}") for name in volumes)
    spec = spec_of(service, mounts=mounts, task={"placement": Placement(constraints=constraints)})
    story.put(Service(id=service, spec=spec))


def start(story, **options):
    """Create the volume `db` of the service `db`, on w1 and w2."""
    story.create("db", **options)
    mount(story, "db", "db")
    story.settle()
    assert story.find("db").members[:2] == ("w1", "w2")


def update(story, **options):
    """Change options of `db`."""
    change = VolumeChange(name="db", options=options)
    story.run(lambda tx: requests.update_options(tx, ADMINISTRATOR, change, story.seen))


def kill(story, name):
    """Let a node fail."""
    story.silent.add(name)
    story.set_node(name, NodeState.DOWN)


def revive(story, name):
    """Let it return."""
    story.silent.discard(name)
    story.set_node(name, NodeState.READY)


def drain(story, name):
    """Drain a node."""
    spec = story.view.nodes.get(name).spec
    story.change(Node, name, spec=replace(spec, availability=NodeAvailability.DRAIN))


def list_problems(story):
    """Return what is wrong with `db`."""
    return [problem.summary for problem in story.find("db").problems]


def test_copies_avoid_nodes_that_constraints_exclude(story):
    """The missing copy is a problem."""
    story.create("db", copies="3")
    mount(story, "db", "db", constraints=("node.hostname!=w2",))
    story.settle()
    assert story.find("db").members == ("w1", "w3")
    assert list_problems(story) == ["it has 2 of 3 copies"]


def test_node_without_btrfs_gets_no_copy_and_is_named(story):
    """The first owner fails, and another is chosen."""
    for name in ("w1", "w3"):
        story.reports[name, "db"] = {"error": "it lacks btrfs", "is_active": False, "head": ""}
    story.create("db")
    story.settle(10)
    assert story.find("db").members == ("w2",)
    assert list_problems(story) == ["it has 1 of 2 copies (w1: it lacks btrfs; w3: it lacks btrfs)"]


def test_local_volume_of_the_name_is_not_hidden_by_an_empty_one(story):
    """The service waits, and says why."""
    story.reports["w1", "db"] = {"error": NAME_TAKEN, "is_active": False}
    story.create("db")
    mount(story, "db", "db")
    story.settle(70)
    assert (story.find("db").members, story.find("db").is_ready) == (("w1",), False)
    assert NAME_TAKEN in find_pin(story.view, story.view.services.get("db")).reason


def test_absent_standby_is_replaced_and_keeps_its_data_until_it_returns(story):
    """It has nothing that the owner lacks, so it is dropped then."""
    start(story)
    kill(story, "w2")
    story.settle(55)
    assert story.find("db").members == ("w1", "w2")
    story.settle(15)
    assert [(s.node_id, s.is_lost) for s in story.find("db").standbys] == [
        ("w2", True),
        ("w3", False),
    ]
    assert list_problems(story) == []
    revive(story, "w2")
    story.settle()
    assert story.find("db").members == ("w1", "w3")


def test_late_report_of_a_surplus_standby_does_not_cost_the_older_one_its_copy(story):
    """A failed move has left it, and it may still lack snapshots."""
    start(story)
    story.reports["w3", "db"] = {"is_settled": False}
    story.run(lambda tx: store_volume(tx, add_standby(story.find("db"), "w3")))
    story.settle()
    assert story.find("db").members == ("w1", "w2", "w3")
    del story.reports["w3", "db"]
    story.settle()
    assert story.find("db").members == ("w1", "w2")


def test_standby_with_unsent_writes_is_never_dropped(story):
    """Not even if fewer copies are wanted."""
    start(story)
    story.reports["w1", "db"] = {"snapshots": ()}
    story.reports["w2", "db"] = {"snapshots": ("unsent.5.a",)}
    update(story, copies="1")
    story.settle()
    assert story.find("db").members == ("w1", "w2")
    assert [found.name for found in story.find("db").snapshots] == ["unsent-19700101-000005"]


def test_volumes_of_one_service_leave_a_drained_node_together(story):
    """The newer one first joins the older one."""
    start(story)
    story.create("logs")
    story.settle()
    assert story.find("logs").owner == "w3"
    mount(story, "db", "db", "logs")
    story.settle(8)
    assert story.find("logs").owner == "w1"
    drain(story, "w1")
    assert find_pin(story.view, story.view.services.get("db")).is_leaving
    story.settle(8)
    assert (story.find("db").owner, story.find("logs").owner) == ("w2", "w2")


def test_failed_move_leaves_the_volume_open_at_its_source(story):
    """The destination dies while the tasks are stopped."""
    start(story)
    story.reports["w2", "db"] = {"head": "sync.0.old"}
    node = story.view.nodes.get("w2")
    story.run(lambda tx: requests.request_move(tx, ADMINISTRATOR, "db", node, "move"))
    story.settle()
    assert story.find("db").is_closed
    kill(story, "w2")
    story.settle(1)
    assert (story.find("db").owner, story.find("db").is_closed) == ("w1", False)
    assert story.last_operation.message == "node w2 is down; it stays on w1"


@pytest.mark.parametrize(
    ("options", "report", "reason"),
    [
        ({}, {}, "has no max-loss"),
        ({"max-loss": "20s"}, {"age_seconds": 13, "lease_seconds": 8}, "more than max-loss"),
        ({"max-loss": "20s"}, {"is_age_exact": False}, "has rebooted"),
        ({"max-loss": "20s"}, {"head": ""}, "no other node has a complete copy"),
        ({"max-loss": "20s"}, {"since": 0}, "no other node has a complete copy"),
    ],
)
def test_nothing_is_promoted_that_could_lose_more_than_allowed(story, options, report, reason):
    """The alert says why the task waits."""
    start(story, **options)
    story.reports["w2", "db"] = report
    story.settle(1)
    kill(story, "w1")
    story.settle(30)
    assert story.find("db").owner == "w1"
    assert reason in list_problems(story)[0]
    assert story.wait(40) == ["firing node-down node/w1"]
    assert reason in story.alerts[0].affects


def test_promotion_takes_the_newest_copy_after_the_stored_extension(story):
    """A new leader assumes all of that extension."""
    start(story, copies="3")
    story.run(lambda tx: store_volume(tx, replace(story.find("db"), extension_seconds=70)))
    story.elect()
    story.reports["w2", "db"] = {"age_seconds": 4}
    kill(story, "w1")
    story.settle(1)

    def promote(**fields):
        change = VolumeChange(name="db", **fields)
        return story.run(
            lambda tx: requests.request_promotion(tx, ADMINISTRATOR, change, story.seen, "p")
        )

    assert promote(dry_run=True).message == "the copy on w3 may lack the last 76 s"
    with pytest.raises(InvalidError):
        promote()
    with pytest.raises(PreconditionError, match="more than 30 s"):
        promote(max_loss_seconds=30)
    promote(max_loss_seconds=76)
    story.settle(68)
    assert story.find("db").owner == "w1"
    story.settle(1)
    assert story.find("db").owner == "w3"


def test_lease_needs_the_committed_and_the_proposed_row(story):
    """An extension has to be committed first."""
    start(story)
    row, seen = story.find("db"), Observations(0.0, "term")
    short, long = LeaseRequest(LEASE_SECONDS), LeaseRequest(70)
    assert seen.grant_lease([row, row], "w1", short).seconds == LEASE_SECONDS
    assert seen.grant_lease([row, replace(row, is_revoked=True)], "w1", short) is None
    assert seen.grant_lease([row, row], "w2", short) is None
    extended = replace(row, extension_seconds=70)
    assert seen.grant_lease([row, extended], "w1", long) is None
    assert seen.grant_lease([extended, extended], "w1", long).seconds == 70


def test_update_waits_for_its_snapshot_but_not_for_ever(story):
    """The owner never takes it."""
    start(story)
    story.reports = {(name, "db"): {"snapshots": ()} for name in ("w1", "w2")}
    story.run(lambda tx: request_update_snapshots(tx, [story.find("db")], ""))
    story.settle(25)
    assert find_pin(story.view, story.view.services.get("db")).is_update_held
    story.settle(10)
    assert not find_pin(story.view, story.view.services.get("db")).is_update_held


def test_only_the_five_newest_update_snapshots_are_kept(story):
    """Manual ones do not count."""
    start(story)
    story.run(lambda tx: requests.create_snapshot(tx, ADMINISTRATOR, VolumeChange(name="db"), "a"))
    for _ in range(7):
        story.run(lambda tx: request_update_snapshots(tx, [story.find("db")], ""))
        story.settle(3)
    kinds = [found.id.partition(".")[0] for found in story.find("db").snapshots]
    assert kinds == ["manual", *["update"] * 5]


def test_restored_state_continues_from_the_owner_that_the_nodes_know(story):
    """The nodes have later rows than the leader."""
    start(story)
    later = {"serial": 50, "epoch": 4, "owner": "w2"}
    story.reports = {("w1", "db"): later, ("w2", "db"): later}
    story.settle(1)
    row = story.find("db")
    assert (row.members, row.epoch, row.former) == (("w2", "w1"), 4, ())
    assert row.serial > 50


def test_lost_volume_begins_again_only_from_a_restored_backup(story):
    """It never begins empty by itself."""
    start(story)
    node = story.view.nodes.get("w3")
    story.run(lambda tx: convert_restored(tx, node, "db", 1.0, "/"))
    assert story.find("db").owner == "w1"
    story.run(lambda tx: [tx.delete(Node, name) for name in ("w1", "w2")])
    story.settle()
    assert story.find("db").origin is None
    story.run(lambda tx: convert_restored(tx, node, "db", 1.0, "/"))
    assert story.find("db").owner == "w3"
    assert story.find("db").origin not in {None, VolumeOrigin()}


def test_removed_volume_frees_its_name_at_once_and_its_row_when_all_copies_are_gone(story):
    """One node is down at first."""
    start(story)
    with pytest.raises(InUseError):
        story.run(lambda tx: requests.remove_volume(tx, ADMINISTRATOR, "db"))
    story.run(lambda tx: tx.delete(Service, "db"))
    kill(story, "w2")
    story.run(lambda tx: requests.remove_volume(tx, ADMINISTRATOR, "db"))
    story.settle()
    assert story.find("db") is None
    assert [row.former for row in story.view.table(ReplicatedVolume)] == [("w2",)]
    revive(story, "w2")
    story.settle(1)
    assert not len(story.view.table(ReplicatedVolume))


def test_size_can_be_taken_back_as_far_as_no_copy_has_grown(story):
    """One node had room for the first increase."""
    start(story)
    update(story, size="500G")
    story.reports = {("w1", "db"): {"size_bytes": 1 << 30}, ("w2", "db"): {"size_bytes": 2 << 30}}
    story.settle(1)
    with pytest.raises(InvalidError, match="cannot shrink"):
        update(story, size="1G")
    update(story, size="2G")
    assert story.find("db").settings.size_bytes == 2 << 30


def test_volumes_of_one_service_get_a_common_standby(story):
    """Without one, no copy could be promoted."""
    start(story)
    story.create("logs")
    story.settle()
    row = replace(story.find("logs"), owner="w1", standbys=())
    story.run(lambda tx: store_volume(tx, add_standby(row, "w3")))
    mount(story, "db", "db", "logs")
    story.settle(1)
    assert list_problems(story) == [
        "no node has copies of all volumes that its services mount with it"
    ]
    story.settle()
    assert (story.find("logs").members, list_problems(story)) == (("w1", "w2"), [])


def test_removal_of_the_node_with_the_last_copy_warns(story):
    """The owner has gone before."""
    start(story)
    story.run(lambda tx: tx.delete(Node, "w1"))
    warnings = warn_of_removal(story.view, story.view.nodes.get("w2"))
    assert "the replicated volume db has no other copy, and is lost" in warnings


def test_copy_from_a_former_cluster_is_not_the_volume_of_its_name(story):
    """`volume ls --all-nodes` must not show it as in use."""
    start(story)
    for node in story.view.nodes:
        changed = replace(node, description=replace(node.description, left_copies=("db",)))
        story.run(lambda tx, changed=changed: tx.update(changed))
    found = [is_left_copy(story.view, story.find("db"), key) for key in ("w1", "w2", "w3")]
    assert found == [False, False, True]


def test_doctor_and_a_removal_name_the_writes_that_a_failover_left(story):
    """Only the former owner has them."""
    start(story)
    kept = tuple(VolumeSnapshot(f"{kind}.1.a", kind, TAKEN) for kind in ("manual", "unsent"))
    story.run(lambda tx: store_volume(tx, replace(story.find("db"), snapshots=kept)))
    assert "from before a fail-over: see unsent." in str(list(check_volumes(story.view)))
    warning = "the replicated volume db may lose the snapshots unsent"
    assert warning in warn_of_removal(story.view, story.view.nodes.get("w2"))
    assert warning not in warn_of_removal(story.view, story.view.nodes.get("w3"))


def test_next_owner_repeats_an_interrupted_restore(story):
    """Tasks wait throughout, and until a standby has the restored state."""
    start(story, copies="3", **{"max-loss": "60s"})
    story.run(lambda tx: request_update_snapshots(tx, [story.find("db")], ""))
    story.settle()
    (snapshot,) = story.find("db").snapshots
    story.run(lambda tx: begin_restore(tx, [(story.find("db"), snapshot.id)], "restore"))
    kill(story, "w1")
    for _ in range(30):
        story.settle(1)
        assert "to be restored" in find_pin(story.view, story.view.services.get("db")).reason
    row = story.find("db")
    assert (row.owner, row.restoring) == ("w2", snapshot.id)
    snapshots = (snapshot.id, row.replaced)
    story.reports["w2", "db"] = {"replaced": row.replaced, "snapshots": snapshots}
    story.reports["w3", "db"] = {"head": "sync.0.a"}
    story.settle()
    assert story.last_operation.state == "running"
    del story.reports["w3", "db"]
    story.settle(1)
    assert find_pin(story.view, story.view.services.get("db")).reason == ""
