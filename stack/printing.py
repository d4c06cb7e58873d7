"""Writes a manifest as a compose file, in the long form. Pure."""

from __future__ import annotations

from typing import Any, override

import yaml

from stack.compose_mode import IS_COMPOSE, PROJECT_MOUNT
from stack.document import plain_value

_FIRST = ("version", "name", "services", "networks", "volumes", "secrets", "configs")


def plain(manifest: dict[str, Any]) -> dict[str, Any]:
    """Return a manifest in the structure of a compose file, with services sorted by name."""
    services = {name: _service(manifest["services"][name]) for name in sorted(manifest["services"])}
    found = {**manifest, "services": services}
    return {
        key: found[key]
        for key in (*_FIRST, *sorted(found.keys() - {*_FIRST, IS_COMPOSE}))
        if found.get(key) or key == "services" or key.startswith("x-")
    }


def to_yaml(manifest: dict[str, Any], *, is_expanded: bool = True, is_ascii: bool = False) -> str:
    """Write a manifest as YAML that can be read again.

    Dollar signs are doubled for that, unless they still stand for variables. With `is_ascii`,
    other characters are escaped.
    """
    found = plain(manifest)
    return dump_yaml(_doubled(found) if is_expanded else found, is_ascii=is_ascii)


def dump_yaml(value: Any, *, is_ascii: bool = False) -> str:
    """Write a value so that `document.py` reads it as it is."""
    text: str = yaml.dump(
        value, Dumper=_Dumper, sort_keys=False, allow_unicode=not is_ascii, width=1000
    )
    return text


class _Dumper(yaml.CSafeDumper):
    """A YAML writer that quotes texts which `document.py` would read as another type."""

    @override
    def ignore_aliases(self, data: Any) -> bool:
        """Write all values in full, as people do not expect anchors and aliases."""
        return True


def _text(dumper: _Dumper, value: str) -> yaml.ScalarNode:
    style = "|" if "\n" in value else None if isinstance(plain_value(value), str) else '"'
    return dumper.represent_scalar("tag:yaml.org,2002:str", value, style=style)


_Dumper.add_representer(str, _text)


def _service(service: dict[str, Any]) -> dict[str, Any]:
    found = dict(service)
    dependencies = service.get("depends_on")
    if dependencies:
        found["depends_on"] = (
            {name: {"condition": word} if word else {} for name, word in dependencies.items()}
            if any(dependencies.values())
            else list(dependencies)
        )
    if "volumes" in service:
        found["volumes"] = [
            volume | {"type": "bind"} if volume.get("type") == PROJECT_MOUNT else volume
            for volume in service["volumes"]
        ]
    if "env_file" in service:
        found["env_file"] = [
            {"path": file["path"], "required": False} if file.get("required") else file["path"]
            for file in service["env_file"]
        ]
    return {name: found[name] for name in sorted(found)}


def _doubled(value: Any) -> Any:
    if isinstance(value, str):
        return value.replace("$", "$$")
    if isinstance(value, dict):
        return {key: _doubled(item) for key, item in value.items()}
    return [_doubled(item) for item in value] if isinstance(value, list) else value
