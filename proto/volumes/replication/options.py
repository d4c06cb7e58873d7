"""Reads and writes the options of the driver `replicated`. Pure."""

from __future__ import annotations

from collections.abc import Mapping

from msgspec.structs import replace

from proto.errors import InvalidError
from proto.objects.replication import REPLICATED_OPTIONS, VolumeSettings
from proto.parsing.units.durations import read_seconds
from proto.parsing.units.sizes import read_bytes
from proto.text import did_you_mean, quoted, whole_number
from proto.volumes.replication.leases import LEASE_SECONDS

SIZE_BYTES_MIN, SIZE_BYTES_MAX = 256 << 20, 15 << 40
"""btrfs needs the first, and a file on ext4 has less than 16 TiB."""
COPIES_MAX = 5
INTERVAL_SECONDS_MIN, INTERVAL_SECONDS_MAX = 1.0, 3600.0
LOSS_MARGIN_SECONDS = LEASE_SECONDS + 4.0
"""What a fail-over may lose beyond the interval: the lease, a transfer and an election."""

_MIB = 1 << 20


def parse_settings(
    options: Mapping[str, str], base: VolumeSettings | None = None
) -> VolumeSettings:
    """Return the settings that options give; those that are left out are as in `base`.

    Raises:
        InvalidError: the message names the option.
    """
    for key in sorted(options.keys() - set(REPLICATED_OPTIONS)):
        raise InvalidError(
            f"unknown option {quoted(key)} of the driver replicated, which has "
            f"{', '.join(REPLICATED_OPTIONS)}{did_you_mean(key, REPLICATED_OPTIONS)}"
        )
    texts = {key: text.strip() for key, text in options.items()}
    settings = base or VolumeSettings()
    if "size" in texts:
        settings = replace(settings, size_bytes=_parse_size(texts["size"]))
    if "copies" in texts:
        settings = replace(settings, copies=_parse_copies(texts["copies"]))
    if "interval" in texts:
        settings = replace(settings, interval_seconds=_parse_interval(texts["interval"]))
    if "max-loss" in texts:
        settings = replace(settings, max_loss_seconds=_parse_loss(texts["max-loss"]))
    if not settings.size_bytes:
        raise InvalidError("a replicated volume needs the option size, such as size=20G")
    least = settings.interval_seconds + LOSS_MARGIN_SECONDS
    if settings.max_loss_seconds is not None and settings.max_loss_seconds < least:
        raise InvalidError(
            f"max-loss must be at least {least:g}s with an interval of "
            f"{settings.interval_seconds:g}s: a fail-over could never promise less"
        )
    return settings


def _parse_size(text: str) -> int:
    size = read_bytes(text) or 0
    if not SIZE_BYTES_MIN <= size <= SIZE_BYTES_MAX:
        raise InvalidError(f"invalid size {quoted(text)}: use 256M to 15T, such as 20G")
    return -(-size // _MIB) * _MIB


def _parse_copies(text: str) -> int:
    copies = whole_number(text)
    if copies is None or not 1 <= copies <= COPIES_MAX:
        raise InvalidError(f"invalid copies {quoted(text)}: use 1 to {COPIES_MAX}")
    return copies


def _parse_interval(text: str) -> float:
    seconds = read_seconds(text)
    if seconds is None or not INTERVAL_SECONDS_MIN <= seconds <= INTERVAL_SECONDS_MAX:
        raise InvalidError(f"invalid interval {quoted(text)}: use 1s to 1h, such as 5s")
    return seconds


def _parse_loss(text: str) -> float | None:
    if text in {"", "none"}:
        return None
    seconds = read_seconds(text)
    if seconds is None:
        raise InvalidError(f"invalid max-loss {quoted(text)}: use a duration such as 30s, or none")
    return seconds


def format_settings(settings: VolumeSettings) -> dict[str, str]:
    """Return the options that give some settings."""
    mebibytes, loss = settings.size_bytes // _MIB, settings.max_loss_seconds
    return {
        "size": f"{mebibytes}M" if mebibytes % 1024 else f"{mebibytes // 1024}G",
        "copies": str(settings.copies),
        "interval": f"{settings.interval_seconds:.10g}s",
        **({} if loss is None else {"max-loss": f"{loss:f}".rstrip("0").rstrip(".") + "s"}),
    }
