"""The command `swarm stack refresh`."""

from __future__ import annotations

import sys

from cli.commands.backupjobs import DETACH, follow_jobs
from cli.commands.backups.moments import parse_moment
from cli.errors import CommandError
from cli.parsing.flags import Flag, Flags
from cli.program import Console, Spec
from proto.volumes.backupwire import REFRESH_PATH


def _refresh(console: Console, flags: Flags, arguments: list[str]) -> None:
    stack, *volumes = arguments
    if not flags.text("from"):
        raise CommandError("name the stack whose backups are used, with --from")
    before = max(parse_moment(flags["at"], console.now), 1.0) if "at" in flags else 0.0
    body = {"Stack": stack, "Source": flags.text("from"), "Volumes": volumes, "Before": before}
    plan = console.engine.post(f"{REFRESH_PATH}/plan", body)
    for row in plan["Refills"]:
        console.line(
            f"{row['Volume']} in {row['Collection']} gets the data of {row['Source']} in "
            f"{row['SourceCollection']}, from {row['TakenAt']}."
        )
    for note in plan["Notes"]:
        console.line(f"{note}.")
    console.line(f"Whoever can deploy {stack} can then read that data. The former content is kept.")
    if flags.is_on("dry-run"):
        return
    if not flags.is_on("yes"):
        console.write(f"Replace the data of {stack}? [y/N] ")
        console.flush()
        if sys.stdin.readline().strip().lower() not in {"y", "yes"}:
            raise CommandError("stack refresh has been cancelled")
    # Only what was shown, also if a deployment has added a volume since.
    body["Volumes"] = [row["Volume"] for row in plan["Refills"]]
    jobs = console.engine.post(REFRESH_PATH, body)
    follow_jobs(console, jobs, is_detached=flags.is_on(DETACH.name))


REFRESH = Spec(
    _refresh,
    (
        Flag("at", "string", "Use the state of an age (10m) or a time (14:02) (default: now)"),
        DETACH,
        Flag("dry-run", "", "Only show whose data would land where"),
        Flag("from", "string", "The stack whose backups are used"),
        Flag("yes", "", "Do not prompt for confirmation", "y"),
    ),
    "[OPTIONS] STACK [VOLUME...]",
    least=1,
    most=None,
)
