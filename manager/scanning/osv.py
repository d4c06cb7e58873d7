"""Reads an advisory in the OSV format, and turns what it affects into intervals of keys. Pure.

Source: the OSV schema 1.7, "Evaluation".
"""

from __future__ import annotations

import contextlib
import re
from collections.abc import Iterator
from functools import lru_cache
from typing import NamedTuple

import msgspec

from gotext.durations import parse_instant
from manager.scanning import ecosystems, origins, severity
from manager.scanning.inventory import SYSTEM_KINDS, TEXT_CHARACTERS_MAX
from manager.scanning.versions import HIGHEST, LOWEST, successor
from proto.parsing.json_text import JsonError, decode_json
from proto.text import decode_text, printable

_CVE = re.compile(r"(?:[A-Z]+-)?(CVE-[0-9]{4}-[0-9]{4,19})")
_GENERIC_URL = re.compile(r"pkg:generic/(?:[^@?#]*/)?([^/@?#]+)")


class _Severity(msgspec.Struct):
    type: str = ""
    score: str = ""


class _Package(msgspec.Struct):
    ecosystem: str = ""
    name: str = ""
    purl: str = ""


class _Range(msgspec.Struct):
    type: str = ""
    events: list[dict[str, str]] | None = None


class _Ratings(msgspec.Struct):
    """The fields in which publishers state a severity; they are free to put anything there."""

    severity: object = None
    urgency: object = None
    ubuntu_priority: object = None


class _Affected(msgspec.Struct):
    package: _Package | None = None
    severity: list[_Severity] | None = None
    ranges: list[_Range] | None = None
    versions: list[str] | None = None
    ecosystem_specific: _Ratings | None = None
    database_specific: _Ratings | None = None


class _Record(msgspec.Struct):
    id: str
    modified: str | None = None
    withdrawn: str | None = None
    summary: str | None = None
    details: str | None = None
    aliases: list[str] | None = None
    upstream: list[str] | None = None
    related: list[str] | None = None
    severity: list[_Severity] | None = None
    affected: list[_Affected] | None = None
    database_specific: _Ratings | None = None


class _Subject(msgspec.Struct):
    package: _Package | None = None


class _Identity(msgspec.Struct):
    """What makes a JSON object an advisory, even if the rest is malformed."""

    id: str
    modified: object = None
    withdrawn: object = None
    affected: object = None


class Interval(NamedTuple):
    """The versions of a package whose keys are at least `low` and less than `high`."""

    ecosystem: str
    name: str
    low: bytes
    high: bytes
    fixed: str
    severity: str
    score: float | None


class Advisory(NamedTuple):
    """An advisory; a withdrawn one has no intervals. `names` are its CVEs, or else its ID.

    If it `is_malformed`, `unreadable` has the ecosystem and the name of the packages for which its
    intervals are missing or incomplete, as far as those could be read.
    """

    id: str
    modified_at: float
    names: tuple[str, ...]
    summary: str
    severity: str
    score: float | None
    intervals: tuple[Interval, ...]
    is_malformed: bool = False
    unreadable: tuple[tuple[str, str], ...] = ()


def parse_advisories(data: bytes) -> list[Advisory]:
    """Read a JSON file with an advisory, or with a list of them.

    Raises:
        ValueError: it is something else; the text continues a sentence that begins with its name.
    """
    try:
        text = decode_text(data)
    except ValueError as error:
        raise ValueError(f"cannot be read: {error}") from None
    if not text.strip():
        raise ValueError("is empty")
    is_list = text.lstrip().startswith("[")
    return [
        _read_advisory(part)
        for part in (map(bytes, decode_json(text, list[msgspec.Raw])) if is_list else [text])
    ]


def _read_advisory(text: str | bytes) -> Advisory:
    try:
        record = decode_json(text, _Record)
    except JsonError:
        return _malformed_advisory(decode_json(text, _Identity))
    return _advisory(record)


def _malformed_advisory(found: _Identity) -> Advisory:
    """Return what is known of an advisory with a field of the wrong type."""
    modified = found.modified if isinstance(found.modified, str) else None
    advisory = _advisory(_Record(found.id, modified))
    if found.withdrawn:
        return advisory
    subjects = []
    for entry in found.affected if isinstance(found.affected, list) else ():
        with contextlib.suppress(msgspec.ValidationError):  # The advisory is reported in any case.
            subjects.append(_subject_of(msgspec.convert(entry, _Subject).package))
    return advisory._replace(is_malformed=True, unreadable=tuple(filter(None, subjects)))


def _advisory(record: _Record) -> Advisory:
    if not record.id.strip():
        raise ValueError("has an advisory without an ID")
    unreadable: list[tuple[str, str]] = []
    intervals = [] if record.withdrawn else [*_intervals(record, unreadable)]
    summary = (record.summary or record.details or "").strip().partition("\n")[0]
    own_id = printable(record.id.strip(), TEXT_CHARACTERS_MAX)
    names = _cves(own_id) or _cves(*record.aliases or ()) or _cves(*record.upstream or ())
    if not names and any(_kind(row.ecosystem) in SYSTEM_KINDS for row in intervals):
        names = _cves(*record.related or ())  # Distributions used it before `upstream` existed.
    return Advisory(
        own_id,
        parse_instant((record.modified or "").strip()) or 0.0,
        names or (own_id,),
        printable(summary, TEXT_CHARACTERS_MAX),
        *_rating(record, _Affected(), is_distribution=False),
        tuple(dict.fromkeys(intervals)),
        is_malformed=bool(unreadable),
        unreadable=tuple(unreadable),
    )


def _cves(*names: str) -> tuple[str, ...]:
    matches = (_CVE.fullmatch(name.strip()) for name in names)
    return tuple(sorted({match[1] for match in matches if match is not None}))


def _kind(ecosystem: str) -> str:
    return ecosystems.KINDS[ecosystems.family_of(ecosystem)]


def _rating(
    record: _Record, affected: _Affected, *, is_distribution: bool
) -> tuple[str, float | None]:
    """Return the severity and the score. A distribution knows best what holds for its build."""
    given = affected.severity or record.severity or []
    score = severity.score_of(row.score for row in given if row.type.startswith("CVSS"))
    words: list[object] = [row.score for row in given]
    for fields in (
        affected.ecosystem_specific,
        affected.database_specific,
        record.database_specific,
    ):
        words += () if fields is None else (fields.urgency, fields.ubuntu_priority, fields.severity)
    if is_distribution:
        words.append((record.summary or "").partition(":")[0])  # "Important: curl security update"
    if record.id.startswith("MAL-"):  # The package is malware.
        words.append("critical")
    stated, computed = severity.severity_of_words(words), severity.severity_of_score(score)
    return (stated or computed if is_distribution else computed or stated), score


@lru_cache(65536)
def _key(kind: str, version: str) -> bytes:
    return ecosystems.KEYS[kind](version.strip()[:TEXT_CHARACTERS_MAX])


def _subject_of(package: _Package | None) -> tuple[str, str] | None:
    """Return the ecosystem and the name of a package; None if no image is matched against it."""
    package = package or _Package()
    ecosystem, name = ecosystems.of_advisory(package.ecosystem), package.name.strip()
    if not ecosystem and (generic := _GENERIC_URL.match(package.purl)):
        ecosystem, name = ecosystems.GENERIC, generic[1]
    if not ecosystem or not name or origins.is_kernel(_kind(ecosystem), name):
        return None
    return ecosystem, ecosystems.package_name(_kind(ecosystem), name)


def _intervals(record: _Record, unreadable: list[tuple[str, str]]) -> Iterator[Interval]:
    """Yield the intervals, and add the packages with a malformed range to `unreadable`."""
    for affected in record.affected or ():
        if (subject := _subject_of(affected.package)) is None:
            continue
        ecosystem, name = subject
        kind = _kind(ecosystem)
        rating = _rating(record, affected, is_distribution=kind in SYSTEM_KINDS)
        ranges = [row for row in affected.ranges or () if row.type.strip().upper() != "GIT"]
        if not all(map(_is_well_formed, ranges)):
            unreadable.append(subject)
        bounds = [found for row in filter(_is_well_formed, ranges) for found in _bounds(kind, row)]
        if (LOWEST, HIGHEST, "") not in bounds:
            listed = (_key(kind, version) for version in affected.versions or ())
            bounds += [
                (key, successor(key), "")
                for key in listed
                if not any(low <= key < high for low, high, _ in bounds)
            ]
        yield from (Interval(ecosystem, name, *found, *rating) for found in bounds)


def _is_well_formed(given: _Range) -> bool:
    names = {name for event in given.events or () for name in event}
    return "introduced" in names and names <= {"introduced", "fixed", "last_affected", "limit"}


def _events(kind: str, given: _Range) -> list[tuple[bytes, bool, str]]:
    """Return the key of each event, whether an interval starts there, and any fixed version."""
    events: list[tuple[bytes, bool, str]] = []
    for name, version in (pair for event in given.events or () for pair in event.items()):
        key = _key(kind, version)
        if name == "introduced":
            events.append((LOWEST if version.strip() == "0" else key, True, ""))
        elif name == "fixed":
            events.append((key, False, printable(version.strip(), TEXT_CHARACTERS_MAX)))
        elif name == "last_affected":
            events.append((successor(key), False, ""))
    # The sort is stable, so that a version that is introduced and fixed at once is not affected.
    return sorted(events, key=lambda event: event[0])


def _bounds(kind: str, given: _Range) -> Iterator[tuple[bytes, bytes, str]]:
    """Yield the lower and upper key and the fixed version of each interval in a range."""
    low = None
    for key, is_start, fixed in _events(kind, given):
        if is_start:
            low = key if low is None else low
        elif low is not None:
            yield low, key, fixed
            low = None
    if low is not None:
        yield low, HIGHEST, ""
