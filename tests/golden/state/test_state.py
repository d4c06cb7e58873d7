"""What an earlier version left on a manager's disk is read by this one, and means the same.

`plain.tar.xz` and `autolock.tar.xz` are state directories of a swarmd of December 2026, taken
after the power was cut: certificates, the raft log with a snapshot, its keys, the worker's
database. They are never made anew: what has once been written must stay readable. The log names
fields by their position in a struct, so a struct that is reordered shows here and nowhere else.
`*.answer.json` is what the Engine API said of the objects; SWARM_REWRITE=1 writes it anew when the
API itself changes.

The recordings of the releases are decoded here too, without a daemon; see README.md.
"""

from __future__ import annotations

import contextlib
import json
import os
import random
import tarfile
from collections.abc import Awaitable
from pathlib import Path
from typing import Any

import pytest

from engine.convert.node import node_to_json
from engine.convert.service import service_spec_to_json, service_to_json
from engine.convert.swarm import swarm_to_json
from engine.convert.task import task_to_json
from manager.store import View
from manager.store.backup_sets import get_keys
from manager.store.stacks.state import decode_state, state_of
from node.managers.membership import ManagerMembership
from pki.kek import Kek
from proto.clock import SystemClock
from proto.errors import LockedError
from proto.levels import PREVIOUS_LEVEL
from proto.objects import Alert, AlertChannel, BackupSet, spec_version_id
from proto.volumes.backuprecords import open_record
from tests.golden.state import recordings as since
from tests.golden.state.recordings import Recording
from tests.support.releases import RELEASES
from worker.execution.db import WorkerDB

HERE = Path(__file__).parent
STATES = ["plain", "autolock"]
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
    assert drop_versions(found) == drop_versions(json.loads(path.read_text()))


def drop_versions(value: Any) -> Any:
    """Return JSON without the members that change when a migration writes an object."""
    if isinstance(value, dict):
        keys = value.keys() - {"Version", "UpdatedAt"}
        return {key: drop_versions(value[key]) for key in keys}
    return list(map(drop_versions, value)) if isinstance(value, list) else value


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


def check_contents(view: View, recording: Recording) -> None:
    """Compare a state, which its opening has converted, with what `record.py` has created."""
    level, answers = recording.level, recording.read_answers()["m1"]
    assert view.feature_level == PREVIOUS_LEVEL
    assert {row.id for row in view.nodes} == {row["ID"] for row in answers["/nodes"]}
    services = {row.id: row.spec.name for row in view.services}
    assert services == {row["ID"]: row["Spec"]["Name"] for row in answers["/services"]}
    if level >= since.STACKS:
        assert {b"hidden", b"plain", b"stack key"} <= {row.data for row in view.file_versions}
    if level >= since.REVISIONS:
        states = [decode_state(row.data) for row in view.stack_revisions if row.stack == "shop"]
        assert len(states) == len(answers["/stacks/v1/shop/revisions"]) == 2
        assert state_of(view, "shop").services in [state.services for state in states]
    if level >= since.ALERTS:
        assert [row.url for row in view.table(AlertChannel)] == ["http://localhost:1/"]
        assert [row.told for row in view.table(Alert) if row.subject == "service/broken"] == [{}]


def open_membership(directory: Path, key: Kek | None = None) -> Awaitable[ManagerMembership]:
    """Open the Raft log of a state directory."""
    return ManagerMembership.open(
        directory / "raft", key, clock=SystemClock(), rng=random.Random(7)
    )


def _id(row: Any) -> str:
    return str(row.id)


@pytest.mark.parametrize("name", STATES)
async def test_the_clusters_objects_are_what_they_were(name: str, tmp_path: Path):
    """Log, snapshot and keys open; every object is shown as the version that wrote it did."""
    directory = unpacked(name, tmp_path)
    membership = await open_membership(
        directory, Kek.parse(UNLOCK_KEY) if name == "autolock" else None
    )
    try:
        found = cluster_of(membership.store.view())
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
        await open_membership(directory)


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


@pytest.mark.parametrize("commit", RELEASES)
async def test_files_of_a_release_decode(commit: str, tmp_path: Path):
    """These are the Raft log, the worker's database, and a record of the backup target."""
    recording = Recording(commit)
    recording.unpack("m1", tmp_path, "state/raft")
    recording.unpack("w1", tmp_path, "state/worker")
    membership = await open_membership(tmp_path / "state")
    try:
        view = membership.store.view()
    finally:
        await membership.close()
    check_contents(view, recording)
    with contextlib.closing(WorkerDB(tmp_path / "state/worker/worker.db", wall=0.0)) as db:
        assert db.fault == ""
        assert {"web", "right", "paused"} <= {row.spec.name for row, _ in db.load()}
    if recording.level >= since.TARGETS:
        (volume,) = (row for row in view.table(BackupSet) if row.name == "pages")
        record = max(recording.unpack("target", tmp_path).glob("target/records/pages-*"))
        opened = open_record(record.read_bytes(), get_keys(view).key)
        assert (opened.password, opened.entries) == (volume.password, volume.entries)
        assert [entry.method for entry in volume.entries] == ["pause"]
