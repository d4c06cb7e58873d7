"""What a later file, or a service that extends another, takes back from the earlier one. Pure.

Source of `!reset` and `!override`: "Merge and override" in the Compose specification.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator
from enum import Enum, auto
from typing import Any, NamedTuple

from stack.document import Path

_SECTIONS = ("networks", "volumes", "secrets", "configs")
_OBJECT_DEPTH = 2


class Effect(Enum):
    """What a value does to the earlier one."""

    REMOVES = auto()
    """It is tagged `!reset` or `!override`, or it is false, zero or an empty command."""
    NOTHING = auto()
    """It is empty. That is often an unset variable, so the earlier value stays."""


class Override(NamedTuple):
    """A value that cannot be merged, because its long form is empty or it has a tag."""

    path: Path
    effect: Effect


Overrides = dict[Path, list[Override]]
"""The overrides of a file by the first two parts of their paths, such as `services` and a name."""


def take_back(
    earlier: dict[str, Any],
    overrides: Iterable[Override],
    from_env_files: Callable[[str], Collection[str]],
) -> Iterator[Path]:
    """Remove from a manifest what overrides take back; yield the paths of those without effect.

    Args:
        earlier: the manifest, which is changed.
        overrides: those of the later file.
        from_env_files: returns the names of a service's variables that came from its `env_file`.
    """
    for path, effect in overrides:
        parent: Any = earlier
        for key in path[:-1]:
            parent = parent.get(key) if isinstance(parent, dict) else None
        if path[2:-1] == ("extra_hosts",) and parent and effect is Effect.REMOVES:
            parent[:] = [line for line in parent if not line.startswith(f"{path[-1]}:")]
        if not isinstance(parent, dict) or path[-1] not in parent:
            continue
        if effect is Effect.NOTHING:
            yield path
        elif path[0] == "services" and path[2:] in {("environment",), ("env_file",)}:
            _remove_variables(parent, str(path[2]), from_env_files(str(path[1])))
        elif path == ("services",):
            parent["services"] = {}
        else:
            _remove(earlier, path)


def _remove(manifest: dict[str, Any], path: Path) -> None:
    """Remove a value, and the mappings within its object that are empty without it."""
    parents: list[Any] = [manifest]
    for key in path[:-1]:
        parents.append(parents[-1][key])
    depth = len(path) - 1
    del parents[depth][path[depth]]
    # A service is on a network even without settings for it.
    while depth > _OBJECT_DEPTH and not parents[depth] and path[2] != "networks":
        depth -= 1
        del parents[depth][path[depth]]


def _remove_variables(service: dict[str, Any], key: str, from_files: Collection[str]) -> None:
    """Remove `environment` or `env_file`; the variables of both are in the first by now."""
    variables = service.pop("environment", {})
    is_file = key == "env_file"
    kept = {name: value for name, value in variables.items() if (name in from_files) != is_file}
    service.pop(key, None)
    if kept:
        service["environment"] = kept


def losses(earlier: dict[str, Any], later: dict[str, Any]) -> Iterator[str]:
    """Yield what merging drops although the later file does not plainly replace it."""
    for section in _SECTIONS:
        for name, item in later.get(section, {}).items():
            lost = earlier.get(section, {}).get(name, {}).keys() - item.keys()
            is_other_source = section != "networks" and item.keys() & {
                "file",
                "content",
                "environment",
            }
            if lost and not item.get("external") and not is_other_source:
                yield f"{section}.{name} is replaced as a whole, without {', '.join(sorted(lost))}"
    for name, service in later["services"].items():
        for loss in service_losses(earlier["services"].get(name, {}), service):
            yield f"services.{name}.{loss}"


def service_losses(earlier: dict[str, Any], later: dict[str, Any]) -> Iterator[str]:
    """Yield what merging two services drops; each text begins with the key."""
    if "ports" in earlier and "ports" in later:
        ports = [*earlier["ports"], *later["ports"]]
        kept = {port.get("published", 0): port for port in ports}
        for port in ports:
            survivor = kept[port.get("published", 0)]
            protocol = port.get("protocol", "tcp")
            is_replaced = port.get("published") or port.get("target") == survivor.get("target")
            if not is_replaced or protocol != survivor.get("protocol", "tcp"):
                yield (
                    f"ports loses {port.get('target')}/{protocol}, because ports are merged by "
                    "their published number alone: list all of them with !override"
                )
    for key in ("secrets", "configs"):
        for side in (earlier, later) if key in earlier and key in later else ():
            if len({use.get("source") for use in side[key]}) < len(side[key]):
                yield f"{key} keeps one use of each source: list all of them with !override"
    for network, attachment in later.get("networks", {}).items():
        lost = (earlier.get("networks", {}).get(network) or {}).keys() - (attachment or {}).keys()
        if lost:
            yield f"networks.{network} is replaced as a whole, without {', '.join(sorted(lost))}"
