"""Durations as users type them."""

import pytest

from cli.parsing.flags import decimal, signed, unsigned
from proto.errors import InvalidError
from proto.parsing.units.durations import DURATION_MAX, parse_duration, parse_seconds
from proto.text import whole_number

MANY = 5_000 * "9"


@pytest.mark.parametrize(
    ("text", "nanoseconds"),
    [
        ("1h30m", 5_400_000_000_000),
        ("-1.5s", -1_500_000_000),
        ("0", 0),
        (f"{DURATION_MAX}ns", DURATION_MAX),
        (f"{5_000 * '0'}1ns", 1),
        (f"0.{MANY}s", 999_999_999),
    ],
)
def test_a_duration_in_go_s_form(text, nanoseconds):
    """However many digits it has."""
    assert nanoseconds == parse_duration(text)


@pytest.mark.parametrize(
    ("text", "sentence"),
    [
        ("99y", 'time: unknown unit "y" in duration "99y"'),
        ("5", 'time: missing unit in duration "5"'),
        ("\u0661s", "invalid duration"),
        ("nan", "invalid duration"),
        (f"{DURATION_MAX + 1}ns", "invalid duration"),
        (f"{MANY}s", "invalid duration"),
    ],
)
def test_a_wrong_duration_is_refused(text, sentence):
    """With Go's message, which quotes only the beginning of a long text."""
    with pytest.raises(InvalidError) as caught:
        parse_duration(text)
    assert sentence in caught.value.message
    assert len(caught.value.message) < 500


@pytest.mark.parametrize(
    ("text", "seconds"),
    [("30d", 30 * 86_400), ("1d12h", 129_600), ("5m", 300), ("99999999d", 99_999_999 * 86_400)],
)
def test_the_expiry_of_a_client_may_have_days(text, seconds):
    """Even very many; the manager says how many are too many."""
    assert seconds == parse_seconds(text)


def test_numbers_of_thousands_of_digits_are_refused():
    """Python raises another exception for them."""
    assert whole_number(MANY) is None
    with pytest.raises(InvalidError):
        parse_seconds(f"{MANY}d")
    for read in (signed, unsigned, decimal):
        with pytest.raises(InvalidError):
            read(MANY)
    with pytest.raises(InvalidError):
        decimal("nan")
