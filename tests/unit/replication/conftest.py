"""A cluster's state with replicated volumes, and a leader that decides about them."""

import pytest
from msgspec.structs import replace

from manager.control.services.replicated_volumes import create_volume
from manager.replication.groups import list_groups
from manager.replication.observations import Observations
from manager.replication.reconcile import reconcile_group
from manager.store import Transaction
from manager.store.volumes.replicated.rows import find_volume
from proto.objects import Node, Ownership, ReplicatedVolume, VolumeOperation
from proto.objects.replication import REMOVED
from proto.volumes.replication.options import parse_settings
from proto.volumes.replication.reports import CopyReport, Heard, LinkReport
from tests.unit.access.conftest import node_of
from tests.unit.alerts.conftest import Story


class VolumeStory(Story):
    """The story of alerts, with only the given nodes.

    Attributes:
        reports: by node and volume, how a report differs from that of a node that has done all.
        silent: the nodes that report nothing.
    """

    def __init__(self, nodes=("w1", "w2", "w3")):
        self.uptime, self.terms = 0.0, 0
        self.reports, self.silent = {}, set()
        super().__init__()
        self.run(lambda tx: [tx.delete(Node, node.id) for node in list(tx.nodes)])
        self.put(*map(node_of, nodes))

    def elect(self):
        """Replace the leader."""
        super().elect()
        self.terms += 1
        self.seen = Observations(self.uptime, f"term{self.terms}")

    def run(self, change):
        """Run a transaction, and return its result."""
        tx = Transaction(self.view, self.now)
        result = change(tx)
        if tx.change_count:
            self.view = tx.to_view()
        return result

    def create(self, name, **options):
        """Add a volume."""
        settings = parse_settings({"size": "1G", **options})
        self.run(lambda tx: create_volume(tx, name, settings, labels={}, ownership=Ownership()))

    def find(self, name):
        """Return a volume."""
        return find_volume(self.view, name)

    @property
    def last_operation(self):
        """The newest operation."""
        return max(self.view.table(VolumeOperation), key=lambda row: (row.created_at, row.version))

    def reconcile(self):
        """Let the leader decide once."""
        self.seen.now = self.uptime
        self.run(lambda tx: [reconcile_group(tx, g, self.seen) for g in list(list_groups(tx))])

    def settle(self, seconds=5):
        """Let the nodes report and the leader decide, each second."""
        for _ in range(seconds):
            self.uptime, self.now = self.uptime + 1, self.now + 1
            rows = list(self.view.table(ReplicatedVolume))
            for name in {node.id for node in self.view.nodes} - self.silent:
                copies = {
                    r.id: self._report(r, name) for r in rows if name in (*r.members, *r.former)
                }
                self.seen.heard[name] = Heard(copies, self.uptime, self.uptime)
            self.reconcile()

    def _report(self, row, name):
        standby = row.find_standby(name)
        report = CopyReport(
            serial=row.serial,
            epoch=row.epoch,
            owner=row.owner,
            is_deleted=name in row.former,
            is_settled=True,
            is_active=name == row.owner,
            snapshots=tuple(found.id for found in row.snapshots if found.state != REMOVED),
            final="sync.1.a" if row.is_closed else "",
            links={s.node_id: LinkReport(is_ahead=True) for s in row.standbys},
            head="sync.1.a" if standby else "",
            since=standby.since if standby else 0,
            is_age_exact=True,
        )
        return replace(report, **self.reports.get((name, row.name), {}))


@pytest.fixture
def story():
    """Three workers."""
    return VolumeStory()
