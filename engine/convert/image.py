"""Converts images to JSON. Pure."""

from __future__ import annotations

from collections.abc import Iterable

from engine.convert.common import Json, compact
from engine.schema.write import to_json
from gotext.timestamps import rfc3339
from proto.objects import StandaloneSpec
from worker.images.api import Deletion, Image, ImageConfig
from worker.images.formats.config import RawConfig, RawHealth

MISSING_ID = "<missing>"


def image_summary_to_json(image: Image, *, containers: int = -1, shared_bytes: int = -1) -> Json:
    """Convert an image for `docker image ls`; -1 means that a number was not determined."""
    return {
        "Containers": containers,
        "Created": int(image.created),
        "Id": image.id,
        "Labels": dict(image.config.labels),
        "ParentId": image.parent,
        "RepoDigests": list(image.repo_digests),
        "RepoTags": list(image.repo_tags),
        "SharedSize": shared_bytes,
        "Size": image.size_bytes,
    }


def image_to_json(image: Image, driver: str) -> Json:
    """Convert an image for `docker image inspect`; `driver` is the name of the storage driver."""
    members: Json = {
        "Id": image.id,
        "RepoTags": list(image.repo_tags),
        "RepoDigests": list(image.repo_digests),
        "Created": rfc3339(image.created),
        **compact({"Parent": image.parent, "Comment": image.comment, "Author": image.author}),
        "Config": config_to_json(image.config),
        "Architecture": image.architecture,
        "Os": image.os,
        "Size": image.size_bytes,
        "GraphDriver": {"Data": _driver_data(image), "Name": driver},
        "RootFS": {"Type": "layers", "Layers": list(image.diff_ids)},
        "Metadata": {"LastTagTime": "0001-01-01T00:00:00Z"},
    }
    if image.variant:
        members["Variant"] = image.variant
    return members


def _driver_data(image: Image) -> Json:
    if not image.layer_dirs:
        return {}
    *lower, upper = image.layer_dirs
    # An image is never mounted by itself, so it has no directories for that.
    data = {"UpperDir": upper, "MergedDir": "", "WorkDir": ""}
    if lower:
        data["LowerDir"] = ":".join(reversed(lower))
    return data


def config_to_json(config: ImageConfig) -> Json:
    """Convert the settings with which an image's containers run."""
    members = compact(
        {
            "Env": list(config.env),
            "Cmd": list(config.cmd),
            "Entrypoint": list(config.entrypoint),
            "User": config.user,
            "WorkingDir": config.working_dir,
            "Labels": dict(config.labels),
            "Volumes": {path: {} for path in config.volumes},
            "ExposedPorts": {port: {} for port in config.exposed_ports},
            "StopSignal": config.stop_signal,
        }
    )
    if config.healthcheck is not None:
        members["Healthcheck"] = to_json(config.healthcheck)
    return members


def history_to_json(image: Image, ancestors: Iterable[Image] = ()) -> list[Json]:
    """Convert an image's history, newest entry first.

    Args:
        image: the image.
        ancestors: those of its parents that are known. The newest entry of each image has its ID
            and tags, the others have none.
    """
    lines: list[Json] = [
        {
            "Comment": entry.comment,
            "Created": int(entry.created),
            "CreatedBy": entry.created_by,
            "Id": MISSING_ID,
            "Size": entry.size_bytes,
            "Tags": None,
        }
        for entry in reversed(image.history)
    ]
    for one in (image, *ancestors):
        if 0 < len(one.history) <= len(lines):
            line = lines[len(lines) - len(one.history)]
            line["Id"] = one.id
            line["Tags"] = list(one.repo_tags) or None
    return lines


def deleted_to_json(deleted: Iterable[Deletion]) -> list[Json]:
    """Convert the names and images that a removal has removed, in order."""
    return [compact({"Untagged": one.untagged, "Deleted": one.deleted}) for one in deleted]


def image_config_of(spec: StandaloneSpec) -> RawConfig:
    """Return the settings that an image of a container gives to its containers."""
    check = spec.healthcheck
    return RawConfig(
        user=spec.user or None,
        exposed_ports={port: {} for port in spec.exposed_ports} or None,
        env=list(spec.env) or None,
        entrypoint=list(spec.entrypoint) or None,
        cmd=list(spec.command) or None,
        volumes={path: {} for path in spec.volumes} or None,
        working_dir=spec.working_dir or None,
        labels=dict(spec.labels) or None,
        stop_signal=spec.stop_signal or None,
        healthcheck=None
        if check is None
        else RawHealth(
            test=list(check.test),
            interval=check.interval_ns,
            timeout=check.timeout_ns,
            start_period=check.start_period_ns,
            start_interval=check.start_interval_ns,
            retries=check.retries,
        ),
    )
