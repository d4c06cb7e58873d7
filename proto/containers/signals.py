"""The names and numbers of signals, as users write them. Pure."""

from __future__ import annotations

import re
import signal

# Source: signal(7); the numbers are Linux's.
SIGNAL_MAX = 64
_SIGNAL = re.compile(
    r"(?P<number>\d{1,3})|(?:SIG)?(?:RTMIN\+(?P<min>\d{1,2})|RTMAX-(?P<max>\d{1,2})|(?P<name>[A-Z0-9]+))",
    re.ASCII,
)


def parse_signal(text: str) -> int:
    """Return the number of "SIGTERM", "TERM", "SIGRTMIN+3" or "15".

    Raises:
        ValueError: the signal does not exist.
    """
    match = _SIGNAL.fullmatch(text.upper())
    number = 0
    if match is None:
        number = 0
    elif match["number"]:
        number = int(match["number"])
    elif match["min"]:
        number = signal.SIGRTMIN + int(match["min"])
    elif match["max"]:
        number = signal.SIGRTMAX - int(match["max"])
    elif f"SIG{match['name']}" in signal.Signals.__members__:
        number = int(signal.Signals[f"SIG{match['name']}"])
    if not 0 < number <= SIGNAL_MAX:
        raise ValueError(f"invalid signal: {text}")
    return number


def is_signal(text: str) -> bool:
    """Tell whether a text names a signal."""
    try:
        parse_signal(text)
    except ValueError:
        return False
    return True
