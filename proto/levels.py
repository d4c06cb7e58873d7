"""Feature levels, by which old and new versions of swarmd work in one cluster. Pure.

A level names what may be stored. Each version of swarmd knows all levels up to `FEATURE_LEVEL`. A
cluster has one level, which rises when all its managers know the next one, and never falls. Until
then the store refuses whatever the next level adds, since an older manager would drop it from its
next snapshot. `docs/upgrade.md` has the rules for operators.

Whoever adds a field, a value of an enumeration or a table to the stored objects names it in a new
entry of `LEVELS`; `tests/golden/state/test_levels.py` fails otherwise.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from proto.errors import PreconditionError


class FeatureLevel(NamedTuple):
    """What a level changes.

    Attributes:
        additions: what it adds to the stored objects, as `Struct.field`, `Enumeration.VALUE`, or
            the name of a new table's struct.
        worker_level_min: the level that workers must know. It is the level itself if that adds to
            what workers are sent or keep on their disks: an older worker would ignore a new setting
            of a container without a word.
        unneeded_by_workers: the additions to what workers are sent for which the level need not
            wait, because older workers may ignore them or get no task that has them.
    """

    additions: tuple[str, ...]
    worker_level_min: int
    unneeded_by_workers: tuple[str, ...] = ()


FIRST_LEVEL = 1
"""The level of versions that report none."""

RESTORE_LEVEL = MACHINE_CHECKS_LEVEL = 2
"""From this level on a log may begin with a restored state, and nodes check their machines."""

FORWARDED_LEVEL = 10
"""From this level on a node's proxy can trust the headers of a CDN or load balancer."""

RESPONSE_OPTIONS_LEVEL = 10
"""From this level on routes may change responses, use `forward-auth`, and have TLS to tasks."""

PROXY_PORTS_LEVEL = 10
"""From this level on a node reports its proxy's ports, and watches those of its routed tasks."""

PROXY_LEVEL = 9
"""From this level on a cluster has the HTTPS proxy, and a node can run it and its tasks."""

LEFT_DATA_LEVEL = 3
"""From this level on a cluster remembers where removed services have left their volumes."""

ABSENCE_LEVEL = 4
"""From this level on a node can be away for a moment, or slow, without being DOWN."""

STACK_LEVEL = 5
"""From this level on the leader deploys a stack as one change, which may span log entries."""

LISTENERS_LEVEL = GROWTH_LEVEL = PORT_RANGES_LEVEL = 5
"""From this level on nodes report the ports of their programs, networks can gain subnets, and nodes
understand ranges of ports in the routing mesh."""

IMAGE_STORE_LEVEL = 6
"""From this level on a cluster has an image store, and managers can connect with any node."""

ACCESS_LEVEL = 7
"""From this level on a cluster has users and collections, and nodes keep collections apart."""

REGISTRY_LEVEL = 8
"""From this level on a cluster has a registry, and nodes can run the images pushed to it."""

REACH_LEVEL = 8
"""From this level on a node serves its volumes and containers to the clients of managers."""

COMPRESSED_BLOBS_LEVEL = 10
"""From this level on managers compress the layers on their disks."""

SCAN_DETAILS_LEVEL = 10
"""From this level on dismissals keep their authority, and advisories an age for each ecosystem."""

HOMING_LEVEL = 10
"""From this level on only a constraint that a user adds makes tasks leave their local volumes."""

DEMOTION_TIME_LEVEL = 10
"""From this level on a cluster remembers which workers were managers."""

ALERTS_LEVEL = 11
"""From this level on a cluster has alerts and channels, and knows when it was backed up."""

DISK_LEVEL = 11
"""From this level on nodes report their disks, and the names of the image store can expire."""

HISTORY_LEVEL = 11
"""From this level on a node keeps a history of what it and its services use."""

BACKUPS_LEVEL = 12
"""From this level on a cluster can have a backup target, and a node backs up its volumes."""

GIT_LEVEL = 13
"""From this level on stacks have variables and follow git, and services poll their tags."""
REPLICATION_LEVEL = 13
"""From this level on a cluster has replicated volumes, and a node sends and receives volumes."""

VOLUMES_LEVEL = 14
"""From this level on nodes report their volumes, and a cluster binds each mount to one of them."""

SERVING_LEVEL = 15
"""From this level on a cluster knows which version served, and checks before it stops a task."""
RESTORES_LEVEL = 16
"""The level of drills, of marks on damaged backups, and of time limits for backup jobs."""
OUTAGES_LEVEL = 17
"""From this level on a cluster waits when many nodes go silent, and stores their use of memory."""
UNITS_LEVEL = 17
"""From this level on labels and options may have any duration or size of `proto/units`."""
COMPOSE_LEVEL = 18
"""From this level on a stack can have Compose's meaning, and secrets can be variables."""
UNCONFIRMED_LEVEL = 19
"""From this level on a restored cluster asks its nodes whether they still have their volumes."""
FORMER_TARGETS_LEVEL = 20
"""From this level on a cluster remembers the keys of the backup targets that it has left."""
NO_REUSE_LEVEL = 20
"""From this level on managers and proxies know the route option `no-reuse`."""
CAUSES_LEVEL = 20
"""From this level on rows have typed causes beside their messages."""
BIND_BACKUPS_LEVEL = 20
"""From this level on bind mounts are backed up, and the tasks of a trial restore are isolated."""
OUTCOMES_LEVEL = 20
"""From this level on, a deployment records its rollout."""
PROJECTS_LEVEL = 20
"""From this level on, a project's mounts are writable, and its services behave as under Compose."""
CONSEQUENCES_LEVEL = 20
"""From this level on, volumes follow new constraints, and a cluster can refuse harmful changes."""
STAND_IN_LEVEL = 20
"""From this level on a renamed service is prepared before the old one stops, and tasks report
failed health checks."""
KEPT_LOGS_LEVEL = 20
"""From this level on, a node keeps the logs of removed tasks, and searches logs."""
TRASH_LEVEL = 20
"""From this level on nodes keep removed volumes for a while, and report them."""
RUN_LEVEL = 20
"""From this level on, managers store the jobs of `swarm run`, and nodes run them."""
KEPT_VOLUMES_LEVEL = 20
"""From this level on users' services stay on a manager with their data when a worker joins."""
REQUEST_ID_LEVEL = 20
"""From this level on a service records the request that has last updated it."""
MISSING_LEVEL = 20
"""From this level on tasks wait for a volume that is gone, if something has its data."""

LEVELS: Mapping[int, FeatureLevel] = {
    1: FeatureLevel(additions=(), worker_level_min=1),
    2: FeatureLevel(additions=("Cluster.feature_level",), worker_level_min=1),
    3: FeatureLevel(additions=("Cluster.left_data", "LeftData"), worker_level_min=1),
    4: FeatureLevel(
        additions=("Node.absence", "Node.delay", "Absence", "Departure", "ObservedDelay"),
        worker_level_min=1,
    ),
    5: FeatureLevel(
        additions=(
            "Service.deployed_contents",
            "StackRevision",
            "RegistryAuth.registry_token",
            "NodeDescription.listeners",
            "Listener",
        ),
        worker_level_min=1,
    ),
    6: FeatureLevel(
        additions=("ClusterImage", "ImageBlob", "ImageTag", "StackRevision.images"),
        worker_level_min=1,
    ),
    7: FeatureLevel(
        additions=(
            *("Account", "Group", "Membership", "Collection", "Quota", "Role", "Grant"),
            *("AccessSettings", "ApiToken", "IdentityProvider", "WebSettings", "Ownership"),
            *("TaskSpec.ownership", "ClientCertificate.account_id", "Node.collection"),
            *("ClientCertificate.parent_id", "ClientCertificate.is_session"),
            *("Network.collection", "Secret.collection", "Config.collection"),
            *("ImageTag.collection", "ImageTag.is_set_by_user", "ClusterImage.collections"),
            "Node.is_open",
        ),
        worker_level_min=1,
        unneeded_by_workers=("Ownership", "TaskSpec.ownership", "Network.collection"),
    ),
    8: FeatureLevel(
        additions=(
            *("Repository", "RetentionRule", "Webhook", "RepositoryManifest", "UploadedBlob"),
            *("Delivery", "RegistrySettings", "ImageTag.pushed_at", "ClusterImage.kind"),
            *("ClusterImage.children", "ClusterImage.subject", "ClusterImage.is_pushed"),
            *("ScanReport", "Dismissal", "VulnDatabase", "TrustPolicy"),
            *("StorageSettings", "CacheSettings", "CachedImage", "Bucket"),
            "ClusterImage.generations",
            *("WebSettings.setup_digest", "WebSettings.setup_expires_at"),
        ),
        worker_level_min=1,
    ),
    9: FeatureLevel(
        additions=(
            # Certificates of routes.
            *("IssuerSettings", "DnsSettings", "AcmeAccount", "AcmeOrder", "AcmeRetry"),
            *("PrivateCA", "ManagedCertificate", "WebSettings.certificate_host"),
            # Routes.
            "ProxySettings",
            "DisabledProxy",
            "DomainAssignment",
            *("ProxyTargets", "ProxyStatus", "NodeDescription.proxy"),
            "UpdateStatus.failure",
        ),
        worker_level_min=1,
    ),
    10: FeatureLevel(
        additions=(
            *("ProxySettings.forwarded_from", "ProxyStatus.ports"),
            *("Homing", "Service.homing", "LeftData.constraints"),
            *("Dismissal.authority", "VulnDatabase.newest_by_family", "VulnDatabase.malformed"),
            "Node.demoted_at",
        ),
        worker_level_min=1,
    ),
    11: FeatureLevel(
        additions=(
            # Alerts.
            *("Alert", "AlertChannel", "AlertSilence", "AlertSettings", "BackupStatus"),
            "UpdateStatus.rollback_cause",
            # Disk space.
            *("DiskState", "DiskStatus", "NodeDescription.disk"),
            *("Cluster.rotates_logs", "Cluster.image_retention", "ExpiredName"),
        ),
        worker_level_min=1,
    ),
    12: FeatureLevel(
        additions=(
            *("BackupTarget", "BackupKeys", "BackupSet", "BackupEntry", "VolumeUser", "BackupJob"),
        ),
        worker_level_min=1,
    ),
    13: FeatureLevel(
        additions=(
            # Stack variables, stacks from git, and polled tags.
            *("StackVariables", "StackRevision.variables", "StackSource", "SourceSpec"),
            *("GitCredentials", "GitDeployment", "PolledTag"),
            # Replicated volumes.
            *("ReplicatedVolume", "VolumeOperation", "VolumeOrigin", "VolumeProblem"),
            *("VolumeSettings", "VolumeSnapshot", "VolumeStandby", "Quota.volume_bytes"),
        ),
        worker_level_min=1,
    ),
    14: FeatureLevel(
        additions=(
            # The volumes of nodes.
            *("LocalVolume", "VolumeBinding", "VolumeContent", "NodeDescription.volumes_digest"),
            # Replicated volumes.
            *("VolumeStandby.keeps_head", "VolumeOperation.accepts_risks"),
            *("VolumeOrigin.left_copy", "NodeDescription.left_copies"),
            "ReplicatedVolume.pending_restore",
        ),
        worker_level_min=1,
    ),
    15: FeatureLevel(
        additions=(
            # Versions and updates.
            *("Service.served_version", "Service.is_one_off", "Service.skipped_version"),
            *("Task.is_tentative", "RetiringService"),
            # Interruptions and moves.
            *("Interruption", "InterruptedTask", "BackupJob.interruption"),
            *("VolumeOperation.interruption", "VolumeOperation.unchecked"),
            *("VolumeOperation.undoes", "ReplicatedVolume.move_error"),
            # Stacks from git, and previews.
            *("GitDeployment.warnings", "GitDeployment.removed_services"),
            *("GitDeployment.left_volumes", "GitDeployment.opened_ports"),
            # Alerts.
            *("Alert.task_id", "Alert.deployment_id", "SourceSpec.preview_alerts"),
            *("AlertChannel.has_logs", "AlertChannel.reader_id"),
        ),
        worker_level_min=1,
        unneeded_by_workers=("Task.is_tentative",),
    ),
    16: FeatureLevel(
        additions=(
            # Backup targets.
            # Damaged backups.
            *("BackupEntry.damage", "BackupEntry.damaged_at"),
            *("BackupEntry.verified_at", "BackupEntry.read_at"),
            *("BackupSet.is_repaired", "BackupSet.check_error"),
            *("BackupSet.config_file", "BackupSet.key_file"),
            *("BackupSet.stored_bytes", "BackupSet.recipient"),
            # Time limits of backup jobs.
            "BackupTarget.stall_seconds",
            # Drills.
            *("BackupTarget.drill_schedule", "BackupSet.restored_at"),
            *("BackupSet.drill_attempted_at", "BackupSet.drill_error"),
        ),
        worker_level_min=1,
    ),
    17: FeatureLevel(
        additions=(
            *("Absence.held_until", "Absence.is_lost", "Node.is_down_by_outage"),
            *("NodeDescription.memory", "MemoryUse"),
        ),
        worker_level_min=1,
    ),
    18: FeatureLevel(
        additions=(
            # Projects.
            *("StackRevision.project", "StackProject", "ProjectMount"),
            # Secrets as variables.
            # Anonymous volumes.
            # Stacks from git.
            *("SourceSpec.compose", "GitDeployment.files", "GitDeployment.mounts"),
        ),
        worker_level_min=1,
    ),
    19: FeatureLevel(additions=("LocalVolume.is_unconfirmed",), worker_level_min=1),
    20: FeatureLevel(
        additions=(
            *("BackupKeys.former", "FormerTarget"),
            *("BackupKeys.is_isolated", "BackupSet.containers"),
            *("Service.run_of", "LocalVolume.arrived_at"),
            # Typed causes.
            *("Task.stop_reason", "StopReason", "TaskStatus.wait", "WaitKind"),
            *("TaskStatus.failure", "FailureCause", "TaskStatus.closed_ports"),
            *("TaskStatus.image_volumes", "NodeStatus.departure"),
            *("UpdateStatus.report", "UpdateReport", "UpdateCause"),
            # The check of consequences.
            *("ClusterSpec.refuses_harm", "Homing.moves_along", "StackRevision.substitutions"),
            *("Secret.superseded_digest", "Config.superseded_digest"),
            # Failed health checks of a route's last tasks.
            *("TaskStatus.is_failing_checks", "Task.is_spared"),
            # Data that stays on a manager, or is missing.
            *("Node.is_open_until_join", "Node.kept_volumes"),
            *("LocalVolume.is_awaited", "LocalVolume.vanished_at", "Task.existing_volumes"),
            # The trash of volumes.
            *("TrashedVolume", "RemovalReason", "LocalVolume.removal"),
            *("ReplicatedVolume.is_trashed", "ReplicatedVolume.last_owner"),
            "ReplicatedVolume.rollback_lost_at",
            # Writable files of projects.
            *("Mount.is_unwritten", "ProjectMount.follows_mode"),
            # The outcomes of deployments.
            *("GitDeployment.rollout", "GitDeployment.user", "GitDeployment.restores"),
            *("Rollout", "RolloutFailure", "RolloutCause", "DeploymentOutcome", "OnFailure"),
            *("SourceSpec.on_failure", "Service.reverting_version"),
            *("SourceSpec.report_status", "GitDeployment.reported", "GitDeployment.report_error"),
            *("Alert.has_recovered", "Service.request_id"),
        ),
        worker_level_min=1,
        unneeded_by_workers=(
            "Mount.is_unwritten",
            *("Task.stop_reason", "StopReason", "TaskStatus.wait", "WaitKind"),
            *("TaskStatus.failure", "FailureCause", "TaskStatus.closed_ports"),
            *("TaskStatus.image_volumes", "TaskStatus.is_failing_checks", "Task.is_spared"),
            *("Node.is_open_until_join", "Node.kept_volumes", "Task.existing_volumes"),
        ),
    ),
}

FEATURE_LEVEL = max(LEVELS)
"""The highest level that this version knows."""


def level_needed(cluster_level: int, *, is_manager: bool) -> int:
    """Return the level that a node must know to work in a cluster of `cluster_level`."""
    return cluster_level if is_manager else LEVELS[cluster_level].worker_level_min


def check_node_level(name: str, level: int, cluster_level: int, *, is_manager: bool) -> None:
    """Refuse a node whose swarmd is too old for its role in a cluster.

    Raises:
        PreconditionError: it is too old.
    """
    needed = level_needed(cluster_level, is_manager=is_manager)
    if level < needed:
        raise PreconditionError(
            f"node {name} supports feature level {level}, but a "
            f"{'manager' if is_manager else 'node'} of this cluster needs level {needed}: upgrade "
            "swarmd on it first"
        )


def check_readable(what: str, level: int) -> None:
    """Refuse something that a newer version has written.

    Raises:
        PreconditionError: this version does not know the level.
    """
    if level > FEATURE_LEVEL:
        raise PreconditionError(
            f"{what} has feature level {level}, but this swarmd supports only level "
            f"{FEATURE_LEVEL}: a downgrade would lose data, so install the newer version"
        )
