"""The commands of `swarm registry storage`."""

from __future__ import annotations

import time
from typing import Any

from cli.commands import common
from cli.errors import CommandError, DaemonError
from cli.output.views import inspect
from cli.parsing.flags import Flag, Flags
from cli.program import Console, Spec
from cli.signin.prompts import pem_in, read_secret_key
from gotext.units import binary_size
from proto.images.storenames import STORAGE_PATH
from proto.parsing.units.sizes import parse_bytes

STALLED_SECONDS_MAX = 60.0
"""How long a command waits for a move that has a problem and makes no progress."""

_POLL_SECONDS = 0.25
_LINE_SECONDS = 2.0
_MEMBERS = {
    "endpoint": "Endpoint",
    "bucket": "Bucket",
    "region": "Region",
    "prefix": "Prefix",
    "access-key": "AccessKey",
    "virtual-hosted": "VirtualHosted",
    "cache-size": "CacheSize",
}
_DETACH = Flag("detach", "", "Do not wait for the move", "d")


def _location(bucket: Any) -> str:
    return "/".join(filter(None, (f"s3://{bucket['Bucket']}", bucket["Prefix"], bucket["Folder"])))


def _progress(found: Any) -> str:
    return (
        f"{found['ImagesDone']} of {found['Images']} images, "
        f"{binary_size(found['SizeDone'])} of {binary_size(found['Size'])}"
    )


def _state(found: Any) -> str:
    if found["State"] == "moving":
        target = "the bucket" if found["Type"] == "s3" else "the managers' disks"
        return f"moving to {target}: {_progress(found)}"
    return "deleting the objects in the bucket" if found["State"] == "cleaning" else "ready"


def _inspect(console: Console, flags: Flags, _arguments: list[str]) -> None:
    found, form = console.engine.get(STORAGE_PATH), flags.text("format")
    if form:
        console.write(inspect([found], form, {}))
        return
    rows = [("Storage", found["Type"]), ("State", _state(found))]
    rows += [("Content", f"{found['Images']} images, {binary_size(found['Size'])}")]
    if bucket := found["S3"]:
        rows += [("Location", _location(bucket)), ("Endpoint", bucket["Endpoint"])]
        rows += [("Region", bucket["Region"]), ("Access key", bucket["AccessKey"])]
        rows += [("Cache size", binary_size(bucket["CacheSize"]))]
        if bucket["IsRestored"]:
            rows += [("Restored", "no object is deleted until swarm registry storage set s3")]
    for label, value in rows + [("Problem", problem) for problem in found["Problems"]]:
        console.line(f"{label + ':':<12}{value}")


def _follow(console: Console, kind: str) -> Any:
    """Show the progress of a move until it has ended; a manager may fail meanwhile."""
    shown, shown_at, problems = "", -_LINE_SECONDS, list[str]()
    state, advanced_at = "", console.monotonic
    while True:
        try:
            found = console.engine.get(STORAGE_PATH)
        except DaemonError as error:
            raise CommandError(
                f"{error}; the move goes on: see swarm registry storage inspect"
            ) from error
        if found["Type"] != kind:
            raise CommandError("another command has reversed the move")
        if found["State"] == "ready":
            return found
        if state != _state(found) or not found["Problems"]:
            state, advanced_at = _state(found), console.monotonic
        if state != shown and console.monotonic - shown_at >= _LINE_SECONDS:
            shown, shown_at = state, console.monotonic
            console.line(state[0].upper() + state[1:])
            console.flush()
        for problem in found["Problems"]:
            if problem not in problems:
                problems.append(problem)
                console.warn(f"WARNING: {problem}")
        if console.monotonic - advanced_at >= STALLED_SECONDS_MAX:
            raise CommandError(
                f"the move is held up: {'; '.join(found['Problems'])}. It goes on by itself when "
                "that is fixed: see swarm registry storage inspect"
            )
        time.sleep(_POLL_SECONDS)


def _move(console: Console, flags: Flags, kind: str) -> None:
    if flags.is_on("detach"):
        console.line("The images move in the background: see swarm registry storage inspect.")
        return
    found = _follow(console, kind)
    place = f"in {_location(found['S3'])}" if kind == "s3" else "on the managers' disks"
    console.line(f"Images are stored {place} ({_progress(found)}).")


def _set_s3(console: Console, flags: Flags, _arguments: list[str]) -> None:
    body = {member: flags[name] for name, member in _MEMBERS.items() if name in flags}
    body["SecretKey"] = read_secret_key(flags)
    if "ca-file" in flags:
        body["CertificateAuthority"] = flags["ca-file"] and pem_in(flags["ca-file"])
    console.engine.post(f"{STORAGE_PATH}/s3", body)
    _move(console, flags, "s3")


def _set_local(console: Console, flags: Flags, _arguments: list[str]) -> None:
    query = {"force": "1" if flags.is_on("force") else None}
    console.engine.post(f"{STORAGE_PATH}/local", query=query)
    _move(console, flags, "local")


INSPECT = Spec(_inspect, (common.INSPECT_FORMAT,), "[OPTIONS]")
SET_S3 = Spec(
    _set_s3,
    (
        Flag("access-key", "string", "ID of the access key"),
        Flag("bucket", "string", "Name of an existing bucket"),
        Flag("ca-file", "string", "PEM file with the endpoint's CAs (default: the managers' own)"),
        Flag(
            "cache-size",
            "bytes",
            "How much of the bucket each manager keeps on its disk (default 1GiB)",
            parse=parse_bytes,
        ),
        _DETACH,
        Flag("endpoint", "string", "URL of the service, such as https://s3.example.com"),
        Flag("prefix", "string", "Beginning of the keys of all objects"),
        Flag("region", "string", "Region of the bucket (default us-east-1)"),
        Flag("secret-key-file", "string", "Read the secret key from a file"),
        Flag("secret-key-stdin", "", "Read the secret key from standard input"),
        Flag("virtual-hosted", "", "Put the bucket's name into the host of URLs, not their path"),
    ),
    "[OPTIONS]",
)
SET_LOCAL = Spec(
    _set_local,
    (
        _DETACH,
        Flag("force", "", "Forget the bucket at once; images that only it has are lost", "f"),
    ),
    "[OPTIONS]",
)
