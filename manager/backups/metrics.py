"""The metrics of backups to a target. Pure."""

from __future__ import annotations

from manager.backups.problems import find_set_problems
from manager.backups.retention import find_last_good
from manager.store import View
from proto.monitoring.metrics import Family, Sample
from proto.objects import BackupSet


def build_backup_families(view: View, now: float) -> list[Family]:
    """Return the metrics of each present volume; those of the cluster have empty labels."""
    times, sizes, counts = list[Sample](), list[Sample](), list[Sample]()
    for row in sorted(view.table(BackupSet), key=lambda row: row.id):
        if row.is_present:
            labels = {"volume": row.name, "node": row.node_name, "node_id": row.node_id}
            counts.append(Sample(len(list(find_set_problems(view, row, now))), labels))
            if (entry := find_last_good(row.entries)) is not None:
                times.append(Sample(entry.taken_at, labels))
                sizes.append(Sample(entry.size_bytes, labels))
    return [
        Family(
            *("swarm_backup_last_good_timestamp_seconds", "gauge"),
            *("When the last consistent backup was taken.", times),
        ),
        Family("swarm_backup_size_bytes", "gauge", "The size of that backup's content.", sizes),
        Family(
            *("swarm_backup_problems", "gauge"),
            *("Above 0 if the backup has failed, is late or inconsistent, or is damaged.", counts),
        ),
    ]
