"""Reads and creates configurations of images: JSON of the OCI image specification. Pure.

The digest of a configuration's bytes is the image's ID. So the configuration of a received image is
stored as it came, and never written anew from the parsed values. New configurations are only
created for imported file systems.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Mapping, Sequence
from datetime import UTC, datetime
from typing import override

import msgspec

from proto.errors import InvalidError
from proto.ids import ImageID
from proto.images.platform import (
    Architecture,
    architecture_of,
    is_known_architecture,
    is_known_os,
    os_of,
)
from proto.images.references import is_digest
from proto.objects import HEALTH_NS_MIN, HealthConfig
from proto.parsing.json_text import JsonError, decode_json
from proto.text import quoted
from worker.images.api import HistoryEntry, ImageConfig
from worker.images.formats.gojson import decode_like_go

# The last second of the year 9999, the latest time that RFC 3339 and Python can express.
TIME_SECONDS_MAX = 253_402_300_799.0
_INT64_MAX = (1 << 63) - 1
# Source: System V ABI for AMD64, "Micro-Architecture Levels"; the names are those of Linux.
_AMD64_LEVELS = {
    "v2": ("cx16", "lahf_lm", "popcnt", "pni", "sse4_1", "sse4_2", "ssse3"),
    "v3": ("avx", "avx2", "bmi1", "bmi2", "f16c", "fma", "abm", "movbe", "xsave"),
    "v4": ("avx512f", "avx512bw", "avx512cd", "avx512dq", "avx512vl"),
}
_TIME = re.compile(r"(\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d)(?:\.(\d+))?(Z|[+-]\d\d:\d\d)")


class ImagePlatform(msgspec.Struct, frozen=True):
    """The platform for which an image was built."""

    os: str
    architecture: str
    variant: str = ""

    @override
    def __str__(self) -> str:
        """Write the platform in the form of the option `--platform`."""
        return "/".join(part for part in (self.os, self.architecture, self.variant) if part)

    @property
    def machine(self) -> Architecture:
        """The architecture by Go's name."""
        return architecture_of(self.architecture, self.variant)

    def runs(self, program: ImagePlatform) -> bool:
        """Tell whether a machine of this platform can run programs for another one."""
        return os_of(self.os) == os_of(program.os) and self.machine.runs(program.machine)


class RawHealth(msgspec.Struct, rename="pascal", omit_defaults=True):
    """A health check, as in the JSON; durations are in nanoseconds."""

    test: list[str] | None = None
    interval: int = 0
    timeout: int = 0
    start_period: int = 0
    start_interval: int = 0
    retries: int = 0


class RawConfig(msgspec.Struct, rename="pascal", omit_defaults=True):
    """The settings for containers, as in the JSON; Docker writes `null` for empty members."""

    user: str | None = None
    exposed_ports: dict[str, msgspec.Raw | dict[str, str] | None] | None = None
    env: list[str] | None = None
    entrypoint: list[str] | None = None
    cmd: list[str] | None = None
    volumes: dict[str, msgspec.Raw | dict[str, str] | None] | None = None
    working_dir: str | None = None
    labels: dict[str, str] | None = None
    stop_signal: str | None = None
    healthcheck: RawHealth | None = None
    on_build: list[str] | None = None


class RawHistory(msgspec.Struct, omit_defaults=True):
    """An entry of the history, as in the JSON."""

    created: str | None = None
    created_by: str | None = None
    author: str | None = None
    comment: str | None = None
    empty_layer: bool = False


class RawRootFS(msgspec.Struct):
    """The list of layers, as in the JSON."""

    type: str = "layers"
    diff_ids: list[str] | None = None


class RawImage(msgspec.Struct, omit_defaults=True):
    """A whole configuration, as in the JSON."""

    architecture: str = ""
    os: str = ""
    variant: str | None = None
    created: str | None = None
    author: str | None = None
    comment: str | None = None
    config: RawConfig | None = None
    rootfs: RawRootFS | None = None
    history: list[RawHistory] | None = None


class Parsed(msgspec.Struct, frozen=True, kw_only=True):
    """The values of a configuration that this node uses."""

    id: ImageID
    config: ImageConfig
    platform: ImagePlatform
    author: str
    comment: str
    created: float
    diff_ids: tuple[str, ...]
    history: tuple[HistoryEntry, ...]


def digest_of(data: bytes) -> str:
    """Return the digest `sha256:…` of a small amount of data; this blocks."""
    return "sha256:" + hashlib.sha256(data).hexdigest()


def parse_config(data: bytes, what: str, *, is_stored: bool = False) -> Parsed:
    """Read a configuration blob, as Docker reads it; see `_raw_image` for `is_stored`.

    Raises:
        InvalidError: the blob is not a configuration; the message names `what`.
    """
    try:
        raw = _raw_image(data, is_stored=is_stored)
    except JsonError as error:
        raise InvalidError(f"the configuration of {what} cannot be read: it {error}") from error
    diff_ids = tuple((raw.rootfs.diff_ids if raw.rootfs else None) or ())
    for diff_id in diff_ids:
        if not is_digest(diff_id):
            shown = quoted(diff_id)
            raise InvalidError(f"the configuration of {what} has the wrong layer ID {shown}")
    return Parsed(
        id=ImageID(digest_of(data)),
        config=_image_config(raw.config or RawConfig()),
        platform=ImagePlatform(raw.os, raw.architecture, raw.variant or ""),
        author=raw.author or "",
        comment=raw.comment or "",
        created=seconds_of(raw.created),
        diff_ids=diff_ids,
        history=tuple(_history(entry) for entry in raw.history or ()),
    )


def _raw_image(data: bytes, *, is_stored: bool) -> RawImage:
    try:
        return decode_like_go(data, RawImage, lists_from_text=("Cmd", "Entrypoint"))
    except JsonError:
        if not is_stored:
            raise
        # Older versions ignored members in another case, also those with a value of a wrong type.
        return decode_json(data, RawImage)


def image_with_rootfs(
    *,
    diff_id: str,
    config: RawConfig,
    platform: ImagePlatform,
    now: float,
    message: str,
    author: str = "",
    base: bytes | None = None,
    command: str = "",
) -> bytes:
    """Create the configuration of an image with one new layer, made at `now` (wall clock).

    Args:
        diff_id: the digest of the layer.
        config: the settings for containers.
        platform: the platform of the files.
        now: seconds since the epoch.
        message: a comment for the history.
        author: who has made the image; "" for nobody.
        base: the configuration of the image below; None if there is no other layer.
        command: what has made the layer, for the history.
    """
    created = rfc3339(now)
    below = RawImage() if base is None else _raw_image(base, is_stored=True)
    layers = (below.rootfs.diff_ids if below.rootfs is not None else None) or []
    return msgspec.json.encode(
        RawImage(
            architecture=platform.architecture,
            os=platform.os,
            variant=platform.variant or None,
            created=created,
            comment=message or None,
            config=config,
            author=author or None,
            rootfs=RawRootFS(diff_ids=[*layers, diff_id]),
            history=[
                *(below.history or []),
                RawHistory(
                    created=created,
                    created_by=command or None,
                    comment=message or None,
                    author=author or None,
                ),
            ],
        )
    )


def chain_ids(diff_ids: Sequence[str]) -> list[str]:
    """Return the chain ID of each layer, which identifies it together with all layers below.

    Source: OCI image specification, "Layer ChainID".
    """
    chains: list[str] = []
    for diff_id in diff_ids:
        chain = diff_id if not chains else digest_of(f"{chains[-1]} {diff_id}".encode())
        chains.append(chain)
    return chains


def host_platform(machine: str) -> ImagePlatform:
    """Return the platform of a machine by its kernel's name (`uname -m`)."""
    return ImagePlatform("linux", *architecture_of(machine))


def with_cpu_variant(host: ImagePlatform, flags: frozenset[str]) -> ImagePlatform:
    """Add the level of an amd64 processor to its platform, by the flags in /proc/cpuinfo."""
    if host.architecture != "amd64" or host.variant:
        return host
    variant = "v1"
    for level, needed in _AMD64_LEVELS.items():
        if not flags.issuperset(needed):
            break
        variant = level
    return ImagePlatform(host.os, host.architecture, variant)


def parse_platform(text: str, default: ImagePlatform) -> ImagePlatform:
    """Read a platform: `os[/architecture[/variant]]` or an architecture alone; "" is the default.

    Raises:
        InvalidError: the text has another form, or an unknown operating system or architecture.
    """
    if not text:
        return default
    parts = text.lower().split("/")
    if len(parts) > 3 or not all(re.fullmatch(r"[a-z0-9_.-]+", part) for part in parts):  # noqa: PLR2004 -- os, architecture, variant
        raise InvalidError(f'invalid platform "{text}": expected os[/architecture[/variant]]')
    if len(parts) == 1 and not is_known_os(os_of(parts[0])):
        parts.insert(0, "linux")
    system = os_of(parts[0])
    if len(parts) == 1:
        return ImagePlatform(system, default.architecture, default.variant)
    architecture = architecture_of(*parts[1:])
    if not is_known_os(system) or not is_known_architecture(architecture.name):
        raise InvalidError(
            f'invalid platform "{text}": unknown operating system or architecture; use a value '
            "such as linux/arm64"
        )
    return ImagePlatform(system, *architecture)


def seconds_of(text: str | None) -> float:
    """Read an RFC 3339 time as seconds since the epoch; 0 if it is missing or not valid."""
    match = _TIME.fullmatch(text or "")
    if match is None:
        return 0.0
    whole, fraction, zone = match.groups()
    try:
        moment = datetime.fromisoformat(whole + ("+00:00" if zone == "Z" else zone))
    except ValueError:
        return 0.0
    seconds = moment.timestamp() + float(f"0.{fraction or 0}")
    # Go's zero time, in the year 1, means that there is no time. With its zone, a time may also lie
    # after the year 9999.
    return min(max(seconds, 0.0), TIME_SECONDS_MAX)


def rfc3339(seconds: float) -> str:
    """Write seconds since the epoch as an RFC 3339 time."""
    return datetime.fromtimestamp(seconds, UTC).strftime("%Y-%m-%dT%H:%M:%S.%fZ")


def _image_config(raw: RawConfig) -> ImageConfig:
    labels: Mapping[str, str] = raw.labels or {}
    return ImageConfig(
        entrypoint=tuple(raw.entrypoint or ()),
        cmd=tuple(raw.cmd or ()),
        env=tuple(raw.env or ()),
        working_dir=raw.working_dir or "",
        user=raw.user or "",
        labels=labels,
        exposed_ports=tuple(sorted(raw.exposed_ports or ())),
        # Docker takes a relative one from the root.
        volumes=tuple(sorted("/" + path.removeprefix("/") for path in raw.volumes or ())),
        stop_signal=raw.stop_signal or "",
        healthcheck=_health(raw.healthcheck),
    )


def _health(raw: RawHealth | None) -> HealthConfig | None:
    if raw is None:
        return None
    return HealthConfig(
        test=tuple(raw.test or ()),
        interval_ns=_health_ns(raw.interval),
        timeout_ns=_health_ns(raw.timeout),
        retries=min(max(raw.retries, 0), _INT64_MAX),
        start_period_ns=_health_ns(raw.start_period),
        start_interval_ns=_health_ns(raw.start_interval),
    )


def _health_ns(value: int) -> int:
    """Return a duration of a health check, raised to the shortest that services may have.

    Negative durations count as not set. A builder would refuse these values, but an existing image
    must not be refused for them.
    """
    return 0 if value <= 0 else min(max(value, HEALTH_NS_MIN), _INT64_MAX)


def _history(raw: RawHistory) -> HistoryEntry:
    return HistoryEntry(
        created=seconds_of(raw.created),
        created_by=raw.created_by or "",
        comment=raw.comment or "",
        author=raw.author or "",
        empty_layer=raw.empty_layer,
    )
