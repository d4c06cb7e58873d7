"""The values in `INTERNAL_LIMITS.md` are those of the source's constants.

Each row names its constants in a comment, as `module:NAME`, one for each number in its cell.
"""

import pkgutil
import re

import pytest

from tests.support.packages import ROOT

UNITS = {
    "KiB": 1 << 10,
    "MiB": 1 << 20,
    "GiB": 1 << 30,
    "minute": 60,
    "hour": 3600,
    "day": 86_400,
}
ROWS = [
    line
    for line in (ROOT / "INTERNAL_LIMITS.md").read_text().splitlines()
    if line.startswith("| ") and not line.startswith("| What |")
]


def numbers_in(text):
    """Return the numbers in a cell, in bytes, seconds or as they are."""
    found = re.findall(rf"(\d[\d,.]*)(?: ({'|'.join(UNITS)}))?", text)
    return [float(digits.replace(",", "")) * UNITS.get(unit, 1) for digits, unit in found]


def is_limit(constant, number):
    """Tell whether a constant is this number, or a pattern for names of up to this length."""
    if isinstance(constant, re.Pattern):
        longest = "a" * int(number)
        return bool(constant.fullmatch(longest)) and not constant.fullmatch(f"{longest}a")
    return constant == number


@pytest.mark.capability("documented limits")
def test_each_limit_equals_its_constant():
    """A row without a constant fails too."""
    assert len(ROWS) > 100
    wrong = []
    for row in ROWS:
        cell = re.fullmatch(r"(.*) <!-- (.*) -->", row.split(" | ")[1])
        assert cell, f"this row names no constant: {row}"
        for number, name in zip(numbers_in(cell[1]), cell[2].split(), strict=True):
            constant = pkgutil.resolve_name(name)
            if not is_limit(constant, number):
                wrong.append(f"{name} is {constant}, but the page says {cell[1]}")
    assert wrong == []


@pytest.mark.parametrize(
    ("text", "numbers"),
    [("1,000 KiB", [1_024_000]), ("0.1 s to 2 hours", [0.1, 7200]), ("5 per second", [5])],
)
def test_numbers_are_read_with_their_units(text, numbers):
    """Ranges have two."""
    assert numbers_in(text) == numbers
