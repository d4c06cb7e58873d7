"""Feature levels, by which two neighbouring releases work in one cluster. Pure.

A level names what may be stored, and each release adds one. A cluster has `PREVIOUS_LEVEL` while a
manager of the previous release remains, and `FEATURE_LEVEL` from then on. Until then the store
rejects `ADDITIONS`, since an older manager would drop them from its next snapshot. Anything older
is converted when it is opened (`manager/store/migrations`), and its nodes are rejected.
"""

from __future__ import annotations

from proto.errors import PreconditionError

FIRST_LEVEL = 1
"""The level of the first release, which stores and reports none."""

PREVIOUS_LEVEL = 20
FEATURE_LEVEL = 21

ADDITIONS = frozenset(
    {
        "BackupEntry.chain",
        "BackupEntry.log_position",
        "BackupEntry.password_digest",
        "BackupJob.moment",
        "BackupJob.replays_log",
        "BackupKeys.is_successor",
        "BackupSet.access_digest",
        "BackupSet.chains",
        "BackupSet.has_slot",
        "BackupSet.log_attempted_at",
        "BackupSet.log_error",
        "BackupSet.log_wanted_at",
        "BackupSet.password_changed_at",
        "BackupTarget.same_disk_nodes",
        "Boot",
        "Cluster.dns",
        "Cluster.left_paths",
        "Cluster.reboot",
        "Cluster.unfenced_services",
        "ClusterSpec.encrypts_traffic",
        "ClusterSpec.reach",
        "DatabaseUpgrade",
        "DnsName",
        "DnsSettings.credentials",
        "DnsSettings.names",
        "DnsSettings.provider",
        "DnsSettings.ttl_seconds",
        "DnsState",
        "GitDeployment.harms",
        "LeftPath",
        "LeftProject",
        "Listener.is_container",
        "LocalVolume.moved_from",
        "LogChain",
        "Node.reboot",
        "Node.unreachable",
        "NodeDescription.boot",
        "NodeDescription.clear_peers",
        "NodeDescription.is_address_lost",
        "NodeDescription.is_tunnel_slow",
        "Ownership.is_fenced",
        "PasswordChange",
        "ProjectMount.uses",
        "RebootOutcome",
        "RebootRun",
        "RebootStep",
        "RebootTurn",
        "ReplicatedVolume.password_changed_at",
        "Service.hostnames",
        "ServiceSpecVersion.is_cleared",
        "StackSource.accepted",
        "StackVariables.accepted",
        "StackVariables.generated",
        "Unreachable",
        "UpdateCause.PASSWORD_KEPT",
        "UpdateStatus.starts_served",
        "UpgradePhase",
        "VolumeBinding.hostnames",
        "WaitKind.DATABASE",
        "Webhook.author",
        "Webhook.author_id",
    }
)
"""What `FEATURE_LEVEL` adds to the stored objects, as `Struct.field`, `Enumeration.VALUE`, or the
name of a new struct. `tests/golden/state/test_levels.py` keeps it complete."""


def check_node_level(name: str, level: int, needed: int = PREVIOUS_LEVEL) -> None:
    """Reject a node whose swarmd is too old. A manager needs the level of its cluster.

    Raises:
        PreconditionError: it is too old.
    """
    if level < needed:
        role = "a node" if level < PREVIOUS_LEVEL else "a manager"
        raise PreconditionError(
            f"node {name} supports feature level {level}, but {role} of this cluster needs level "
            f"{needed}: upgrade swarmd on it"
        )


def check_readable(what: str, level: int) -> None:
    """Reject something that a newer version has written.

    Raises:
        PreconditionError: this version does not know the level.
    """
    if level > FEATURE_LEVEL:
        raise PreconditionError(
            f"{what} has feature level {level}, but this swarmd supports only level "
            f"{FEATURE_LEVEL}: a downgrade would lose data, so install the newer version"
        )
