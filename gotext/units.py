"""Writes sizes and reads numbers of CPUs in the forms of Docker's client. Pure.

Sizes have binary units for resources ("512MiB") and decimal units for images ("1.23GB").
"""

from __future__ import annotations

import re

from proto.errors import InvalidError

_RATIONAL = re.compile(r"[-+0-9./]{1,50}(?:[eE][-+]?[0-9]{1,2})?")
NANO = 1_000_000_000


def parse_nano_cpus(text: str) -> int:
    """Read a number of CPUs ("1.5", "1/2"), and return it in billionths.

    Raises:
        InvalidError: the text is no number of CPUs. The message is that of Docker's client.
    """
    from fractions import Fraction  # noqa: PLC0415 -- most commands do not need it

    try:
        # A number such as 1e999999999 would fill the memory.
        value = Fraction(text if _RATIONAL.fullmatch(text) else "") * NANO
    except ValueError, ZeroDivisionError:
        raise InvalidError(f"failed to parse {text} as a rational number") from None
    if value.denominator != 1:
        raise InvalidError("value is too precise")
    return int(value)


def _significant(value: float, digits: int) -> str:
    """Write a number with so many significant digits and no trailing zeros, as Go's `%.4g` does."""
    return f"{value:.{digits}g}"


def _scaled(size: float, base: float, units: tuple[str, ...]) -> tuple[float, str]:
    at = 0
    while size >= base and at < len(units) - 1:
        size /= base
        at += 1
    return size, units[at]


def human_size(size: float, digits: int = 4) -> str:
    """Write a size in decimal units: "192MB", "1.23GB"."""
    value, unit = _scaled(size, 1000.0, ("B", "kB", "MB", "GB", "TB", "PB", "EB"))
    return _significant(value, digits) + unit


def binary_size(size: float) -> str:
    """Write a size in binary units: "512MiB", "7.675GiB"."""
    value, unit = _scaled(size, 1024.0, ("B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"))
    return _significant(value, 4) + unit
