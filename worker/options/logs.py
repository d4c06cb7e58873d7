"""Converts the log driver of a container and its options for the runtime. Pure."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from gotext import template
from proto.containers.logdrivers import log_settings_of
from proto.objects import Driver
from worker.runtime.api import JsonLogLimits, LogConfig, LogOrigin


def log_of(
    driver: Driver | None,
    env: Sequence[str] = (),
    labels: Mapping[str, str] | None = None,
    tag_fields: Mapping[str, str] | None = None,
) -> LogConfig:
    """Convert the log driver and its options, for a container with these variables and labels.

    The option `tag` is a template, which can use `tag_fields`.

    The monitor cannot shorten the file that it writes. So if one file is to be kept, there are two
    of half its size. Otherwise the newest lines would be lost when the file is replaced.

    Raises:
        InvalidError: this node does not support the driver or an option.
    """
    settings = log_settings_of(driver)
    details = settings.details(env, labels or {})
    known = dict(tag_fields or {})
    tag = known.get("ID", "")
    if settings.tag:
        tag = template.expand(settings.tag, template.Struct(known), template.Budget())
        details = tuple(sorted({**dict(details), "tag": tag}.items()))
    max_bytes, files_max = settings.max_bytes, settings.files_max
    if max_bytes and files_max == 1:
        max_bytes, files_max = max(1, max_bytes // 2), 2
    origin = LogOrigin(
        tag=tag,
        container_name=known.get("Name", ""),
        image_name=known.get("ImageName", ""),
        image_id=known.get("ImageFullID", ""),
    )
    return LogConfig(
        driver=settings.driver,
        target=settings.target,
        origin=origin if settings.target else None,
        max_bytes=max_bytes,
        files_max=files_max,
        details=details,
        options=driver.options if driver else {},
        json=JsonLogLimits(max_bytes=settings.max_bytes, files_max=settings.files_max)
        if settings.is_json
        else None,
    )
