"""The command `swarm backup-target drill`."""

from __future__ import annotations

import base64
import hashlib

from cli.commands.backupjobs import DETACH, follow_jobs, warn_of_omitted
from cli.errors import CommandError
from cli.files.backupfile import BackupHeader, by_identity
from cli.files.contentfile import given_text
from cli.parsing.flags import Flag, Flags
from cli.program import Console, Spec
from proto.monitoring.checks import some_of
from proto.volumes.backupwire import TARGET_PATH


def _prove_key(console: Console, identity: str) -> None:
    """Open the key of each record here; nothing of the private key is sent."""
    keys, errors = console.engine.post(f"{TARGET_PATH}/keys"), dict[str, str]()
    for name, text in keys["Wrapped"].items():
        try:
            key = by_identity(BackupHeader("x25519", base64.b64decode(text)), identity)
        except CommandError as error:
            errors[name] = str(error)
            continue
        if hashlib.sha256(key).hexdigest() != keys["Digest"]:
            errors[name] = "the records belong to another cluster"
    if len(errors) == len(keys["Wrapped"]):
        reason = next(iter(errors.values()), "none is readable")
        raise CommandError(f"the private key opens no record in the target: {reason}")
    if errors:
        raise CommandError(
            f"the private key does not open the records of {some_of(sorted(errors))}: if it is "
            "that of the last --recipient, run swarm backup-target verify, which writes them again"
        )
    console.line("The private key opens all records.")


def _drill(console: Console, flags: Flags, arguments: list[str]) -> None:
    if "identity" in flags:
        _prove_key(console, given_text(flags["identity"]))
    coverage = console.engine.post(f"{TARGET_PATH}/drill", {"Volumes": arguments})
    if arguments:
        warn_of_omitted(console)
    for line in coverage["Excluded"]:
        console.warn(f"WARNING: not backed up: {line}")
    for line in coverage["Unknown"]:
        console.warn(f"WARNING: {line}")
    follow_jobs(console, coverage["Jobs"], is_detached=flags.is_on(DETACH.name))
    if coverage["Unknown"]:
        raise CommandError("not all volumes were drilled: see the warnings above")
    if "identity" not in flags and not arguments:
        console.line("The private key was not tested: add --identity FILE.")


DRILL = Spec(
    _drill,
    (DETACH, Flag("identity", "file", "Also prove this private key, which stays on the client")),
    "[OPTIONS] [VOLUME...]",
    most=None,
)
