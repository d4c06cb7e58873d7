"""The grammars of durations and sizes, and the numbers that both have. Pure."""

TEXT_CHARACTERS_MAX = 20_000
DIGITS_MAX = 30
"""More digits are an error before the point, and are ignored after it."""


def scale_number(whole: str, fraction: str, scale: int) -> int | None:
    """Multiply a number, given as ASCII digits, and round down; None if it is too large."""
    whole, fraction = whole.lstrip("0"), fraction[:DIGITS_MAX]
    if len(whole) > DIGITS_MAX:
        return None
    return int(int(whole + fraction or "0") * scale // 10 ** len(fraction))
