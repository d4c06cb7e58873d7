"""Writes the configuration of a built image, and reads the cache that one carries. Pure.

The member `RECIPES` lists, for each layer, the digest of all that led to it: the base image, the
operations, and the contents of the context. `--cache-from` compares these with a new build's.

Source: OCI image specification, "Image Configuration"; the images of BuildKit 0.13.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from datetime import UTC, datetime

import msgspec

from proto.errors import InvalidError
from proto.text import quoted
from worker.build.plan import HISTORY_COMMENT, Stage
from worker.images.formats.config import TIME_SECONDS_MAX, RawHistory, RawImage
from worker.images.formats.gojson import decode_like_go

RECIPES = "swarm.build.cache.v1"


class _WithRecipes(msgspec.Struct):
    recipes: list[str] = msgspec.field(name=RECIPES, default_factory=list)


def source_date_epoch(build_args: Mapping[str, str]) -> int | None:
    """Return the time that a build argument fixes.

    Raises:
        InvalidError: it is not a number of seconds.
    """
    text = build_args.get("SOURCE_DATE_EPOCH", "")
    if not text:
        return None
    if not (text.isascii() and text.isdigit()) or float(text) > TIME_SECONDS_MAX:
        raise InvalidError(
            f"invalid SOURCE_DATE_EPOCH {quoted(text)}: use seconds since 1970, such as 1700000000"
        )
    return int(float(text))


def timestamp(seconds: float) -> str:
    """Write a time as Go does: RFC 3339 without trailing zeros."""
    text = datetime.fromtimestamp(seconds, UTC).strftime("%Y-%m-%dT%H:%M:%S.%f")
    return text.rstrip("0").removesuffix(".") + "Z"


def recipes_of(config: bytes) -> list[str]:
    """Return the recipes of an image's layers; an image of another builder has none."""
    try:
        return msgspec.json.decode(config, type=_WithRecipes).recipes
    except msgspec.MsgspecError, UnicodeDecodeError:
        return []


def history_of(config: bytes) -> list[RawHistory]:
    """Return an image's history, with exactly one entry that is not empty for each layer."""
    raw = decode_like_go(config, RawImage, lists_from_text=("Cmd", "Entrypoint"))
    left = len((raw.rootfs.diff_ids if raw.rootfs else None) or ())
    history = raw.history or []
    for entry in history:
        entry.empty_layer = entry.empty_layer or not left
        left -= not entry.empty_layer
    return history + [RawHistory(created=raw.created)] * left


def image_config(
    *,
    base_history: Sequence[RawHistory],
    stages: Sequence[Stage],
    layers: Sequence[tuple[str, str]],
    recipes: Sequence[str],
    epoch: int | None,
) -> bytes:
    """Return the configuration of an image. It has no time but those of its layers, or `epoch`.

    Args:
        base_history: the history of the image on which the first stage is based.
        stages: the target, after the stages on which it is based.
        layers: the diff ID and the time of creation of each layer.
        recipes: those of the first layers; "" for the base image's.
        epoch: the time for everything that the build has added.
    """
    steps = [step for stage in stages for step in stage.steps]
    times = [created for _, created in layers[sum(not e.empty_layer for e in base_history) :]]
    if epoch is not None:
        times = [timestamp(epoch)] * (len(times) + 1)
    history = list(base_history)
    # An instruction without a layer has the time of the one before it, or of the first.
    created = times[0] if times else next((e.created for e in history[::-1] if e.created), None)
    upcoming = iter(times)
    for step in steps:
        if step.operation is not None:
            created = next(upcoming)
        if step.created_by or step.operation is not None:
            entry = RawHistory(created, step.created_by, None, HISTORY_COMMENT)
            history.append(msgspec.structs.replace(entry, empty_layer=step.operation is None))
    target = stages[-1]
    document = {
        "architecture": target.platform.architecture,
        "author": target.author,
        "config": target.config,
        "created": created,
        "history": history,
        "os": target.platform.os,
        "rootfs": {"type": "layers", "diff_ids": [diff_id for diff_id, _ in layers]},
        "variant": target.platform.variant,
        RECIPES: recipes if any(recipes) else None,
    }
    kept = {name: value for name, value in document.items() if value or name == "config"}
    return msgspec.json.encode(kept, order="deterministic")
