"""A cluster's state with a backup target, in virtual time."""

import random

import pytest
from msgspec.structs import replace

from manager.backups import settings
from manager.backups.sets import find_set, record_volume
from manager.store import Transaction
from proto.objects import (
    BackupEntry,
    BackupKeys,
    BackupSet,
    BackupTarget,
    Mount,
    Ownership,
    Placement,
    Service,
    ServiceSpecVersion,
    VolumeUser,
    spec_version_id,
)
from proto.states import TaskState
from tests.unit.access.conftest import node_of, spec_of
from tests.unit.alerts.conftest import Story
from worker.copying.messages import VolumeFacts

HOUR, DAY = 3600, 86_400
KEYS = BackupKeys(key=bytes(32), lineage="lineage", owner="first")
TARGET = BackupTarget(url="/mnt/backups", schedule="0 3 * * *")


class BackupStory(Story):
    """The story of alerts, with a second worker and a target. It begins at 08:00 UTC."""

    def __init__(self):
        super().__init__()
        self.put(node_of("w2"))
        self.run(lambda tx: settings.store_target(tx, TARGET, KEYS, random.Random(1)))
        self.add_backup("cluster")

    def run(self, change):
        """Run a transaction, and return its result."""
        tx = Transaction(self.view, self.now)
        result = change(tx)
        self.view = tx.to_view()
        return result

    def get(self, set_id):
        """Return a set."""
        return self.view.table(BackupSet).get(set_id)

    def deploy_volume(self, name, node="w1", *, collection="/", labels=None, constraints=()):
        """Run a service with a volume of its name; return the ID of the volume's set."""
        task = {
            "ownership": Ownership(collection=collection),
            "placement": Placement(constraints=constraints),
        }
        spec = spec_of(name, task=task, mounts=(Mount(source=name, target="/data"),))
        self.put(Service(id=name, spec=spec, spec_version=1))
        version = spec_version_id(name, 1)
        self.put(ServiceSpecVersion(id=version, service_id=name, spec_version=1, spec=spec))
        self.follow(name, TaskState.RUNNING, node)
        users = (VolumeUser(name, 1, "/data"),)
        return self.report_volume(
            name, node, collection=collection, labels=labels or {}, users=users
        )

    def report_volume(self, name, node, collection="/", **fields):
        """Let a node report a volume that it has created now; return the ID of its set."""
        facts = VolumeFacts(name=name, created_at=self.now, collection=collection, **fields)
        row = self.view.nodes.get(node)
        self.run(lambda tx: record_volume(tx, row, facts, self.rng, is_wanted=True))
        return find_set(self.view, node, facts).id

    def add_backup(self, set_id, **fields):
        """Record a backup that was taken now; return its ID."""
        row = self.get(set_id)
        entry = BackupEntry(self.rng.randbytes(32).hex(), self.now, **{"method": "pause", **fields})
        entries = (*row.entries, entry)
        self.put(replace(row, entries=entries, attempted_at=self.now, foreign=(), error=""))
        return entry.id


@pytest.fixture
def story():
    """A new story."""
    return BackupStory()
