"""The key `build` of a service, as far as loading and merging files concerns it. Pure.

It is checked only for services that are built, since files with any value in an unused `build`
have always been deployed.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from stack.schema.values import (
    Reader,
    Spot,
    anything,
    fields,
    flag,
    ignored,
    items,
    pairs,
    size,
    text,
    texts,
    word_or_none,
)

_MAPPINGS = ("additional_contexts", "args", "labels", "ssh")
_LISTS = ("cache_from", "secrets", "tags")
_NOT_BY_BUILDER = "the builder does not support it"
_NO_PRIVILEGES = "a build gets no privileges on the node"
_SECRET = fields(
    {
        "source": text,
        "target": text,
        **dict.fromkeys(("uid", "gid", "mode"), ignored(anything, "set it in RUN --mount")),
    },
    required=("source",),
)


def is_built(service: Mapping[str, Any], *, everything: bool = False) -> bool:
    """Tell whether a deployment builds a service; `everything` is the flag --build."""
    is_asked = everything or service.get("pull_policy") == "build"
    return "build" in service and (is_asked or not service.get("image"))


def is_remote(context: str) -> bool:
    """Tell whether a context is a URL, an image or another service, and not a directory."""
    return "://" in context or context.startswith(("git@", "service:"))


def long_form(value: Any, _spot: Spot) -> Any:
    """Return a value in the form that can be merged; one that is not valid stays as it is."""
    if isinstance(value, str) or value == {}:
        return {"context": str(value or ".")}
    if not isinstance(value, dict):
        return value
    found = dict(value)
    for key in _MAPPINGS:
        listed = found.get(key)
        if isinstance(listed, list) and all(isinstance(item, str) for item in listed):
            parts = (item.partition("=") for item in listed)
            found[key] = {name: content if mark else None for name, mark, content in parts}
    return found


def merged_builds(earlier: Any, later: Any) -> Any:
    """Merge two long forms."""
    if not isinstance(earlier, dict) or not isinstance(later, dict):
        return later
    found = earlier | later
    for key in earlier.keys() & later.keys():
        kind = dict if key in _MAPPINGS else list if key in _LISTS else None
        if kind and isinstance(earlier[key], kind) and isinstance(later[key], kind):
            found[key] = earlier[key] | later[key] if kind is dict else earlier[key] + later[key]
    return found


def with_absolute_paths(build: Any, absolute: Callable[[str], str], *, is_whole: bool) -> Any:
    """Resolve the directories of a long form; unless it extends another, the default one too."""
    if not isinstance(build, dict):
        return build

    def resolved(path: Any) -> Any:
        return absolute(path) if isinstance(path, str) and not is_remote(path) else path

    found = dict(build)
    if is_whole or "context" in found:
        found["context"] = resolved(found.get("context", "."))
    if isinstance(named := found.get("additional_contexts"), dict):
        found["additional_contexts"] = {name: resolved(path) for name, path in named.items()}
    return found


def _secret(value: Any, spot: Spot) -> Any:
    return (
        {"source": str(value)} if isinstance(value, str) else {"source": ""} | _SECRET(value, spot)
    )


def checked_build(hosts: Reader) -> Reader:
    """Return the reader that checks a long form; `hosts` reads `extra_hosts`."""
    read = fields(
        {
            **dict.fromkeys(("context", "dockerfile", "dockerfile_inline", "network"), text),
            **dict.fromkeys(("cache_from", "platforms", "tags"), texts),
            **dict.fromkeys(("args", "ssh"), pairs("=", word_or_none, missing=None)),
            **dict.fromkeys(("no_cache", "pull"), flag),
            **dict.fromkeys(
                ("cache_to", "isolation", "provenance", "sbom", "ulimits"),
                ignored(anything, _NOT_BY_BUILDER),
            ),
            **dict.fromkeys(("entitlements", "privileged"), ignored(anything, _NO_PRIVILEGES)),
            "additional_contexts": pairs("=", text),
            "extra_hosts": hosts,
            "labels": pairs("="),
            "secrets": items(_secret),
            "shm_size": size,
            "target": text,
        }
    )

    def check(value: Any, spot: Spot) -> dict[str, Any]:
        found: dict[str, Any] = read(value, spot)
        if "dockerfile" in found and "dockerfile_inline" in found:
            raise spot.wrong("has dockerfile and dockerfile_inline, which are mutually exclusive")
        return found

    return check
