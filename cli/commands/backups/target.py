"""The commands of `swarm backup-target`."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from cli.commands import common
from cli.commands.backupjobs import DETACH, describe_job, follow_jobs, warn_of_omitted
from cli.commands.backups.access import ACCESS_FLAGS, read_access
from cli.commands.images.repo import ago
from cli.consent import post_change, with_consent
from cli.errors import CommandError
from cli.files.contentfile import given_text
from cli.output.views import inspect
from cli.parsing.flags import Flag, Flags
from cli.program import Console, Spec
from gotext.durations import format_duration
from proto.parsing.units.durations import parse_positive_duration
from proto.text import system_reason
from proto.volumes.backupwire import JOBS_PATH, STATUS_PATH, TARGET_PATH, VOLUMES_PATH

_RECORD_BYTES_MAX = 16 * 1024 * 1024


def _print_list(console: Console, heading: str, lines: list[str]) -> None:
    if lines:
        console.line(heading)
        for line in lines:
            console.line(f"  {line}")


def _warn_of_target(console: Console, coverage: Any) -> None:
    for text in coverage.get("Warnings", ()):
        console.warn(f"WARNING: {text}")


def _set(console: Console, flags: Flags, arguments: list[str]) -> None:
    recipient = given_text(flags["recipient"]) if "recipient" in flags else ""
    if "PRIVATE KEY" in recipient:  # It must not even reach the daemon.
        raise CommandError("--recipient is the private key: give the public one, FILE.pub")
    access = read_access(arguments[0], flags)
    body: dict[str, object] = {
        "Access": access,
        "Recipient": recipient,
        "Schedule": flags.text("schedule"),
        "Force": flags.is_on("force"),
    }
    if "identity" in flags:
        from cli.commands.backups.recovery import fetch_key

        body["Key"] = fetch_key(console, access, given_text(flags["identity"]))
    if "drill-schedule" in flags:
        body["DrillSchedule"] = flags["drill-schedule"] or "off"
    if "stall-timeout" in flags:
        body["StallSeconds"] = parse_positive_duration(flags["stall-timeout"]) / 1e9
    coverage = post_change(console, TARGET_PATH, body)
    target = console.engine.get(TARGET_PATH)
    console.line(f"Backups go to {target['URL']}, on the schedule {target['Schedule']} (UTC).")
    _print_list(console, "Trusted host keys:", target["HostKeys"])
    _print_list(console, "Backed up:", coverage["Included"])
    _print_list(console, "Not backed up:", [*coverage["Excluded"], *coverage["Unknown"]])
    _warn_of_target(console, coverage)
    follow_jobs(console, coverage["Jobs"], is_detached=False)
    console.line("To back up everything now: swarm backup-target run")


def _run(console: Console, flags: Flags, _arguments: list[str]) -> None:
    coverage = console.engine.post(f"{TARGET_PATH}/run")
    for line in (*coverage["Excluded"], *coverage["Unknown"]):
        console.warn(f"WARNING: not backed up: {line}")
    _warn_of_target(console, coverage)
    follow_jobs(console, coverage["Jobs"], is_detached=flags.is_on(DETACH.name))
    if coverage["Unknown"]:
        raise CommandError(f"not all volumes were backed up: {'; '.join(coverage['Unknown'])}")


def _verify(console: Console, flags: Flags, _arguments: list[str]) -> None:
    jobs = console.engine.post(f"{TARGET_PATH}/verify")["Jobs"]
    if not jobs:
        raise CommandError("there are no backups yet: run swarm backup-target run")
    warn_of_omitted(console)
    follow_jobs(console, jobs, is_detached=flags.is_on(DETACH.name))


def _describe_last(console: Console, cluster: Any) -> str:
    last = next((backup for backup in cluster["Backups"] if not backup.get("Damage")), None)
    return (
        f"last backed up {ago(console, last['TakenAt']).lower()}"
        if last
        else "no whole backup"
        if cluster["Backups"]
        else "no backup yet"
    )


def _inspect(console: Console, flags: Flags, _arguments: list[str]) -> None:
    target = console.engine.get(TARGET_PATH)
    if form := flags.text("format"):
        console.write(inspect([target], form, {}))
        return
    if not target["URL"]:
        raise CommandError("the cluster has no backup target: see swarm backup-target set")
    sets, jobs = console.engine.get(VOLUMES_PATH), console.engine.get(JOBS_PATH)
    scheduled = sum(row["State"] == "scheduled" for row in sets)
    stall_ns = int(target.get("StallSeconds", 0) * 1e9)
    rows = [
        ("Target", target["URL"]),
        ("Endpoint", target["Endpoint"]),
        *(("Host key", key) for key in target["HostKeys"]),
        *(("Former", url) for url in target.get("Former", ())),
        ("Schedule", f"{target['Schedule']} (UTC)"),
        ("Next", target["Cluster"]["NextAt"]),
        (
            "Restored",
            "read-only until swarm backup-target takeover" if target["IsRestored"] else "",
        ),
        ("Drills", f"{drills} (UTC)" if (drills := target.get("DrillSchedule")) else ""),
        ("Timeout", f"{format_duration(stall_ns)} without progress" if stall_ns else ""),
        ("Cluster", _describe_last(console, target["Cluster"])),
        ("Volumes", f"{scheduled} on a schedule: see swarm volume backups"),
        *(
            (j["Kind"].title(), f"{describe_job(j)} [job {j['ID'][:12]}]")
            for j in jobs
            if j["State"] in {"queued", "running"}
        ),
        *(("Problem", text) for row in (target["Cluster"], *sets) for text in row["Problems"]),
    ]
    for label, text in rows:
        if text:
            console.line(f"{label + ':':<11}{text}")
    warn_of_omitted(console)


def _remove(console: Console, _flags: Flags, _arguments: list[str]) -> None:
    console.engine.delete(TARGET_PATH)
    console.line("No backups are made any more. The target keeps its files.")


def _cancel(console: Console, flags: Flags, arguments: list[str]) -> None:
    if bool(arguments) == flags.is_on("all"):
        raise CommandError("specify either a job from swarm backup-target inspect, or --all")
    query = {"job": arguments[0]} if arguments else {"all": "true"}
    for job in console.engine.post(f"{TARGET_PATH}/cancel", query=query):
        console.line(f"{job['Title']}: {job['Kind']} cancelled")


def _take_over(console: Console, _flags: Flags, _arguments: list[str]) -> None:
    was_isolated = console.engine.get(STATUS_PATH).get("IsIsolated")
    console.engine.post(f"{TARGET_PATH}/takeover")
    if was_isolated:
        console.line("The trial has ended. Its tasks are restarted, and can reach other machines.")
    console.line(
        "This cluster makes the backups, sends the alerts and deploys from git from now on."
    )
    console.line(
        "Backups that another cluster has made meanwhile stay in the target, but only plain restic "
        "lists them."
    )


def _print_password(console: Console, flags: Flags, arguments: list[str]) -> None:
    # ruff: noqa: PLC0415 -- only this command decrypts
    from cli.files.backupfile import BackupHeader, by_identity
    from gotext.timestamps import rfc3339
    from proto.volumes.backuprecords import open_record, read_wrapped_key

    if "identity" not in flags:
        raise CommandError("specify the private key with --identity FILE")
    try:
        with Path(arguments[0]).open("rb") as file:
            record = file.read(_RECORD_BYTES_MAX)
    except OSError as error:
        raise CommandError(f"open {arguments[0]}: {system_reason(error)}") from error
    header = BackupHeader("x25519", read_wrapped_key(record))
    row = open_record(record, by_identity(header, given_text(flags["identity"])))
    console.warn(f"The backups of {row.title}, in repositories/{row.directory}:")
    for entry in row.entries:
        flaw = "  damaged" if entry.damage else "  inconsistent" if entry.flaw else ""
        console.warn(f"  {entry.id[:12]}  {rfc3339(int(entry.taken_at))}  {entry.method}{flaw}")
    console.line(row.password)


_SET = Spec(
    _set,
    (
        *ACCESS_FLAGS,
        Flag("drill-schedule", "string", 'Cron expression in UTC for drills (default "off")'),
        Flag("force", "", "Leave the backups in the present target behind; it keeps its files"),
        Flag("identity", "file", "Private key of a former target that the cluster has forgotten"),
        Flag("recipient", "file", "Encrypt for this public key (see swarm backup-key)"),
        Flag("schedule", "string", 'Cron expression in UTC (default "0 3 * * *")'),
        Flag(
            "stall-timeout", "string", "Fail a job after this time without progress (default 30m)"
        ),
    ),
    "[OPTIONS] TARGET",
    least=1,
    most=1,
)
SET = with_consent(_SET)
RUN = Spec(_run, (DETACH,), "[OPTIONS]")
VERIFY = Spec(_verify, (DETACH,), "[OPTIONS]")
INSPECT = Spec(_inspect, (common.INSPECT_FORMAT,), "[OPTIONS]")
REMOVE = Spec(_remove, (), "")
CANCEL = Spec(_cancel, (Flag("all", "", "Cancel all jobs", "a"),), "[OPTIONS] [JOB]", most=1)
TAKEOVER = Spec(_take_over, (), "")
PASSWORD = Spec(
    _print_password,
    (Flag("identity", "file", "Decrypt with this private key"),),
    "[OPTIONS] FILE",
    least=1,
    most=1,
)
