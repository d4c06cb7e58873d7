"""Reads Traefik's own options from the command and environment of the services in a manifest."""

from __future__ import annotations

import itertools
import re
from collections.abc import Iterator, Mapping
from typing import Any

import msgspec

from stack.loading.manifest import Manifest
from stack.traefik.labels import is_true, split_list

HTTP, HTTPS = "http", "https"

_USUAL_NAMES = {"web": HTTP, "http": HTTP, "websecure": HTTPS, "web-secure": HTTPS, "https": HTTPS}
_PUBLIC_ADDRESS = re.compile(r"(?:0\.0\.0\.0|\[::\])?:([0-9]{1,5})(?:/tcp)?")


class EntryPoint(msgspec.Struct, frozen=True):
    """A port of Traefik.

    Attributes:
        scheme: `HTTP` for the public port 80, `HTTPS` for 443, and "" for any other.
        middlewares: those that it adds to each of its routers.
        tls_options: the default of its routers.
    """

    scheme: str = ""
    redirects: bool = False
    middlewares: tuple[str, ...] = ()
    tls_options: str = ""
    is_default: bool = False


class StaticConfig(msgspec.Struct, frozen=True):
    """What the manifest tells about Traefik; `exposes_all` is None if it does not tell."""

    entry_points: Mapping[str, EntryPoint]
    exposes_all: bool | None

    @property
    def default_entry_points(self) -> list[EntryPoint]:
        """Those of a router that names none."""
        entries = list(self.entry_points.values())
        return [entry for entry in entries if entry.is_default] or entries

    def entry_point(self, name: str) -> EntryPoint:
        """Return an entry point; one that the manifest does not define is judged by its name."""
        return self.entry_points.get(name.lower(), EntryPoint(_USUAL_NAMES.get(name.lower(), "")))


def read_static_config(manifest: Manifest) -> StaticConfig:
    """Collect the options of whichever services have some of Traefik's."""
    entry_points, exposes_all = {}, None
    for _, service in sorted(manifest["services"].items()):
        options = dict(_options(service))
        for key, value in options.items():
            if re.fullmatch(r"providers\.(docker|swarm)\.exposedbydefault", key):
                exposes_all = is_true(value)
            if match := re.fullmatch(r"entrypoints\.([^.]+)\.address", key):
                http = f"entrypoints.{match[1]}.http."
                entry_points[match[1]] = EntryPoint(
                    _scheme(value, service),
                    any(name.startswith(http + "redirections.") for name in options),
                    tuple(split_list(options.get(http + "middlewares", ""))),
                    options.get(http + "tls.options", ""),
                    is_true(options.get(f"entrypoints.{match[1]}.asdefault", "")),
                )
    return StaticConfig(entry_points, exposes_all)


def _options(service: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
    for name, value in service.get("environment", {}).items():
        if name.startswith("TRAEFIK_"):
            yield name.removeprefix("TRAEFIK_").lower().replace("_", "."), value or ""
    for word, following in itertools.pairwise([*(service.get("command") or ()), "--"]):
        if word.startswith("--"):
            name, has_value, value = word[2:].partition("=")
            if not has_value:
                value = "true" if following.startswith("--") else following
            yield name.lower(), value


def _scheme(address: str, service: Mapping[str, Any]) -> str:
    match = _PUBLIC_ADDRESS.fullmatch(address)
    if match is None:
        return ""
    mapped = [port for port in service.get("ports", ()) if str(port.get("target")) == match[1]]
    public = {
        str(port.get("published"))
        for port in mapped
        if _PUBLIC_ADDRESS.fullmatch(f"{port.get('host_ip', '')}:0") or port["host_ip"] == "::"
    }
    ports = public if mapped else {match[1]}
    return HTTPS if "443" in ports else HTTP if "80" in ports else ""
