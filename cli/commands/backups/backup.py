"""The commands `swarm backup`, `backup-key`, `restore` and `rejoin`."""

from __future__ import annotations

import contextlib
import itertools
import json
import os
import secrets
import signal
import sys
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from getpass import getpass
from pathlib import Path
from typing import BinaryIO

from cli.commands.backups.access import ACCESS_FLAGS
from cli.commands.backups.recovery import restore_from_target
from cli.commands.clusters.cluster import ADDRESSES, LISTEN_DEFAULT
from cli.connection.transport import Query
from cli.errors import CommandError, DaemonError
from cli.files import backupdirectory, backupfile
from cli.files.contentfile import STDIN, given_text
from cli.files.privatefile import write_private
from cli.formats.restore import images_report, restore_report
from cli.parsing.flags import Flag, Flags, unsigned
from cli.program import Console, Spec
from cli.specs.clusterspec import availability
from proto.images.storenames import STORE_PATH
from proto.text import system_reason
from proto.volumes.backups import BACKUP_KEY_BYTES, BACKUP_KEY_HEADER

_REASON_CHARACTERS_MAX = 300
_Protect = Callable[[bytes], backupfile.BackupHeader]
"""Encrypts the key of a backup's body for its reader."""


def _passphrase(flags: Flags, *, is_new: bool) -> str:
    """Read the passphrase from its file, or ask for it; for a new one twice."""
    if "passphrase-file" in flags:
        passphrase = given_text(flags.text("passphrase-file")).rstrip("\r\n")
    elif sys.stdin.isatty():
        passphrase = getpass("Backup passphrase: ")
        if is_new and getpass("Confirm passphrase: ") != passphrase:
            raise CommandError("the passphrases do not match; no backup was written")
    else:
        other = ", or a public key with --recipient FILE" if is_new else ""
        raise CommandError(f"specify the backup passphrase with --passphrase-file FILE{other}")
    if not passphrase.strip():
        raise CommandError(
            "the passphrase must not be empty: it protects all secrets in the cluster"
        )
    return passphrase


def _write(name: str, data: bytes | Iterable[bytes]) -> None:
    path = Path(name)
    if path.exists() and not path.is_file():
        raise CommandError(
            f"{name} is not a regular file: specify a file, or - for standard output"
        )
    try:
        write_private(path, data)
    except OSError as error:
        raise CommandError(f"cannot write {name}: {system_reason(error)}") from error


def _refuse_other_file(name: str) -> None:
    """Keep a slip of the hand from replacing a file, such as the key of all backups."""
    if name != STDIN and Path(name).is_file():
        with _opened(name) as file:
            if not backupfile.may_be_replaced(file.read(backupfile.HEADER_BYTES_MAX)):
                raise CommandError(f"{name} exists and is not a backup: choose another name")


def _includes_images(flags: Flags) -> bool:
    """Without a quorum, the managers that have an image may be gone."""
    return bool(flags.get("images", not flags.is_on("stale")))


def _backup(console: Console, flags: Flags, arguments: list[str]) -> None:
    (name,) = arguments
    if "recipient" in flags and "passphrase-file" in flags:
        raise CommandError("specify either --recipient or --passphrase-file, not both")
    if name == STDIN and console.is_terminal:
        raise CommandError(
            "refusing to write a backup to a terminal: specify a file, or redirect the output"
        )
    if "keep" in flags and (name == STDIN or flags["keep"] < 1):
        raise CommandError("--keep requires a number of 1 or more, and a directory")
    if "keep" not in flags:
        _refuse_other_file(name)
    if "recipient" in flags:
        protect = partial(backupfile.for_recipient, public_pem=given_text(flags.text("recipient")))
    else:
        protect = partial(backupfile.for_passphrase, passphrase=_passphrase(flags, is_new=True))
    has_images = _includes_images(flags)
    query = {"consistency": "stale" if flags.is_on("stale") else None}
    if "keep" in flags:
        try:
            with backupdirectory.lock_directory(Path(name)):
                _add_to_directory(console, flags, Path(name), protect, query)
        except OSError as error:
            raise CommandError(f"cannot write to {name}: {system_reason(error)}") from error
        return
    if has_images:
        _warn_of_missing_images(console, query)
    pieces = _request_backup(console, protect, query, has_images=has_images)
    if name == STDIN:
        sys.stdout.buffer.writelines(pieces)
        sys.stdout.buffer.flush()
    else:
        _write(name, pieces)
        _report_written(console, name, has_images=has_images)
    _confirm_backup(console, query, is_scheduled=False)


def _confirm_backup(console: Console, query: Query, *, is_scheduled: bool) -> None:
    """Tell the cluster of a backup that is stored."""
    if query.get("consistency") == "stale":
        return
    try:
        console.engine.post(
            "/backup/v1/confirm", query={"scheduled": "1" if is_scheduled else None}
        )
    except DaemonError as error:
        console.warn(f"WARNING: the cluster has not recorded this backup: {error.reason}")


def _request_backup(
    console: Console, protect: _Protect, query: Query, *, has_images: bool
) -> Iterator[bytes]:
    """Return the content of a new backup, once the daemon has begun to send it."""
    key = secrets.token_bytes(BACKUP_KEY_BYTES)
    header = protect(key)._replace(has_images=has_images)
    body = console.engine.stream(
        "POST",
        "/backup/v1/create",
        {**query, "images": "1" if has_images else None},
        headers={BACKUP_KEY_HEADER: key.hex()},
    )
    first = next(body, b"")  # If the daemon refuses, nothing is written.
    return itertools.chain((header.line(), first), body)


def _report_written(console: Console, name: str, *, has_images: bool) -> None:
    lacking = "volume data, nor images that are" if has_images else "images or volume data"
    outside = " outside the cluster's image store" if has_images else ""
    console.line(f"Backup written to {name}. It does not include {lacking}{outside}.")


def _add_to_directory(
    console: Console, flags: Flags, directory: Path, protect: _Protect, query: Query
) -> None:
    """Write a backup, without images if they fail, and then delete the oldest ones."""
    path = directory / backupdirectory.backup_name(console.now)
    # The new one stays even if the clock was set back.
    older = [other for other in backupdirectory.list_backups(directory) if other != path]
    has_images, reason, superseded = _includes_images(flags), "", list[Path]()
    if has_images:
        try:
            superseded = _write_with_images(console, path, older, protect, query)
        except (CommandError, DaemonError) as error:
            has_images = False
            reason = error.reason if isinstance(error, DaemonError) else error.message
    if not has_images:
        query = {**query, "scheduled": "1", "omitted": reason[:_REASON_CHARACTERS_MAX] or None}
        _write(str(path), _request_backup(console, protect, query, has_images=False))
    _report_written(console, str(path), has_images=has_images)
    _confirm_backup(console, query, is_scheduled=True)
    if reason:
        console.warn(f"WARNING: the cluster's images are not in this backup: {reason}")
    past = [other for other in older if not backupdirectory.is_from_future(other, console.now)]
    for expired in past[flags["keep"] - 1 :]:
        expired.unlink()
        console.line(f"Removed {expired}")
    for other in filter(Path.exists, superseded):
        backupdirectory.remove_images(other)


def _write_with_images(
    console: Console, path: Path, older: list[Path], protect: _Protect, query: Query
) -> list[Path]:
    """Write a backup with images; return the older ones that need theirs no longer."""
    superseded = list(filter(backupdirectory.image_bytes, older))
    if _warn_of_missing_images(console, query):
        superseded = superseded[:-1]  # The oldest may have the only copy.
    room = backupdirectory.spare_bytes(path.parent)
    room += sum(map(backupdirectory.image_bytes, superseded))

    def give_up(_number: int, _frame: object) -> None:
        raise CommandError("it was stopped, or has timed out")

    # After a timeout of the systemd unit there is still time to back up the state.
    former = signal.signal(signal.SIGTERM, give_up)
    try:
        query = {**query, "room": str(max(room, 0))}
        pieces = _request_backup(console, protect, query, has_images=True)
        _write(str(path), backupdirectory.within_spare_space(pieces, path.parent, superseded))
    finally:
        signal.signal(signal.SIGTERM, former)
    return superseded


def _warn_of_missing_images(console: Console, query: Query) -> bool:
    """Name the images that no manager has; return whether there are any."""
    images = console.engine.get(f"{STORE_PATH}/images", query)
    missing = [image for image in images if not image["Copies"] and not image.get("InBucket")]
    for image in missing:
        name = f"{image['LastName']}@{image['Digest']}"
        console.warn(f"WARNING: no manager has the image {name}, so the backup lacks it")
    return bool(missing)


def _backup_key(console: Console, _flags: Flags, arguments: list[str]) -> None:
    names = (arguments[0], f"{arguments[0]}.pub")
    for name in filter(os.path.lexists, names):
        raise CommandError(
            f"{name} already exists, and existing backups may depend on it: choose another name"
        )
    for name, pem in zip(names, backupfile.new_key_pair(), strict=True):
        _write(name, pem)
    console.line(
        f"Wrote the private key {names[0]} and the public key {names[1]}.\n"
        f"For daily backups with volumes: swarm backup-target set TARGET --recipient {names[1]}\n"
        f"For a file without volumes: swarm backup --recipient {names[1]} FILE\n"
        f"Keep {names[0]} outside the cluster: swarm restore --identity {names[0]} FILE"
    )


def _opened(name: str) -> contextlib.AbstractContextManager[BinaryIO]:
    try:
        return contextlib.nullcontext(sys.stdin.buffer) if name == STDIN else Path(name).open("rb")
    except OSError as error:
        raise CommandError(f"open {name}: {system_reason(error)}") from error


def _key_of(header: backupfile.BackupHeader, flags: Flags) -> bytes:
    if header.method == "x25519":
        if "identity" not in flags:
            raise CommandError(
                "this backup is encrypted with a key: specify it with --identity FILE"
            )
        return backupfile.by_identity(header, given_text(flags.text("identity")))
    if "identity" in flags:
        raise CommandError("this backup is encrypted with a passphrase: omit --identity")
    return backupfile.by_passphrase(header, _passphrase(flags, is_new=False))


def _restore(console: Console, flags: Flags, arguments: list[str]) -> None:
    if bool(arguments) == ("from" in flags):
        raise CommandError("specify either the FILE of a backup, or a backup target with --from")
    if "from" in flags:
        restore_from_target(console, flags)
        return
    for flag in (flag for flag in _FROM_TARGET if flag.name in flags):
        raise CommandError(f"--{flag.name} is only for a restore with --from")
    (name,) = arguments
    if name == STDIN and STDIN in {flags.text("identity"), flags.text("passphrase-file")}:
        raise CommandError(
            "cannot read both the backup and its key from standard input: specify a file"
        )
    query = {
        "ListenAddr": flags.get("listen-addr", LISTEN_DEFAULT),
        "AdvertiseAddr": flags.text("advertise-addr"),
        "DataPathAddr": flags.text("data-path-addr"),
        "Availability": availability(flags),
        "Ignore": ",".join(flags.many("ignore")),
    }
    with _opened(name) as file:
        header = backupfile.read_header(file.readline(backupfile.HEADER_BYTES_MAX))
        key = _key_of(header, flags)
        if header.has_images:
            query["images"] = "1"
        parts = console.engine.stream(
            "POST", "/backup/v1/restore", query, upload=file, headers={BACKUP_KEY_HEADER: key.hex()}
        )
        answer = json.loads(b"".join(parts))
    node = console.engine.get(f"/nodes/{answer['NodeID']}")
    console.write(restore_report(answer, node["ManagerStatus"]["Addr"]))
    if answer.get("Images"):
        console.write(images_report(answer["Images"], is_included=header.has_images))


def _rejoin(console: Console, flags: Flags, arguments: list[str]) -> None:
    query = {flag.name.replace("-", "_"): flags.text(flag.name) for flag in _NEW_ADDRESSES}
    console.engine.post("/backup/v1/rejoin", query={"address": "".join(arguments), **query})
    console.line("This node rejoined its swarm.")


_NEW_ADDRESSES = (
    Flag("advertise-addr", "string", 'New advertised address (format: "<ip|interface>[:port]")'),
    Flag(
        "data-path-addr", "string", 'New address for container traffic (format: "<ip|interface>")'
    ),
    Flag("listen-addr", "string", 'New listen address (format: "<ip|interface>[:port]")'),
)
_PASSPHRASE = Flag(
    "passphrase-file", "file", "Read the passphrase from a file (- for STDIN) instead of prompting"
)
_FROM_TARGET = (
    Flag("from", "string", "Restore the state, the images and the volumes from a backup target"),
    Flag("dry-run", "", "With --from: only print the plan"),
    Flag("keep-node", "list", "With --from: a node that still has its volumes", many=True),
    Flag("no-images", "", "With --from: leave out the images of the cluster's store"),
    Flag("state", "string", "With --from: the ID of an earlier state, as --dry-run lists them"),
    Flag("trial", "", "With --from: restore a copy while the original cluster runs"),
    Flag("allow-outbound", "", "With --trial: let tasks and the proxy reach other machines"),
    *ACCESS_FLAGS,
)
BACKUP = Spec(
    _backup,
    (
        Flag("images", "", "Include the cluster's image store (default true, except with --stale)"),
        Flag(
            "keep",
            "uint",
            "Treat FILE as a directory: add a backup, and keep this many, the newest with images",
            parse=unsigned,
        ),
        _PASSPHRASE,
        Flag("recipient", "file", "Encrypt with this public key (see swarm backup-key)"),
        Flag("stale", "", "Back up this manager's state even if it has no quorum"),
    ),
    "[OPTIONS] FILE",
    least=1,
    most=1,
)
BACKUP_KEY = Spec(_backup_key, (), "FILE", least=1, most=1)
RESTORE = Spec(
    _restore,
    (
        *ADDRESSES,
        Flag("identity", "file", "Decrypt with this private key"),
        Flag(
            "ignore",
            "list",
            "Continue even if a former manager responds at this IP:PORT",
            many=True,
        ),
        _PASSPHRASE,
        *_FROM_TARGET,
    ),
    "[OPTIONS] [FILE]",
    most=1,
)
REJOIN = Spec(_rejoin, _NEW_ADDRESSES, "[OPTIONS] [HOST:PORT]", most=1)
