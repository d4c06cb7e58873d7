"""Checks and completes a file's top-level networks, volumes, secrets and configs. Pure."""

from __future__ import annotations

import posixpath
from typing import Any, NamedTuple

from proto.errors import InvalidError
from proto.text import quoted
from stack.schema.mounts import absolute
from stack.schema.restrictions import find_network_restriction
from stack.schema.values import Spot
from stack.variables.interpolation import SecretVariableError, Variables


class Definitions(NamedTuple):
    """What the definitions in the files of one directory may refer to."""

    directory: str
    home: str
    variables: Variables

    def settle(self, found: dict[str, Any], top: Spot) -> None:
        """Set the names of external objects, and the absolute paths of files."""
        for section in ("networks", "volumes", "secrets", "configs"):
            for name, item in found.get(section, {}).items():
                spot = top.at(section).at(name)
                try:
                    self._settle_object(section, name, item, spot)
                except InvalidError as error:
                    spot.fail(error)

    def _settle_object(self, section: str, name: str, item: dict[str, Any], spot: Spot) -> None:
        external = item.get("external")
        if external:
            self._check_external(section, item, spot)
            if isinstance(external, dict):
                if item.get("name", external["name"]) != external["name"]:
                    raise spot.wrong("has different names in name and external: remove one of them")
                item["name"] = external["name"]
            item["external"] = True
            if not spot.is_compose:  # There, another file may still name it.
                item.setdefault("name", name)
        elif section in {"secrets", "configs"}:
            self._settle_file(section, item, spot)
        elif problem := find_network_restriction(item, is_compose=spot.is_compose):
            raise spot.wrong(problem)

    def _check_external(self, section: str, item: dict[str, Any], spot: Spot) -> None:
        for key in ("driver", "driver_opts", "labels"):
            if key in item and section == "volumes":
                raise spot.wrong(f'has "external" and "{key}", which are mutually exclusive')
        if item.get("internal"):
            raise spot.wrong('is external, so "internal" cannot restrict it: remove one of them')
        unused = [key for key in item if key not in {"name", "external"} and key[:2] != "x-"]
        if unused:
            spot.warn(f"is external, so these keys are ignored: {', '.join(unused)}")

    def _settle_file(self, section: str, item: dict[str, Any], spot: Spot) -> None:
        sources = [key for key in ("file", "content", "environment", "driver") if key in item]
        if len(sources) > 1:
            raise spot.wrong(f"has {' and '.join(sources)}, which are mutually exclusive")
        name, variables = item.get("environment"), self.variables
        if name is not None and variables.is_secret(name):
            if section != "secrets":
                raise spot.wrong(f"cannot be read: {SecretVariableError(name).message}")
        elif name is not None and variables.get(name) is None:
            raise spot.wrong(f"uses the variable {quoted(name)}, which is not set")
        if (not sources and not spot.is_compose) or sources == ["file"]:
            path = item.get("file", "")
            if path.startswith("~/"):
                path = absolute(path, self.directory, self.home)
            item["file"] = posixpath.normpath(posixpath.join(self.directory, path))
