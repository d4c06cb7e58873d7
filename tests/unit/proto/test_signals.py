"""The names of signals."""

import pytest

from proto.containers.signals import parse_signal


@pytest.mark.parametrize(
    ("text", "number"),
    [("SIGTERM", 15), ("term", 15), ("9", 9), ("SIGRTMIN+3", 37), ("RTMAX-1", 63), ("RTMIN", 34)],
)
def test_signals(text: str, number: int):
    """All spellings that Docker takes."""
    assert parse_signal(text) == number


@pytest.mark.parametrize("text", ["", "0", "NOPE", "-9", "65", "SIGRTMIN+x", "TERM+1", "RTMAX+1"])
def test_no_signals(text: str):
    """What is no signal is refused by name."""
    with pytest.raises(ValueError, match=r"^invalid signal: "):
        parse_signal(text)
