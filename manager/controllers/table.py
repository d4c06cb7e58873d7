"""All controllers. A manager loads each when the cluster first uses its feature."""

from __future__ import annotations

from manager.controllers.context import Controller, Loop
from manager.store import View
from proto.objects import (
    BackupSet,
    BackupTarget,
    CachedImage,
    CacheSettings,
    Cluster,
    ClusterImage,
    DatabaseUpgrade,
    Delivery,
    GitDeployment,
    IssuerSettings,
    LocalVolume,
    Node,
    PasswordChange,
    PrivateCA,
    ReplicatedVolume,
    Repository,
    ScanReport,
    Service,
    StackSource,
    StorageSettings,
    TrashedVolume,
    VolumeOperation,
    VulnDatabase,
)
from proto.services.choices import BACKUP_CONTINUOUS_LABEL

# ruff: noqa: PLC0415 -- see above


def _load_images() -> Loop:
    # The daemon loads the store itself, since the API and the tasks use it too.
    return lambda context: context.services.cluster_images().replicate(context.manager)


def _load_registry() -> Loop:
    from manager.controllers.registry.loop import keep_registry

    return keep_registry


def _load_scanning() -> Loop:
    from manager.controllers.scan_loop import keep_scans

    return keep_scans


def _load_storage() -> Loop:
    from manager.controllers.storage.loop import keep_bucket

    return keep_bucket


def _load_cache() -> Loop:
    from manager.controllers.storage.loop import keep_cache

    return keep_cache


def _load_certificates() -> Loop:
    from manager.controllers.certificates.loop import keep_certificates

    return keep_certificates


def _load_names() -> Loop:
    from manager.controllers.dnsnames.loop import keep_names

    return keep_names


def _has_names(view: View) -> bool:
    return any(row.dns.names for row in view.table(IssuerSettings))


def _load_alerts() -> Loop:
    from manager.controllers.alerts.leader import keep_alerts

    return keep_alerts


def _load_local_alerts() -> Loop:
    from manager.controllers.alerts.local import keep_local_alerts

    return keep_local_alerts


def _load_backups() -> Loop:
    from manager.controllers.backups.loop import keep_backups

    return keep_backups


def _load_logs() -> Loop:
    from manager.controllers.backups.shipping import keep_logs

    return keep_logs


def _has_logs(view: View) -> bool:
    return any(r.has_slot or BACKUP_CONTINUOUS_LABEL in r.labels for r in view.table(BackupSet))


def _load_replication() -> Loop:
    from manager.controllers.replication.loop import keep_volumes

    return keep_volumes


def _load_following() -> Loop:
    from manager.controllers.replication.following import keep_moving_along

    return keep_moving_along


def _has_moving(view: View) -> bool:
    return bool(view.services.count("moving", True))


def _load_upgrades() -> Loop:
    from manager.controllers.databases.upgrades import keep_upgrades

    return keep_upgrades


def _load_passwords() -> Loop:
    from manager.controllers.databases.passwords import keep_passwords

    return keep_passwords


def _load_volumes() -> Loop:
    from manager.controllers.volumes.loop import keep_inventory

    return keep_inventory


def _load_paths() -> Loop:
    from manager.controllers.volumes.paths import keep_paths

    return keep_paths


def _has_untied(view: View) -> bool:
    return bool(view.services.count("untied", True))


def _has_volumes(view: View) -> bool:
    is_reported = any(node.description.volumes_digest for node in view.nodes)
    return is_reported or len(view.table(LocalVolume)) + len(view.table(TrashedVolume)) > 0


def _load_spreading() -> Loop:
    from manager.controllers.spreading.loop import keep_spread

    return keep_spread


def _can_spread(view: View) -> bool:
    return len(view.nodes) > 1 and bool(view.services.count("routed", True))


def _load_reachability() -> Loop:
    from manager.controllers.reachability.loop import keep_reachability

    return keep_reachability


def _has_data_path(view: View) -> bool:
    return len(view.nodes) > 1 or any(node.unreachable for node in view.nodes)


def _load_reboots() -> Loop:
    from manager.controllers.reboots.loop import keep_rebooting

    return keep_rebooting


def _has_reboot(view: View) -> bool:
    run = None if view.cluster is None else view.cluster.reboot
    return run is not None and run.is_running


def _load_runs() -> Loop:
    from manager.controllers.runs.loop import keep_runs

    return keep_runs


def _load_git() -> Loop:
    from manager.controllers.git.loop import keep_following

    return keep_following


def _load_statuses() -> Loop:
    from manager.controllers.git.statuses import keep_reporting

    return keep_reporting


def _has_statuses(view: View) -> bool:
    return any(source.spec.report_status for source in view.table(StackSource))


def _load_rollouts() -> Loop:
    from manager.controllers.rollouts.loop import keep_rollouts

    return keep_rollouts


def _has_rollouts(view: View) -> bool:
    return bool(view.table(GitDeployment).count("is_watched", True))


def _load_tags() -> Loop:
    from manager.controllers.git.tags import keep_polling

    return keep_polling


IMAGES = Controller(
    "images",
    (ClusterImage, Repository),
    _load_images,
    is_leader_only=False,
    has_local_work=lambda context: context.services.config.blobs_dir.exists(),
)
REGISTRY = Controller("registry", (Repository, Delivery), _load_registry)
SCANNING = Controller("scanning", (Repository, ScanReport, VulnDatabase), _load_scanning)
STORAGE = Controller("storage", (StorageSettings,), _load_storage)
CACHE = Controller("storage cache", (CacheSettings, CachedImage), _load_cache)
CERTIFICATES = Controller("certificates", (PrivateCA,), _load_certificates)
NAMES = Controller("dns names", (IssuerSettings,), _load_names, is_needed=_has_names)
ALERTS = Controller("alerts", (Cluster,), _load_alerts)
LOCAL_ALERTS = Controller("local alerts", (Cluster,), _load_local_alerts, is_leader_only=False)
BACKUPS = Controller("backups", (BackupTarget,), _load_backups)
LOGS = Controller("database logs", (BackupSet,), _load_logs, is_needed=_has_logs)
REPLICATION = Controller("replication", (ReplicatedVolume, VolumeOperation), _load_replication)
FOLLOWING = Controller("following volumes", (Service,), _load_following, is_needed=_has_moving)
UPGRADES = Controller("database upgrades", (DatabaseUpgrade,), _load_upgrades)
PASSWORDS = Controller("database passwords", (PasswordChange,), _load_passwords)
VOLUMES = Controller("volumes", (Node, LocalVolume), _load_volumes, is_needed=_has_volumes)
PATHS = Controller("paths", (Service,), _load_paths, is_needed=_has_untied)
SPREADING = Controller("spreading", (Node, Service), _load_spreading, is_needed=_can_spread)
REACHABILITY = Controller("reachability", (Node,), _load_reachability, is_needed=_has_data_path)
RUNS = Controller(
    "runs", (Service,), _load_runs, is_needed=lambda view: bool(view.services.keys("run_of"))
)
REBOOTS = Controller("reboots", (Cluster,), _load_reboots, is_needed=_has_reboot)
GIT = Controller("git", (StackSource,), _load_git)
STATUSES = Controller("statuses", (StackSource,), _load_statuses, is_needed=_has_statuses)
ROLLOUTS = Controller("rollouts", (GitDeployment,), _load_rollouts, is_needed=_has_rollouts)
TAGS = Controller(
    "tags", (Service,), _load_tags, is_needed=lambda view: bool(view.services.count("polled", True))
)

CONTROLLERS = (
    *(IMAGES, REGISTRY, SCANNING, STORAGE, CACHE, CERTIFICATES),
    *(ALERTS, LOCAL_ALERTS, BACKUPS, REPLICATION, FOLLOWING, VOLUMES, SPREADING, GIT, TAGS),
    *(ROLLOUTS, STATUSES, PATHS, REACHABILITY, LOGS),
    *(RUNS, NAMES, REBOOTS),
    *(UPGRADES, PASSWORDS),
)
