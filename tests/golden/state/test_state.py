"""What an earlier version left on a manager's disk is read by this one, and means the same.

`plain.tar.xz` and `autolock.tar.xz` are state directories of a swarmd of December 2026, taken
after the power was cut: certificates, the raft log with a snapshot, its keys, the worker's
database. They are never made anew: what has once been written must stay readable. The log names
fields by their position in a struct, so a struct that is reordered shows here and nowhere else.
`*.answer.json` is what the Engine API said of the objects; SWARM_REWRITE=1 writes it anew when the
API itself changes.

`level-N.tar.xz` is such a directory of each feature level, with a network and a secret, and
`level-N.backup` a backup of it. `tests/golden/state/record.py` makes both for a new level.
"""

from __future__ import annotations

import json
import os
import random
import tarfile
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from cli.files import backupfile
from engine.convert.node import node_to_json
from engine.convert.service import service_spec_to_json, service_to_json
from engine.convert.swarm import swarm_to_json
from engine.convert.task import task_to_json
from manager.control.stacks.state import decode_state, state_of
from manager.store import Transaction, View
from manager.store.backup import open_backup
from manager.store.backups import get_keys
from manager.store.volumes.upgrade import convert_homes
from node.managers.membership import ManagerMembership
from pki.kek import Kek
from proto.clock import SystemClock
from proto.errors import LockedError
from proto.levels import (
    ALERTS_LEVEL,
    BACKUPS_LEVEL,
    HOMING_LEVEL,
    LEVELS,
    RESTORE_LEVEL,
    STACK_LEVEL,
    VOLUMES_LEVEL,
)
from proto.objects import Alert, AlertChannel, BackupSet, LocalVolume, spec_version_id
from proto.volumes.backuprecords import open_record
from tests.golden.state.record import STACK
from worker.execution.db import WorkerDB

HERE = Path(__file__).parent
STATES = ["plain", "autolock", *(f"level-{level}" for level in LEVELS)]
UNLOCK_KEY = "SWMKEY-1-1JUYPADsVE2+8Rv4mwNw/b4ydhe+HkEZgQuEFLqjZY0"
"""Of the cluster in `autolock.tar.xz`, which is no more."""


def unpacked(name: str, directory: Path) -> Path:
    """Unpack a state directory and return it."""
    with tarfile.open(HERE / f"{name}.tar.xz") as tar:
        tar.extraction_filter = getattr(tarfile, "data_filter", None)  # Not in Python 3.11.2.
        tar.extractall(directory)
    return directory


def check(name: str, found: Any) -> None:
    """Compare with what was said then."""
    path = HERE / f"{name}.answer.json"
    if os.environ.get("SWARM_REWRITE") == "1":
        path.write_text(json.dumps(found, indent=1, sort_keys=True) + "\n")
    assert found == json.loads(path.read_text())


def cluster_of(view: View) -> Any:
    """Return all objects of the cluster as the API shows them."""
    (cluster,) = view.clusters

    def task_of(task: Any) -> Any:
        row = view.spec_versions.get(spec_version_id(task.service_id, task.spec_version))
        assert row is not None
        return task_to_json(task, row.spec)

    return {
        "swarm": swarm_to_json(cluster),
        "nodes": [node_to_json(node, cluster) for node in sorted(view.nodes, key=_id)],
        "services": [service_to_json(row) for row in sorted(view.services, key=_id)],
        "tasks": [task_of(task) for task in sorted(view.tasks, key=_id)],
    }


def read_volumes(view: View) -> list[LocalVolume]:
    """Return the volumes of a state, after the conversion that an earlier one gets."""
    tx = Transaction(view, 0.0)
    if view.feature_level < VOLUMES_LEVEL:
        tx.update(replace(view.cluster, feature_level=VOLUMES_LEVEL))
        convert_homes(tx, view)
    return list(tx.table(LocalVolume))


def check_contents(view: View, name: str) -> None:
    """Compare with what `record.py` has made."""
    assert f"level-{view.feature_level}" == name
    assert [one.data for one in view.file_versions] == [b"sesame"]
    assert {one.spec.name for one in view.networks} == {"ingress", "back"}
    names = {service.spec.name for service in view.services}
    if view.feature_level >= STACK_LEVEL:
        (revision,) = view.stack_revisions
        state = decode_state(revision.data)
        assert (state.services, state.compose_files) == (
            state_of(view, "shop").services,
            {"-": STACK},
        )
        names.remove("shop_db")
    if view.feature_level >= HOMING_LEVEL:
        (cache,) = view.services.find("name", "cache")
        assert cache.homing.constraints == ("node.role==manager",)
        (row,) = read_volumes(view)
        assert (row.name, row.node_id) == ("cache", next(iter(view.nodes)).id)
        assert [(found.service_id, found.slots) for found in row.bindings] == [(cache.id, (1,))]
        names.remove("cache")
    if view.feature_level >= ALERTS_LEVEL:
        assert [row.url for row in view.table(AlertChannel)] == ["http://localhost:1/"]
        assert [row.told for row in view.table(Alert) if row.subject == "service/broken"] == [{}]
    if view.feature_level >= BACKUPS_LEVEL:
        (volume,) = (row for row in view.table(BackupSet) if row.name)
        record = Path(__file__).with_name(f"level-{view.feature_level}.record").read_bytes()
        opened = open_record(record, get_keys(view).key)
        assert (opened.password, opened.entries) == (volume.password, volume.entries)
        assert [entry.method for entry in volume.entries] == ["pause"]
    assert names == {"web", "nightly"}


def _id(row: Any) -> str:
    return str(row.id)


@pytest.mark.parametrize("name", STATES)
async def test_the_clusters_objects_are_what_they_were(name: str, tmp_path: Path):
    """Log, snapshot and keys open; every object is shown as the version that wrote it did."""
    directory = unpacked(name, tmp_path)
    membership = await ManagerMembership.open(
        directory / "raft",
        Kek.parse(UNLOCK_KEY) if name == "autolock" else None,
        clock=SystemClock(),
        rng=random.Random(7),
    )
    try:
        found = cluster_of(membership.store.view())
        if name.startswith("level"):
            check_contents(membership.store.view(), name)
        credentials = membership.open_credentials(directory / "certificates", None)
        node = json.loads((directory / "node.json").read_text())
        assert credentials.identity.node_id == node["node_id"]
    finally:
        await membership.close()
    check(name, found)


async def test_a_locked_manager_stays_locked(tmp_path: Path):
    """Without the key nothing opens."""
    directory = unpacked("autolock", tmp_path)
    with pytest.raises(LockedError):
        await ManagerMembership.open(
            directory / "raft", None, clock=SystemClock(), rng=random.Random(7)
        )


@pytest.mark.parametrize("name", STATES)
def test_the_workers_assignments_are_what_they_were(name: str, tmp_path: Path):
    """The worker's database opens, with each task, its spec, its ports and its last status."""
    path = unpacked(name, tmp_path) / "worker" / "worker.db"
    db = WorkerDB(path, wall=0.0)
    try:
        assert db.fault == ""
        found = [
            {
                "task": task_to_json(assignment.task, assignment.spec),
                "spec": service_spec_to_json(assignment.spec),
                "ports": [port.published_port for port in assignment.ports],
                "last": None if status is None else status.state.name,
            }
            for assignment, status in db.load()
        ]
    finally:
        db.close()
    check(f"{name}.worker", found)


@pytest.mark.parametrize("level", [level for level in LEVELS if level >= RESTORE_LEVEL])
def test_earlier_backups_open(level: int):
    """A backup may be needed years later."""
    line, _, body = (HERE / f"level-{level}.backup").read_bytes().partition(b"\n")
    key = backupfile.by_passphrase(backupfile.read_header(line), "sesame")
    check_contents(open_backup(body, key).view, f"level-{level}")
