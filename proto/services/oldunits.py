"""Rewrites durations and sizes in the narrower grammars of versions below `UNITS_LEVEL`. Pure.

A text that those versions accept stays as it is, and so does an invalid one.
"""

from __future__ import annotations

import math
import re
from collections.abc import Callable, Mapping
from functools import partial

from msgspec.structs import replace

from proto.containers.logdrivers import SIZE_BASE
from proto.objects import ServiceSpec
from proto.objects.replication import REPLICATED_DRIVER
from proto.routing.routes import route_labels
from proto.services.autoscaling import AUTOSCALE
from proto.services.choices import DRAIN_TIMEOUT, PERIODS
from proto.services.updatesteps import UPDATE_STEPS
from proto.units.durations import read_seconds
from proto.units.sizes import read_bytes
from proto.volumes.backuplabels import KEEP_LABEL, LIMIT_LABEL

_Rule = Callable[[str], str]

_OLD_DURATION = r"0|([0-9]+h)?([0-9]+m)?([0-9]+(\.[0-9]+)?s)?([0-9]+ms)?"
_OLD_WINDOW = r"[0-9]{1,6}[smh]"
_OLD_LOG_SIZE = r"(?ai)[0-9]+(\.[0-9]+)?[ ]?[kmgtp]?i?b?"
_OLD_VOLUME_SIZE = r"(?i)[0-9]{1,15}(\.[0-9]{1,9})?[ ]?([kmgt]i?)?b?"


def _rewrite_duration(text: str) -> str:
    if (seconds := read_seconds(text.strip())) is None or re.fullmatch(_OLD_DURATION, text.strip()):
        return text
    for unit, length in (("h", 3600), ("m", 60)):
        if seconds and not seconds % length:
            return f"{seconds / length:.0f}{unit}"
    return f"{seconds:.9f}".rstrip("0").rstrip(".") + "s"


def _rewrite_window(text: str) -> str:
    if (seconds := read_seconds(text)) is None or re.fullmatch(_OLD_WINDOW, text):
        return text
    return f"{math.ceil(seconds)}s"


def _rewrite_size(old: str, base: int, text: str) -> str:
    size = read_bytes(text.strip(), base=base)
    return text if size is None or re.fullmatch(old, text.strip()) else str(size)


def _rewrite_items(prefix: str, rewrite: _Rule, text: str) -> str:
    """Rewrite the values in a list that follow the pattern `prefix`."""
    pattern = rf"(?<![^,\s\ufeff])({prefix})([^,\s\ufeff]+)"
    return re.sub(pattern, lambda item: item[1] + rewrite(item[2]), text)


_ROUTE: _Rule = partial(_rewrite_items, "timeout=", _rewrite_duration)
_SERVICE_LABELS: Mapping[str, _Rule] = {
    **{period.label: _rewrite_duration for period in PERIODS},
    UPDATE_STEPS: partial(_rewrite_items, "", _rewrite_duration),
    AUTOSCALE: partial(_rewrite_items, "up=|down=", _rewrite_window),
}
_WORKER_LABELS: Mapping[str, _Rule] = {DRAIN_TIMEOUT.label: _rewrite_duration}
_VOLUME_LABELS: Mapping[str, _Rule] = {
    KEEP_LABEL: partial(_rewrite_items, r"within\s*=\s*", _rewrite_duration),
    LIMIT_LABEL: _rewrite_duration,
}
_LOG_OPTIONS: Mapping[str, _Rule] = dict.fromkeys(
    ("max-size", "cache-max-size"), partial(_rewrite_size, _OLD_LOG_SIZE, SIZE_BASE)
)
_REPLICATED_OPTIONS: Mapping[str, _Rule] = {
    "size": partial(_rewrite_size, _OLD_VOLUME_SIZE, 1024),
    "interval": _rewrite_duration,
    "max-loss": _rewrite_duration,
}


def _find_rewrites(texts: Mapping[str, str], rules: Mapping[str, _Rule]) -> dict[str, str]:
    rewritten = {key: rewrite(texts[key]) for key, rewrite in rules.items() if key in texts}
    return {key: text for key, text in rewritten.items() if text != texts[key]}


def find_volume_rewrites(labels: Mapping[str, str]) -> dict[str, str]:
    """Return the labels of a volume that older versions cannot read, as they need them."""
    return _find_rewrites(labels, _VOLUME_LABELS)


def find_service_rewrites(spec: ServiceSpec) -> set[tuple[str, str]]:
    """Like `find_volume_rewrites`, for the other labels and the options of a service."""
    rules = {**_SERVICE_LABELS, **dict.fromkeys(route_labels(spec.labels), _ROUTE)}
    found = set(_find_rewrites(spec.labels, rules).items())
    if spec.task.log_driver is not None:
        found.update(_find_rewrites(spec.task.log_driver.options, _LOG_OPTIONS).items())
    for mount in spec.task.container.mounts:
        if mount.volume_driver.name == REPLICATED_DRIVER:
            found.update(_find_rewrites(mount.volume_driver.options, _REPLICATED_OPTIONS).items())
    return found


def rewrite_for_worker(spec: ServiceSpec) -> ServiceSpec:
    """Rewrite the service's labels and log options that a worker reads."""
    if labels := _find_rewrites(spec.labels, _WORKER_LABELS):
        spec = replace(spec, labels={**spec.labels, **labels})
    driver = spec.task.log_driver
    if driver is not None and (options := _find_rewrites(driver.options, _LOG_OPTIONS)):
        driver = replace(driver, options={**driver.options, **options})
        spec = replace(spec, task=replace(spec.task, log_driver=driver))
    return spec
