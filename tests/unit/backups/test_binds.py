"""Backups of bind mounts, what is named for want of a label, and isolated trials."""

from functools import partial

import pytest
from msgspec.structs import replace

from manager.access.allowlist import label_violations
from manager.access.rights import Rights
from manager.backups import requests
from manager.backups.binds import collect_binds
from manager.backups.coverage import find_unlisted, list_excluded, list_expected_nodes
from manager.backups.drills.schedule import record_restore
from manager.backups.placement import (
    adopt_volume,
    check_skipped_path,
    group_awaited,
    queue_awaited,
)
from manager.backups.recovery import plan_recovery
from manager.backups.sets import find_schedule, mark_gone, record_volume
from manager.orchestrator.waits.dependencies import find_start_wait
from manager.store.backup_sets import get_keys
from manager.store.services.trial_isolation import find_way_out, isolate_spec
from manager.store.volumes.paths import describe_lost_paths
from proto.errors import ConflictError, InvalidError, NotFoundError
from proto.objects import (
    BackupJob,
    BackupSet,
    ContainerSpec,
    Driver,
    Mount,
    Node,
    Service,
    TaskSpec,
)
from proto.states import TaskState
from proto.volumes.bindlabels import check_bind_labels
from proto.volumes.hostpaths import pin
from tests.unit.access.conftest import node_of, spec_of
from tests.unit.backups.conftest import TARGET
from tests.unit.backups.test_decisions import restore, rights_on
from worker.copying.messages import VolumeFacts

INCLUDE, EXCLUDE = "swarm.backup.include", "swarm.backup.exclude"
SHOP = "/Shared/shop"


def _spec(labels, source="/srv/db/", **fields):
    mount = Mount(type="bind", source=source, target="/data", **fields)
    return replace(spec_of("db", mounts=(mount,)), labels=labels)


def _deploy(story, spec):
    story.put(Service(id="db", spec=spec, spec_version=1))
    story.follow("db", TaskState.RUNNING, "w1")


def _update_sets(story, untied=()):
    node = story.view.nodes.get("w1")
    for facts in collect_binds(story.view, node, (), untied).values():
        story.run(lambda tx, facts=facts: record_volume(tx, node, facts, story.rng))
    return [row for row in story.view.table(BackupSet) if row.is_bind]


@pytest.mark.parametrize(
    ("spec", "is_included"),
    [
        (_spec({}), True),
        (_spec({EXCLUDE: "/other"}), True),
        (_spec({EXCLUDE: "/other, /data/"}), False),
        (_spec({}, read_only=True), False),
        (_spec({}, "/var/run/docker.sock"), False),
        (_spec({}, "/dev"), False),
        (_spec({}, "/development"), True),
    ],
)
def test_tied_path_is_backed_up_until_it_is_opted_out(story, spec, is_included):
    """Only those that can hold data are. Until its node has reported it, it counts as missing."""
    _deploy(story, spec)
    assert bool(list(find_unlisted(story.view))) == is_included
    assert [bool(find_schedule(story.view, r)) for r in _update_sets(story)] == [True] * is_included
    assert list(find_unlisted(story.view)) == list_excluded(story.view) == []


@pytest.mark.parametrize("spec", [_spec({}, "/var/log"), _spec({"swarm.volume.stay": "false"})])
def test_other_writable_path_is_named(story, spec):
    """It ties nothing to a node, so only a label has it backed up."""
    _deploy(story, spec)
    assert (len(list_excluded(story.view)), _update_sets(story)) == (1, [])


@pytest.mark.parametrize("labels", [{}, {INCLUDE: "/data"}])
def test_network_file_system_is_backed_up_only_by_a_label(story, labels):
    """Without one it is named."""
    _deploy(story, _spec(labels))
    (row,) = _update_sets(story, untied=["/srv/db"])
    assert bool(find_schedule(story.view, row)) == bool(labels) != bool(list_excluded(story.view))


def test_labelled_bind_mount_gets_a_set_on_the_nodes_of_its_tasks(story):
    """Until then it counts as missing."""
    _deploy(story, _spec({INCLUDE: "/data"}, "/srv/db{{.Task.Slot}}"))
    assert [node.id for _, node in find_unlisted(story.view)] == ["w1"]
    (row,) = _update_sets(story)
    assert (row.name, row.directory[:13]) == ("/srv/db1", "bind-srv-db1-")
    assert find_schedule(story.view, row)
    assert list(find_unlisted(story.view)) == list_excluded(story.view) == []


@pytest.mark.parametrize(
    "labels",
    [
        {INCLUDE: "/srv/db"},
        {INCLUDE: "/data", EXCLUDE: "/data"},
        {INCLUDE: "/data", "swarm.backup.method": "stop"},
        {INCLUDE: "/data", "swarm.backup.keep": "never"},
    ],
)
def test_labels_that_cannot_be_followed_are_rejected(labels):
    """The user would otherwise count on a backup."""
    with pytest.raises(InvalidError):
        check_bind_labels(_spec(labels))


@pytest.mark.parametrize(
    ("value", "is_named", "is_expected"),
    [("", False, True), ("false", False, False), ("true", False, True)],
)
def test_volume_of_a_standalone_container(story, value, is_named, is_expected):
    """Its node fails no run of all backups, as for lack of restic, unless it is to be backed up."""
    labels = {"swarm.backup": value} if value else {}
    story.report_volume("pages", "w1", containers=("wiki",), labels=labels)
    assert bool(list_excluded(story.view)) == is_named
    assert ("w1" in list_expected_nodes(story.view)) == is_expected


def test_label_needs_host_access():
    """Both labels do."""
    assert len(list(label_violations({INCLUDE: "/data", EXCLUDE: "/cache"}))) == 2


def test_backup_exists_only_for_users_with_host_access(story):
    """It is restored only into a new volume."""
    story.add_backup(story.report_volume("/srv/db", "w1", collection=SHOP))
    member = rights_on(SHOP, "full-control")
    member = Rights(name="member", inherited={SHOP: member.inherited[SHOP] - {"host.access"}})
    trusted = Rights(name="member", inherited={SHOP: member.inherited[SHOP] | {"host.access"}})
    assert requests.list_visible(story.view, member) == []
    with pytest.raises(NotFoundError):
        restore(story, member, name="/srv/db", to="copy")
    for choice in ({}, {"to": "copy", "force": True}):
        with pytest.raises(InvalidError, match="into a new volume"):
            restore(story, trusted, name="/srv/db", **choice)
    job = restore(story, trusted, name="/srv/db", to="copy")
    assert job.title == "copy from bind mount /srv/db on w1"
    assert [requests.may_know_job(story.view, who, job) for who in (member, trusted)] == [0, 1]


def _lose_cluster(story, *paths):
    """Restore a cluster whose service is pinned to w1, with backups of some paths, onto `new`."""
    for path in paths:
        story.add_backup(story.report_volume(path, "w1", labels={"swarm.backup.method": "pause"}))
    records = [row for row in story.view.table(BackupSet) if row.entries]
    story.view, _, plan = plan_recovery(story.view, records, TARGET, (), "new", story.now)
    story.put(node_of("new"))
    _queue_restores(story)
    return plan


def _queue_restores(story):
    for group in list(group_awaited(story.view)):
        story.run(lambda tx, group=group: queue_awaited(tx, group, story.rng))
    return sorted(job.name for job in story.view.table(BackupJob))


def test_restored_cluster_brings_its_paths_back_and_their_service_follows(story):
    """A path inside another one comes second, or the outer one would not be empty."""
    _deploy(story, pin(_spec({}), "node.hostname==w1"))
    plan = _lose_cluster(story, "/srv/db", "/srv/db/wal")
    assert "on this node, if it is missing or empty" in plan.steps[-1]
    assert _queue_restores(story) == ["/srv/db"]
    constraints = story.view.services.get("db").spec.task.placement.constraints
    assert constraints == ("node.hostname==new",)
    for path in ("/srv/db", "/srv/db/wal"):
        assert find_start_wait(story.view, "db", story.now) is not None
        assert path in _queue_restores(story)
        (row,) = story.view.table(BackupSet).find("volume", ("w1", path))
        facts = VolumeFacts(name=path, created_at=0.0, collection="/", labels=row.labels)
        story.run(partial(adopt_volume, row=row, node=story.view.nodes.get("new"), facts=facts))
        assert find_schedule(story.view, story.get(row.id))
    assert find_start_wait(story.view, "db", story.now) is None


def test_restored_cluster_takes_only_files_that_it_has_restored(story):
    """Those of an inner path may have come with the outer one."""
    _deploy(story, pin(_spec({}), "node.hostname==w1"))
    _lose_cluster(story, "/srv/db", "/srv/db/wal")
    node, table = story.view.nodes.get("new"), story.view.table(BackupSet)
    (outer,), (inner,) = (table.find("volume", ("w1", p)) for p in ("/srv/db", "/srv/db/wal"))
    for row in (outer, inner):
        with pytest.raises(ConflictError, match="cancel the restore to use them"):
            check_skipped_path(story.view, row, node)
    facts = VolumeFacts(name=outer.name, created_at=0.0, collection="/", labels=outer.labels)
    story.run(partial(adopt_volume, row=outer, node=node, facts=facts))
    story.run(lambda tx: record_restore(tx, outer.id))
    check_skipped_path(story.view, inner, node)


def _remove_node(story, *paths):
    """Remove w1, which has backups of some paths."""
    labels = {"swarm.backup.method": "pause"}
    set_ids = [story.report_volume(path, "w1", labels=labels) for path in paths]
    story.run(lambda tx: tx.delete(Node, "w1"))
    for set_id in set_ids:
        story.add_backup(set_id)
        story.run(lambda tx, set_id=set_id: mark_gone(tx, story.get(set_id)))
    return set_ids


def test_restored_cluster_brings_back_the_path_of_a_node_that_was_removed(story):
    """A path that no service needs stays away."""
    _deploy(story, pin(_spec({}), "node.hostname==w1"))
    _remove_node(story, "/srv/db", "/srv/old")
    assert "restore path /srv/db of w1" in _lose_cluster(story).steps[-1]
    assert _queue_restores(story) == ["/srv/db"]
    constraints = story.view.services.get("db").spec.task.placement.constraints
    assert constraints == ("node.hostname==new",)


def test_service_follows_once_all_its_lost_paths_are_restored(story):
    """Its wait names one command after the other, and the second path joins the first."""
    mounts = tuple(Mount(type="bind", source=f"/srv/{n}", target=f"/{n}") for n in "ab")
    _deploy(story, pin(spec_of("db", mounts=mounts), "node.hostname==w1"))
    nodes = set()
    for set_id in _remove_node(story, "/srv/a", "/srv/b"):
        row = story.get(set_id)
        command = f"`swarm volume restore --id {row.entries[0].id[:12]} {row.name}`"
        assert command in describe_lost_paths(story.view, story.view.services.get("db").spec)
        node = story.view.nodes.get(restore(story, name=row.name).node_id)
        facts = VolumeFacts(name=row.name, created_at=0.0, collection="/", labels=row.labels)
        story.run(partial(adopt_volume, row=row, node=node, facts=facts))
        story.run(partial(record_restore, set_id=set_id))
        nodes.add(f"node.hostname=={node.name}")
    assert story.view.services.get("db").spec.task.placement.constraints == tuple(nodes)


def test_service_stays_pinned_if_one_of_its_paths_has_no_backup(story):
    """It would start without that data."""
    mounts = tuple(Mount(type="bind", source=f"/srv/{n}", target=f"/{n}") for n in ("db", "big"))
    _deploy(story, pin(spec_of("db", mounts=mounts), "node.hostname==w1"))
    plan = _lose_cluster(story, "/srv/db")
    assert "when a node meets the constraints of service db" in plan.steps[-1]
    assert _queue_restores(story) == []


@pytest.mark.parametrize(
    ("driver", "can_leave"),
    [
        (Driver(), False),
        (Driver(options={"type": "tmpfs"}), False),
        (Driver(options={"type": "nfs", "o": "addr=192.0.2.1"}), True),
        (Driver(name="rclone"), True),
    ],
)
def test_trial_mounts_no_volume_of_another_machine(story, driver, can_leave):
    """It would write to the original's data."""
    spec = spec_of("db", mounts=(Mount(source="db", target="/data", volume_driver=driver),))
    assert bool(find_way_out(story.view, spec.task)) == can_leave


@pytest.mark.parametrize(
    ("fields", "can_leave"),
    [
        ({"labels": {"swarm.privileged": "true"}}, True),
        ({"labels": {"swarm.pid": "host"}}, True),
        ({"capability_add": ("net_admin",)}, True),
        ({"capability_add": ("CAP_IPC_LOCK",)}, False),
        ({"mounts": (Mount(type="bind", source="/var/run/docker.sock", target="/s"),)}, True),
        ({"mounts": (Mount(type="bind", source="/srv/www", target="/www"),)}, False),
    ],
)
def test_trial_starts_no_task_that_could_lift_its_rules(story, fields, can_leave):
    """A VPN client would change the firewall, and a socket starts containers outside it."""
    task = TaskSpec(container=ContainerSpec(image="web:1", **fields))
    assert bool(find_way_out(story.view, task)) == can_leave


def test_trial_ships_no_logs(story):
    """Its tasks start all the same."""
    spec = spec_of("db", task={"log_driver": Driver(name="gelf", options={"gelf-address": "x"})})
    assert isolate_spec(story.view, spec).task.log_driver == Driver(name="json-file")
    story.put(Service(id="db", spec=spec, spec_version=1))
    story.put(replace(get_keys(story.view), is_isolated=True))
    assert find_start_wait(story.view, "db", story.now) is None


def test_restored_state_gets_data_that_was_moved_after_its_backup(story):
    """In the record's collection, the state's service could not use it."""
    _deploy(story, pin(_spec({}), "node.hostname==w1"))
    story.add_backup(_update_sets(story)[0].id)
    cluster, row = sorted(story.view.table(BackupSet), key=lambda row: row.name)
    record = replace(row, collection=SHOP, version=story.view.version + 1)
    view, _, _ = plan_recovery(story.view, [cluster, record], TARGET, (), "new", story.now)
    assert view.table(BackupSet).get(row.id).collection == "/"
