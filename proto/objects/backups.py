"""Backups to a target. As in `spec.py`, fields are only added at the end."""

from __future__ import annotations

from collections.abc import Mapping
from typing import override

from proto.ids import NodeID, ServiceID, TaskID
from proto.objects.spec import Mount, Stored
from proto.objects.storage import Bucket

TARGET_ID, KEYS_ID, CLUSTER_SET_ID = "target", "keys", "cluster"
BACKUP, RESTORE, VERIFY, REMOVE, PRUNE = "backup", "restore", "verify", "remove", "prune"
DRILL = "drill"
QUEUED, RUNNING, DONE, FAILED = "queued", "running", "done", "failed"


def is_bind_name(name: str) -> bool:
    """Tell whether the name of a set is the path of a bind mount; no volume's name has a slash."""
    return name.startswith("/")


class BackupTarget(Stored, frozen=True):
    """Where backups go. Without this row, none are made.

    Attributes:
        bucket: the endpoint and credentials of an `s3://` URL.
        ssh_key, host_keys: those of an `sftp://` URL; the latter in the format of known_hosts.
        recipient: the public key, as PEM, whose private key opens the records in the target.
        schedule: a cron expression in UTC, for the cluster and for volumes without their own.
        stall_seconds: how long a job may make no progress; 0 for the default.
        drill_schedule: a cron expression in UTC; "" if drills run only on request.
        same_disk_nodes: the managers on which it is a directory on a disk with their data.
    """

    id: str = TARGET_ID
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    url: str = ""
    bucket: Bucket = Bucket()
    ssh_key: str = ""
    host_keys: str = ""
    recipient: str = ""
    schedule: str = ""
    stall_seconds: float = 0.0
    drill_schedule: str = ""
    same_disk_nodes: tuple[NodeID, ...] = ()

    @override
    def __repr__(self) -> str:
        """Hide the credentials."""
        return f"BackupTarget(url={self.url!r})"


class FormerTarget(Stored, frozen=True):
    """A target that the cluster has left, with what `BackupKeys` had then; `url` may be ""."""

    key: bytes
    lineage: str
    owner: str
    url: str = ""

    @override
    def __repr__(self) -> str:
        """Hide the key."""
        return f"FormerTarget(url={self.url!r})"


class BackupKeys(Stored, frozen=True):
    """What ties the cluster to the content of its target. It outlives the target's row.

    Attributes:
        key: encrypts the records in the target.
        lineage: identifies the content of a target, wherever that is copied.
        owner: this cluster writes to a target only while the marker there has this text.
        is_restored: whether the state is from a backup, and the cluster only reads the target.
        former: the targets that the cluster can return to, the last one first.
        is_isolated: whether it is a trial whose tasks and proxy must reach nothing outside.
        is_successor: whether it was restored to replace its original, and no administrator has
            taken over. It sends alerts, and becomes the target's writer without a command.
    """

    id: str = KEYS_ID
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    key: bytes = b""
    lineage: str = ""
    owner: str = ""
    is_restored: bool = False
    former: tuple[FormerTarget, ...] = ()
    is_isolated: bool = False
    is_successor: bool = False

    @override
    def __repr__(self) -> str:
        """Hide the key."""
        return "BackupKeys()"


class BackupEntry(Stored, frozen=True):
    """One backup.

    Attributes:
        id: that of restic's snapshot.
        added_bytes: the new data in it, before compression.
        pause_seconds: how long tasks were frozen or stopped for it.
        flaw: why it is inconsistent or incomplete; "" for a good backup.
        damage, damaged_at: why it cannot be restored, and when a verification first found that.
        verified_at: when a verification, perhaps of a sample, last found no damage in it.
        password_digest: of the password that its database's service had; "" without one.
        read_at: when one last read all its data.
        chain, log_position: the log that continues it, and how far that was stored when it began.
    """

    id: str
    taken_at: float = 0.0
    method: str = ""
    size_bytes: int = 0
    added_bytes: int = 0
    pause_seconds: float = 0.0
    flaw: str = ""
    damage: str = ""
    damaged_at: float = 0.0
    verified_at: float = 0.0
    read_at: float = 0.0
    chain: str = ""
    log_position: int = 0
    password_digest: str = ""


class LogChain(Stored, frozen=True):
    """The stored log of one history of a database.

    Attributes:
        directory: the database's path in the volume.
        image, mounts, options: those of its last server; the mounts are only the volume's paths.
        node_id: where its last part was read.
        position, digest: its end, and the digest of the bytes before that.
        reached_at: it has all commits until then.
    """

    id: str
    system_id: int = 0
    timeline: int = 0
    segment_bytes: int = 0
    major: int = 0
    directory: str = ""
    image: str = ""
    node_id: NodeID = NodeID("")
    position: int = 0
    digest: str = ""
    reached_at: float = 0.0
    mounts: tuple[Mount, ...] = ()
    options: tuple[str, ...] = ()


class VolumeUser(Stored, frozen=True):
    """A slot of a service that mounts a volume, and the path in its container."""

    service_id: ServiceID
    slot: int = 0
    target: str = ""


class InterruptedTask(Stored, frozen=True):
    """A task that is stopped for a while. `node_id` stands for the slot of a global service."""

    task_id: TaskID
    service_id: ServiceID
    slot: int = 0
    node_id: NodeID = NodeID("")


class Interruption(Stored, frozen=True):
    """The tasks that a backup, a restore or a move stops, and whether they have returned.

    Attributes:
        released_at: when the work ended, so that they could start again; 0 before.
        is_over: whether they run again, or `error` says why not.
    """

    tasks: tuple[InterruptedTask, ...] = ()
    released_at: float = 0.0
    is_over: bool = False
    error: str = ""


class BackupSet(Stored, frozen=True):
    """The backups of one volume, or of the cluster's state and images: one restic repository.

    A volume's identity is its node, its name and the time of its creation. A bind mount has its
    path on the node as its name, no time, and `users` only while it awaits its restore.

    Attributes:
        directory: the name of its repository and its records in the target.
        is_present: whether its node had the volume when it was last asked.
        obstacle: why the volume cannot be backed up; "" if it can.
        is_awaited: whether its services wait for its restore, after that of the cluster.
        destination: the node that was chosen for that restore.
        restore_command: the last one in its labels, for dumps that outlive the label.
        entries: oldest first.
        record: the name of the file in the target that lists them; "" if it has to be written.
        foreign: snapshots that this cluster has found and must not delete; None until it has
            looked, which also means that the repository may not exist.
        is_dirty: whether a job that wrote to the repository has not ended well.
        needs_prune: whether the target may have files that no backup needs.
        attempted_at, failures, error: of the last backup, or of an awaited restore.
        verified_at: when the last successful verification began.
        verify_error: the damage that a verification has found, until a backup has followed.
        is_repaired: whether the repository was repaired since, and the damaged entries are marked.
        check_error: why the last verification came to no result, such as an error of the target.
        config_file, key_file: copies of the two files without which restic opens no repository.
        restored_at: when a drill or a restore last succeeded.
        drill_attempted_at, drill_error: of the last drill.
        stored_bytes: the repository's size after the last backup or prune; 0 if it is not known.
        recipient: only in a record: the public key for which that was written.
        containers: the names of the standalone containers that write to it.
        chains: the logs of its database; the last one is being shipped.
        log_attempted_at, log_error: when the last round of that began, and why it has failed.
        has_slot: whether the database keeps its log for us.
        log_wanted_at: when somebody has last asked for a round.
        password_changed_at: when Swarm has last changed the password in its database.
    """

    id: str
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    directory: str = ""
    password: str = ""
    name: str = ""
    node_id: NodeID = NodeID("")
    node_name: str = ""
    volume_created_at: float = 0.0
    collection: str = "/"
    labels: Mapping[str, str] = {}
    users: tuple[VolumeUser, ...] = ()
    is_present: bool = True
    obstacle: str = ""
    is_awaited: bool = False
    destination: NodeID = NodeID("")
    restore_command: str = ""
    entries: tuple[BackupEntry, ...] = ()
    record: str = ""
    foreign: tuple[str, ...] | None = None
    is_dirty: bool = False
    needs_prune: bool = False
    prune_error: str = ""
    attempted_at: float = 0.0
    failures: int = 0
    error: str = ""
    verified_at: float = 0.0
    verify_attempted_at: float = 0.0
    verify_error: str = ""
    is_repaired: bool = False
    check_error: str = ""
    config_file: bytes = b""
    key_file: bytes = b""
    restored_at: float = 0.0
    drill_attempted_at: float = 0.0
    drill_error: str = ""
    stored_bytes: int = 0
    recipient: str = ""
    containers: tuple[str, ...] = ()
    # Of the state's set: who had which access in its last backup.
    access_digest: str = ""
    chains: tuple[LogChain, ...] = ()
    log_attempted_at: float = 0.0
    log_error: str = ""
    has_slot: bool = False
    log_wanted_at: float = 0.0
    password_changed_at: float = 0.0

    @property
    def is_bind(self) -> bool:
        """Whether it has the backups of a bind mount."""
        return is_bind_name(self.name)

    @property
    def title(self) -> str:
        """What messages call it."""
        is_cluster, kind = self.id == CLUSTER_SET_ID, "bind mount" if self.is_bind else "volume"
        return "the cluster" if is_cluster else f"{kind} {self.name} on {self.node_name}"

    @override
    def __repr__(self) -> str:
        """Hide the password."""
        return f"BackupSet(id={self.id!r}, name={self.name!r})"


class BackupJob(Stored, frozen=True):
    """An operation on a set. A new leader runs those again that have not ended.

    Attributes:
        title, collection: those of its set, which may be gone. The title begins with the volume
            that a restore fills, if that is another one.
        is_manual: whether a user has asked for it.
        allowed: the subtrees of collections in which that user may do it.
        entry_id: the backup to restore or remove, or the one that was made.
        node_id, name: the volume that a restore fills. A backup has a `name` if a user has asked
            for this very path, whatever its size.
        message: its present step, or its result.
        replays_log, moment: whether a restore goes on with the backup's log, and the time that was
            asked for, or 0 for the newest state.
    """

    id: str
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    kind: str = BACKUP
    set_id: str = ""
    title: str = ""
    collection: str = "/"
    is_manual: bool = False
    allowed: tuple[str, ...] = ("/",)
    entry_id: str = ""
    node_id: NodeID = NodeID("")
    name: str = ""
    state: str = QUEUED
    attempts: int = 0
    message: str = ""
    done_bytes: int = 0
    total_bytes: int = 0
    interruption: Interruption | None = None
    replays_log: bool = False
    moment: float = 0.0

    @property
    def is_open(self) -> bool:
        """Whether it has not ended."""
        return self.state in {QUEUED, RUNNING}
