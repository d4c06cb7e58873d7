"""Finds the `VOLUME`s of an image that take data away from a named mount above them. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence

from proto.objects import Mount
from proto.parsing.names import clean_target
from proto.text import printable

_CHARACTERS_MAX = 200


def list_named_mounts(mounts: Iterable[Mount]) -> list[Mount]:
    """Return the mounts in which a user expects data to stay."""
    return [m for m in mounts if m.source and m.may_keep_writes]


def describe_shadowing(mounts: Sequence[Mount], image_volumes: Iterable[str]) -> Iterator[str]:
    """Yield a warning for each `VOLUME` without a mount whose nearest mount above is named."""
    by_target = {clean_target(mount.target): mount for mount in mounts}
    for path in sorted({clean_target(path) for path in image_volumes} - by_target.keys()):
        above = max((t for t in by_target if path.startswith(f"{t}/")), key=len, default="")
        for mount in list_named_mounts([by_target[above]] if above else []):
            shown, source = (printable(text, _CHARACTERS_MAX) for text in (path, mount.source))
            yield (
                f"its image has a VOLUME at {shown}, so the data there goes to a volume of its "
                f"own, and not to {source}: mount {source} at {shown}"
            )
