"""Follows each acknowledged write of some services, wherever its volume goes."""

import json
import os
from collections import defaultdict
from functools import partial
from pathlib import Path

from proto.states import TaskState
from tests.sim.cluster.kernel import DATA_FILE
from tests.sim.node.machine import TASK_LABEL

TARGET = "/keep"
_WRITE_SECONDS, _WRITES_PER_TASK = 2.0, 3
_REPORT_SECONDS = 15.0
"""The leader knows the volumes of a node that has been a member for so long."""


def read_rows(directory):
    """Return the writes in the directory of a volume, or of one in the trash."""
    file = directory / "_data" / DATA_FILE
    return frozenset(file.read_text().split() if file.exists() else ())


def _read_identity(directory):
    record = directory / "volume.json"
    return json.loads(record.read_text())["created_at"] if record.exists() else None


class Journal:
    """A write is acknowledged if the leader has its task as running, so that it gets clients.

    Attributes:
        acknowledged: the writes whose loss nobody has accepted.
        expected: by volume, those that its next task must find.
        excused: the volumes for which a person has accepted other content, or an empty one.
        backed_up: the volumes whose present content has a backup.
        writer_names: by name and by identity, the service that has written last.
        joined_at: by host, since when it is a member; it lacks the hosts that were removed.
    """

    def __init__(self, cluster):
        self._cluster, self._count, self._writers, self._identities = cluster, 0, {}, {}
        self.writer_names, self._checked_at = {}, 0.0
        self.acknowledged, self.expected = set(), defaultdict(frozenset)
        self.excused, self.backed_up = set(), set()
        self.joined_at = dict.fromkeys(cluster.hosts, -_REPORT_SECONDS)
        for host in cluster.hosts.values():
            host.on_start.append(partial(self._see_start, host))

    def list_directories(self, host_name, pattern="*"):
        """Return the volumes of a host whose directories match, also those in the trash."""
        root = self._cluster.hosts[host_name].config.state_dir
        found = (*root.glob(f"volumes/{pattern}"), *root.glob(f"*/volumes/{pattern}"))
        return sorted(path for path in found if not path.name.startswith(".gone-"))

    def find_holders(self, name):
        """Return the members whose volume of a name has all that its next task must find."""
        return [
            host
            for host in self.joined_at
            for path in self.list_directories(host, name)
            if self.expected[name] <= read_rows(path)
        ]

    def _list_kept(self):
        paths = (path for host in self.joined_at for path in self.list_directories(host))
        return frozenset().union(*map(read_rows, paths))

    def accept_loss(self):
        """Expect no more of the writes that no member has now."""
        self.acknowledged &= self._list_kept()

    def accept_loss_in(self, paths):
        """Expect no more of the writes that are only in some directories."""
        others = (p for host in self.joined_at for p in self.list_directories(host))
        kept = frozenset().union(*(read_rows(p) for p in others if p not in paths))
        self.acknowledged -= frozenset().union(*map(read_rows, paths)) - kept

    def give_up_trash(self):
        """Expect no more of what the trash has had, and no longer has."""
        self.accept_loss()
        self.excused.update(name for name in list(self.expected) if not self.find_holders(name))

    def check(self):
        """Each write is in a service's volume, the trash or a named copy."""
        since, self._checked_at = self._checked_at, self._cluster.loop.time()
        if any(f.kind == "fill-disk" and f.ended >= since for f in self._cluster.faults):
            self.give_up_trash()  # It gives way before a disk is full.
        if lost := self.acknowledged - self._list_kept():
            self._cluster.violate(f"an acknowledged write is lost: {sorted(lost)}")
            self._cluster.raise_violations()

    def _see_start(self, host, config):
        for mount in (mount for mount in config.mounts if mount.target == TARGET):
            self._write(host, config, Path(mount.source).parent, _WRITES_PER_TASK)

    def _write(self, host, config, directory, left):
        cluster, name = self._cluster, directory.name
        if config.id not in host.machine.runtime.running() or host.name not in self.joined_at:
            return
        task = cluster.committed.tasks.get(config.labels[TASK_LABEL])
        if task is None or task.desired_state > TaskState.RUNNING or not directory.exists():
            return
        if task.status.state is not TaskState.RUNNING:
            cluster.loop.after(0.05, self._write, host, config, directory, left)
            return
        found, service = read_rows(directory), config.name.partition(".")[0]
        identity = name, _read_identity(directory)
        if not self.expected[name] <= found:
            # A service goes back to its own volume, also if one of another name had a later one.
            is_own = found and self.writer_names.get(identity) == service != self.writer_names.get(
                name
            )
            if name not in self.excused and not is_own and (where := self._find_former(name)):
                cluster.violate(f"a task starts without its data: {name} on {host.name}; {where}")
            cluster.reach("a task starts without the former data")
            self.backed_up.discard(name)
        if left == _WRITES_PER_TASK:
            self.excused.discard(name)
        self._count += 1
        self.writer_names[identity] = self.writer_names[name] = service
        self.acknowledged.add(write := f"{name}:{self._count}")
        self.expected[name] = found | {write}
        self._writers[name], self._identities[name] = task.service_id, _read_identity(directory)
        (file := directory / "_data" / DATA_FILE).write_text("\n".join(sorted(self.expected[name])))
        os.utime(file, (host.clock.wall(),) * 2)
        if left > 1:
            cluster.loop.after(_WRITE_SECONDS, self._write, host, config, directory, left - 1)

    def _find_former(self, name):
        """Say where data is for which a task should have waited; "" if the user has none."""
        cluster, now = self._cluster, self._cluster.loop.time()
        has_service = self._writers[name] in cluster.committed.services
        for host, joined_at in self.joined_at.items():
            is_known = now > joined_at + _REPORT_SECONDS and not cluster.faults
            for path in self.list_directories(host, f"*{name}*"):
                is_whole = self.expected[name] <= read_rows(path)
                if path.name.startswith(".trash-"):
                    # A prune after the service's removal is a fresh start.
                    is_owed = is_whole and has_service and joined_at < 0
                else:
                    is_copy = _read_identity(path) == self._identities[name] and read_rows(path)
                    is_owed = (is_copy and is_known and "-older-" not in path.name) or (
                        is_whole and path.name == name and joined_at < 0
                    )
                if is_owed and (has_service or not self._is_in_trash(name)):
                    return f"{host} has it in {path.name}"
        is_owed = name in self.backed_up and (has_service or not self._is_in_trash(name))
        return "it has a backup" if is_owed else ""

    def _is_in_trash(self, name):
        paths = (p for host in self.joined_at for p in self.list_directories(host, ".trash-*"))
        return any(self.expected[name] <= read_rows(path) for path in paths)
