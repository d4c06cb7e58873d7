"""Rates an advisory by its CVSS vectors and by the words of its publisher. Pure."""

from __future__ import annotations

from collections.abc import Iterable
from functools import lru_cache

from cvss import CVSS2, CVSS3, CVSS4, CVSSError

from proto.images.scanning import SEVERITIES, UNKNOWN

_WORDS = {
    **{word: word for word in SEVERITIES if word != UNKNOWN},
    "unimportant": "negligible",
    "moderate": "medium",
    "important": "high",
}
# Source: CVSS 3.1, "Qualitative Severity Rating Scale".
_THRESHOLDS = ((9.0, "critical"), (7.0, "high"), (4.0, "medium"), (0.1, "low"), (0.0, "negligible"))


def severity_of_words(words: Iterable[object]) -> str:
    """Return the severity that the first known word stands for; "" if none is known."""
    texts = (word.strip(" *").lower() for word in words if isinstance(word, str))
    return next((_WORDS[text] for text in texts if text in _WORDS), "")


def severity_of_score(score: float | None) -> str:
    """Return the severity of a CVSS score; "" for none."""
    return "" if score is None else next(word for least, word in _THRESHOLDS if score >= least)


@lru_cache(16384)
def _base_score(vector: str) -> float | None:
    kind = CVSS4 if vector.startswith("CVSS:4") else CVSS3 if vector.startswith("CVSS:3") else CVSS2
    try:
        return float(kind(vector).base_score)
    except CVSSError:
        return None


def score_of(vectors: Iterable[str]) -> float | None:
    """Return the base score by the newest version of CVSS that has a valid vector."""
    newest_first = sorted(
        (vector.strip() for vector in vectors),
        key=lambda vector: vector[:8] if vector.startswith("CVSS:") else "",
        reverse=True,
    )
    return next((score for score in map(_base_score, newest_first) if score is not None), None)
