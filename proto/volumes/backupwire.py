"""The JSON of the API's routes for backups. Times are RFC 3339, and "" if there is none. Pure."""

from __future__ import annotations

from typing import override

import msgspec

TARGET_PATH = "/backups/v1/target"
STATUS_PATH = "/backups/v1/status"
REFRESH_PATH = "/backups/v1/refresh"
VOLUMES_PATH = "/backups/v1/volumes"
JOBS_PATH = "/backups/v1/jobs"
RECOVERY_PATH = "/backups/v1/recovery"
NODE_PATH = "/backups/v1/node"
TRIAL_SECONDS_MAX = 180.0
"""How long the test of a target may take with restic, and with reading a former one."""


class _Wire(msgspec.Struct, frozen=True, kw_only=True, rename="pascal"):
    pass


class TargetAccess(_Wire, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A target and its credentials. `URL` is `s3://…`, `sftp://…` or an absolute path.

    Without `HostKey`, the keys that an SFTP server shows now are trusted.
    """

    url: str = msgspec.field(name="URL")
    endpoint: str = ""
    region: str = ""
    access_key: str = ""
    secret_key: str = ""
    virtual_hosted: bool = False
    certificate_authority: str = ""
    ssh_key: str = msgspec.field(default="", name="SSHKey")
    host_key: str = ""

    @override
    def __repr__(self) -> str:
        """Hide the credentials."""
        return "TargetAccess()"


class TargetSpec(_Wire, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Sets the target. What is left out stays as it is; credentials only if the URL does.

    `Force` leaves the backups in the present target behind. A job fails after `StallSeconds`
    without progress. `DrillSchedule` is a cron expression, or `off`. `Key` is that of the records,
    in hexadecimal, for a former target of this cluster that it does not remember.
    """

    access: TargetAccess
    stall_seconds: float | None = None
    recipient: str = ""
    schedule: str = ""
    force: bool = False
    drill_schedule: str = ""
    key: str = ""

    @override
    def __repr__(self) -> str:
        """Hide the key."""
        return "TargetSpec()"


class WireBackup(_Wire, frozen=True, kw_only=True):
    """One backup. `Flaw` says why it is inconsistent, and is "" for a good one.

    `Condition` is `whole` (all its data was read, at `ReadAt`), `sampled` (a part was, at
    `VerifiedAt`), `unverified` or `damaged`; `Damage` then says why it cannot be restored.
    """

    id: str = msgspec.field(name="ID")
    taken_at: str
    method: str
    size: int
    added: int
    pause_seconds: float
    flaw: str
    verified_at: str
    condition: str = "unverified"
    damage: str = ""
    read_at: str = ""


class WirePeriod(_Wire, frozen=True, kw_only=True):
    """Each moment from `Start` to `End` can be restored, from a backup and its database's log."""

    start: str
    end: str


class WireBackupSet(_Wire, frozen=True, kw_only=True):
    """The backups of one volume, or of the cluster, newest first.

    `State` is `scheduled`, `manual`, `removed` or `awaiting restore`. `Problems` are sentences.
    `RestoredAt` is the last successful drill or restore.
    """

    id: str = msgspec.field(name="ID")
    name: str
    node_id: str = msgspec.field(name="NodeID")
    node: str
    collection: str
    directory: str
    state: str
    method: str
    next_at: str
    problems: tuple[str, ...]
    backups: tuple[WireBackup, ...]
    restored_at: str = ""
    periods: tuple[WirePeriod, ...] = ()


class WireBackupStatus(_Wire, frozen=True, kw_only=True):
    """What every user of backups may know of the target; `IsRestored` is as in its description.

    `IsIsolated` is true in a trial whose tasks reach nothing outside. `Omitted` describes the bind
    mounts and the volumes of standalone containers that are neither backed up nor opted out.
    `Excluded` has all data that is not backed up, for administrators. `Paused` says what a restored
    cluster does not do until a takeover. `IsOnSameDisk` if the target is on a disk with the data.
    """

    has_target: bool
    is_restored: bool
    is_isolated: bool = False
    is_on_same_disk: bool = False
    paused: str = ""
    omitted: tuple[str, ...] = ()
    excluded: tuple[str, ...] = ()


class WireTarget(_Wire, frozen=True, kw_only=True):
    """The target without its credentials; `URL` is "" if there is none.

    While `IsRestored`, the cluster only reads the target. `Former` has the
    URLs of the targets that it has left and can return to, the last one first.
    """

    url: str = msgspec.field(default="", name="URL")
    endpoint: str = ""
    stall_seconds: float = 0.0
    host_keys: tuple[str, ...] = ()
    schedule: str = ""
    is_restored: bool = False
    cluster: WireBackupSet | None = None
    drill_schedule: str = ""
    former: tuple[str, ...] = ()


class WireJob(_Wire, frozen=True, kw_only=True):
    """An operation. `State` is `queued`, `running`, `done` or `failed`.

    `Kind` is `backup`, `restore`, `verify`, `drill`, `remove` or `prune`. `Message` is what it
    waits for, its present step, its result or its error. `Total` is 0 if the size is not known.
    """

    id: str = msgspec.field(name="ID")
    kind: str
    set_id: str = msgspec.field(name="SetID")
    title: str
    state: str
    message: str
    backup_id: str = msgspec.field(name="BackupID")
    done: int
    total: int
    created_at: str


class Coverage(_Wire, frozen=True, kw_only=True):
    """What is backed up, and what is not; `Unknown` are the nodes that could not be asked.

    `Warnings` are about the target itself.
    """

    included: tuple[str, ...] = ()
    excluded: tuple[str, ...] = ()
    unknown: tuple[str, ...] = ()
    jobs: tuple[WireJob, ...] = ()
    warnings: tuple[str, ...] = ()


class VolumeChoice(_Wire, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Names a volume, and one of its backups by the beginning of its ID.

    For a restore, `Before` chooses the last good backup until then, in seconds since the epoch,
    and its log is replayed until then; `To` names another volume to fill; and `Node` is also where
    that happens. If that volume exists, `Force` is needed.
    """

    name: str
    node: str = ""
    backup_id: str = msgspec.field(default="", name="BackupID")
    before: float = 0.0
    to: str = ""
    force: bool = False


class RefreshSpec(_Wire, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Asks to fill the `Volumes` of `Stack`, by default all, from the backups of stack `Source`.

    `Before` is as for a restore.
    """

    stack: str
    source: str
    volumes: tuple[str, ...] = ()
    before: float = 0.0


class WireRefill(_Wire, frozen=True, kw_only=True):
    """A volume that gets the data which the volume `Source` had at `TakenAt`."""

    source: str
    source_collection: str
    taken_at: str
    volume: str
    collection: str


class WireRefreshPlan(_Wire, frozen=True, kw_only=True):
    """Whose data would land where. `Notes` say why other volumes stay as they are."""

    refills: tuple[WireRefill, ...]
    notes: tuple[str, ...]


class DrillSpec(_Wire, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The names of the volumes to drill; without any, the cluster and all its volumes."""

    volumes: tuple[str, ...] = ()


class RecordKeys(_Wire, frozen=True, kw_only=True):
    """What a client needs to prove a private key.

    `Wrapped` has the encrypted key of each present record, in base64, by its set's `Directory`.
    `Digest` is the SHA-256 of the key that opens them.
    """

    wrapped: dict[str, str]
    digest: str


class RecoveryKeys(_Wire, frozen=True, kw_only=True):
    """The key of a target's records, encrypted for each recipient that it has had, in base64."""

    wrapped: tuple[str, ...]


class RecoverySpec(_Wire, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Restores a cluster from a target. `Key` is that of its records, in hexadecimal.

    `KeepNodes` names former nodes that still have their volumes. With `Trial`, the original
    cluster may still run. With `Probe`, a dry run warns if it does, which can take seconds. The
    other fields are as in `POST /backup/v1/restore`.

    `StateID` chooses a backup of the state by the beginning of its ID. `NoImages` leaves the
    images out. `AllowOutbound` lets the tasks and the proxy of a trial reach other machines.
    """

    access: TargetAccess
    key: str
    dry_run: bool = False
    probe: bool = False
    trial: bool = False
    keep_nodes: tuple[str, ...] = ()
    ignore: tuple[str, ...] = ()
    listen_addr: str = ""
    advertise_addr: str = ""
    data_path_addr: str = ""
    availability: str = ""
    state_id: str = msgspec.field(default="", name="StateID")
    no_images: bool = False
    allow_outbound: bool = False

    @override
    def __repr__(self) -> str:
        """Hide the key and the credentials."""
        return "RecoverySpec()"


class RecoveryPlan(_Wire, frozen=True, kw_only=True):
    """What a restore from a target does, as sentences. `IsResumed` if it had begun before.

    `States` describes all backups of the state, newest first. `Recipient` is the public key that
    the chosen one has for new backups. `ImagesError` names images that have not come back.
    `IsTrial` if it is a copy beside the original, and `IsIsolated` if its tasks and its proxy then
    reach nothing outside.
    """

    steps: tuple[str, ...] = ()
    warnings: tuple[str, ...] = ()
    is_resumed: bool = False
    states: tuple[str, ...] = ()
    recipient: str = ""
    images_error: str = ""
    is_isolated: bool = False
    is_trial: bool = False
