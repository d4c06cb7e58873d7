"""Gives the services of a manifest the images that another stack runs. Pure.

An image does not tell which arguments its earlier stages had. So each built service has a label
with a digest of each, and an image is taken over only if the labels agree.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from proto.errors import InvalidError

ARGUMENTS_LABEL = "swarm.build.arguments"
_UNSETTLED = frozenset({"updating", "paused", "rollback_started", "rollback_paused"})


def format_arguments(settings: Mapping[str, Any], dockerfile: str | None) -> str:
    """Return the label for a build. Arguments that its Dockerfile lacks change nothing."""
    words = None if dockerfile is None else set(re.findall(r"\w+", dockerfile))
    given = {k: v for k, v in settings["args"].items() if words is None or k in words}
    given |= {"--target": settings["target"]} if settings.get("target") else {}
    digests = {k: hashlib.sha256(v.encode(errors="surrogateescape")) for k, v in given.items()}
    return ",".join(f"{key}={digest.hexdigest()[:12]}" for key, digest in sorted(digests.items()))


def take_images(manifest: Mapping[str, Any], stack: str, running: Sequence[Any]) -> dict[str, Any]:
    """Return a manifest whose builds are planned, with the images of `stack`'s services.

    Raises:
        InvalidError: with a line for each service whose image cannot be taken.
    """
    if not running:
        raise InvalidError(f"nothing found in stack: {stack}")
    others = {row["Spec"]["Name"].removeprefix(f"{stack}_"): row for row in running}
    services = manifest["services"]
    problems = [
        f"service {name}: {problem}"
        for name, keys in services.items()
        for problem in _compare(keys, stack, others.get(name))
    ]
    if problems:
        raise InvalidError("\n".join(problems))
    images = {
        name: others[name]["Spec"]["TaskTemplate"]["ContainerSpec"]["Image"] for name in services
    }
    return {
        **manifest,
        "services": {n: keys | {"image": images[n]} for n, keys in services.items()},
    }


def _compare(keys: Mapping[str, Any], stack: str, other: Any) -> Iterator[str]:
    if other is None:
        yield f"stack {stack} has no such service"
        return
    if (other.get("UpdateStatus") or {}).get("State") in _UNSETTLED:
        yield f"its update in stack {stack} has not ended, so it is unclear which image runs"
    labels = (keys.get("deploy", {}).get("labels") or {}, other["Spec"].get("Labels") or {})
    own, theirs = (set(found.get(ARGUMENTS_LABEL, "").split(",")) - {""} for found in labels)
    if names := sorted({entry.partition("=")[0] for entry in own ^ theirs}):
        yield (
            f"its image in stack {stack} was built with another {', '.join(names)}: build it for "
            "this stack, or let the program read that value when it starts"
        )
