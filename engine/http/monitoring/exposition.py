r"""Writes figures in Prometheus's text format, version 0.0.4. Pure.

A label may have a value that a user has chosen. Characters that a terminal obeys are written as
`proto.text` writes them, so that nothing happens to somebody who looks at the page by `curl`.
Source: https://prometheus.io/docs/instrumenting/exposition_formats/
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping

from proto.monitoring.metrics import SECONDS_BOUNDS, Family, Histogram
from proto.text import printable

CONTENT_TYPE = "text/plain; version=0.0.4; charset=utf-8"
VALUE_CHARACTERS_MAX = 200

_INFINITE = "+Inf"


def text_of(families: Iterable[Family]) -> str:
    """Write families; those without a figure are left out."""
    return "".join(line + "\n" for family in families for line in _lines(family))


def _lines(family: Family) -> Iterator[str]:
    if not family.samples:
        return
    name = family.name
    yield f"# HELP {name} {_escaped(family.help)}"
    yield f"# TYPE {name} {family.kind}"
    for sample in family.samples:
        if isinstance(sample.value, Histogram):
            yield from _histogram(name, sample.value, sample.labels)
        else:
            yield f"{name}{_labels(sample.labels)} {_number(sample.value)}"


def _histogram(name: str, histogram: Histogram, labels: Mapping[str, str]) -> Iterator[str]:
    """Write a histogram: each range includes all shorter durations."""
    total = 0
    bounds = (*map(_number, SECONDS_BOUNDS), _INFINITE)
    for bound, count in zip(bounds, histogram.counts, strict=True):
        total += count
        yield f"{name}_bucket{_labels({**labels, 'le': bound})} {total}"
    yield f"{name}_sum{_labels(labels)} {_number(histogram.sum_seconds)}"
    yield f"{name}_count{_labels(labels)} {total}"


def _labels(labels: Mapping[str, str]) -> str:
    if not labels:
        return ""
    pairs = (f'{name}="{_quoted(value)}"' for name, value in labels.items())
    return "{" + ",".join(pairs) + "}"


def _quoted(value: str) -> str:
    return _escaped(printable(value, VALUE_CHARACTERS_MAX)).replace('"', '\\"')


def _escaped(text: str) -> str:
    return text.replace("\\", "\\\\").replace("\n", "\\n")


def _number(value: float) -> str:
    return repr(value) if isinstance(value, int) or not value.is_integer() else str(int(value))
