"""The command `swarm restore --from`."""

from __future__ import annotations

import base64
import contextlib
from typing import Any

from cli.commands.backupjobs import JobFollower
from cli.commands.backups.access import read_access
from cli.commands.clusters.cluster import LISTEN_DEFAULT
from cli.errors import CommandError
from cli.files.backupfile import BackupHeader, by_identity, is_recipient
from cli.files.contentfile import given_text
from cli.parsing.flags import Flags
from cli.program import Console
from cli.specs.clusterspec import availability
from proto.volumes.backupwire import JOBS_PATH, RECOVERY_PATH, VOLUMES_PATH

_SETTLE_SECONDS = 3.0
"""How long the leader may take to notice that a volume has a node now."""
_AFTER_TRIAL = """\
The cluster is restored. It only reads the target, and sends no alerts or heartbeat, so that its
original can go on. If that is gone for good, run: swarm backup-target takeover"""
_AFTER_RESTORE = """\
The cluster is restored, and sends alerts. Backups resume now, unless the original still writes to
the target. To deploy from git again, run: swarm backup-target takeover"""
_CREDENTIALS = """\
Join tokens, client certificates and API tokens are new or revoked; passwords are as they were."""


def _open_key(wrapped: list[str], identity: str) -> bytes:
    """Return the key of a target; a former recipient may have left records that do not open."""
    headers = [BackupHeader("x25519", base64.b64decode(text)) for text in wrapped]
    for header in headers[1:]:
        with contextlib.suppress(CommandError):  # The first one reports it.
            return by_identity(header, identity)
    if not headers:
        raise CommandError("all records in the target are damaged")
    return by_identity(headers[0], identity)


def fetch_key(console: Console, access: dict[str, object], identity: str) -> str:
    """Return the key of a target's records, in hexadecimal. The private key stays here."""
    wrapped = console.engine.post(f"{RECOVERY_PATH}/keys", access)["Wrapped"]
    return _open_key(wrapped, identity).hex()


def restore_from_target(console: Console, flags: Flags) -> None:
    """Restore the state and the images, and follow the restore of the volumes."""
    if "identity" not in flags:
        raise CommandError("--from needs the private key: specify it with --identity FILE")
    if "state" in flags and not flags.text("state"):
        raise CommandError("--state is empty")
    identity, access = given_text(flags["identity"]), read_access(flags["from"], flags)
    spec = {
        "Access": access,
        "Key": fetch_key(console, access, identity),
        "Trial": flags.is_on("trial"),
        "KeepNodes": flags.many("keep-node"),
        "Ignore": flags.many("ignore"),
        "ListenAddr": flags.get("listen-addr", LISTEN_DEFAULT),
        "AdvertiseAddr": flags.text("advertise-addr"),
        "DataPathAddr": flags.text("data-path-addr"),
        "Availability": availability(flags) or "",
        "StateID": flags.text("state"),
        "NoImages": flags.is_on("no-images"),
        "AllowOutbound": flags.is_on("allow-outbound"),
    }
    dry_run = {"DryRun": True, "Probe": flags.is_on("dry-run")}
    plan = console.engine.post(RECOVERY_PATH, spec | dry_run)
    _print_plan(console, flags, plan, identity)
    if flags.is_on("dry-run"):
        return
    images_error = ""
    if not plan["IsResumed"]:
        what = "the state" if flags.is_on("no-images") else "the state and the images"
        console.line(f"Restoring {what}; if this is interrupted, run it again")
        console.flush()
        if images_error := console.engine.post(RECOVERY_PATH, spec).get("ImagesError", ""):
            console.warn(f"WARNING: {images_error}")
    if console.engine.get("/swarm")["Spec"]["EncryptionConfig"]["AutoLockManagers"]:
        console.line("Autolock is on. Store the key before this manager restarts: swarm unlock-key")
    _follow_volumes(console)
    console.line(_AFTER_TRIAL if plan.get("IsTrial", True) else _AFTER_RESTORE)
    console.line(_CREDENTIALS)
    if plan.get("IsIsolated"):
        console.line("Until a takeover, its tasks reach nothing outside their networks.")
    if images_error:
        raise CommandError(
            "the state and the volumes are restored, but not all images: swarm image ls --cluster "
            "shows those that are missing; build or push them again"
        )


def _print_plan(console: Console, flags: Flags, plan: Any, identity: str) -> None:
    console.line("The state is restored already; resuming." if plan["IsResumed"] else "Plan:")
    for number, step in enumerate(plan["Steps"], 1):
        console.line(f"  {number}. {step}")
    if flags.is_on("dry-run") and len(plan.get("States", ())) > 1:
        console.line("Backups of the state, for --state ID:")
        for state in plan["States"]:
            console.line(f"  {state}")
    for warning in plan["Warnings"]:
        console.warn(f"WARNING: {warning}")
    if plan["IsResumed"] and "state" in flags:
        console.warn("WARNING: --state has no effect now: to start again, run swarm leave --force")
    if plan.get("Recipient") and not is_recipient(plan["Recipient"], identity):
        console.warn(
            "WARNING: new backups will need another key than yours: after the restore, "
            "run swarm backup-target set with your --recipient"
        )


def _follow_volumes(console: Console) -> None:
    """Wait until no volume awaits its restore, or all the rest cannot be restored now."""
    follower, advanced_at = JobFollower(console), console.monotonic
    while True:
        sets: list[Any] = follower.fetch(VOLUMES_PATH)
        jobs = [job for job in follower.fetch(JOBS_PATH) if job["Kind"] == "restore"]
        for job in reversed(jobs):
            follower.show(job)
        awaited = [row for row in sets if row["State"] == "awaiting restore"]
        if not awaited:
            return
        if not all(row["Problems"] for row in awaited):
            advanced_at = console.monotonic
        elif console.monotonic - advanced_at > _SETTLE_SECONDS:
            problems = "\n".join(text for row in awaited for text in row["Problems"])
            raise CommandError(
                f"{problems}\nThe cluster runs, and restores these volumes as soon as it can; "
                "their services wait. Fix the cause, such as by joining a node, and run this "
                "command again to follow it. To start without a volume: swarm volume restore "
                "--cancel --node FORMER NAME"
            )
        follower.wait()
