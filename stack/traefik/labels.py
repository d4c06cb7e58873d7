"""Groups the Traefik labels of a manifest. Traefik ignores the case of keys, so all are lowered."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any

import msgspec

from stack.loading.manifest import Manifest

_OBJECT = re.compile(r"traefik\.http\.(routers|services|middlewares)\.([^.]+)\.(.+)")
_NEEDLESS = re.compile(r"traefik\.(enable|(docker|swarm)\.(network|lbswarm)|constraint-label|tags)")


class Definition(msgspec.Struct, frozen=True):
    """A router, service or middleware; `owner` is the compose service that has its labels."""

    kind: str
    name: str
    owner: str
    settings: dict[str, str]


class Labels(msgspec.Struct, frozen=True):
    """The labels of all services that Traefik exposes, and (service, note) for the others."""

    definitions: list[Definition]
    notes: list[tuple[str, str]]

    def find(self, kind: str, reference: str) -> list[Definition]:
        """Return the definitions of NAME or NAME@PROVIDER."""
        name = re.sub(r"@(docker|swarm)$", "", reference.strip().lower())
        return [item for item in self.definitions if (item.kind, item.name) == (kind, name)]


def split_list(text: str) -> list[str]:
    """Return the items of a value that is a list."""
    return [item.strip() for item in text.split(",") if item.strip()]


def is_true(text: str) -> bool:
    """Read a boolean as Go does."""
    return text.strip().lower() in {"1", "t", "true"}


def read_labels(manifest: Manifest, *, exposes_all: bool | None) -> Labels:
    """Group the labels; `exposes_all` is Traefik's `exposedByDefault`, if that is known."""
    found = Labels([], [])
    for owner, service in sorted(manifest["services"].items()):
        labels = _traefik_labels(service)
        if not labels:
            continue
        if not is_true(labels.get("traefik.enable", str(exposes_all is not False))):
            if len(labels) > ("traefik.enable" in labels):
                found.notes.append((owner, "skipped, since it lacks traefik.enable=true"))
            continue
        if "traefik.enable" not in labels and exposes_all is None:
            found.notes.append((owner, "it lacks traefik.enable: check that it should be public"))
        _add_service(found, owner, labels)
    return found


def _add_service(found: Labels, owner: str, labels: Mapping[str, str]) -> None:
    notes = []
    groups: dict[tuple[str, str], dict[str, str]] = {}
    for key, value in sorted(labels.items()):
        if match := _OBJECT.fullmatch(key):
            groups.setdefault((match[1], match[2]), {})[match[3]] = value
        elif key.startswith(("traefik.tcp.", "traefik.udp.")):
            notes.append(f"{key} has no equivalent: publish a port instead")
        elif not _NEEDLESS.fullmatch(key):
            notes.append(f"{key} has no equivalent, or is no label of Traefik 2 or 3")
    if not any(kind == "routers" for kind, _ in groups):
        notes.append("it has no HTTP router, and Traefik's default rule has no equivalent")
    found.definitions.extend(Definition(*key, owner, group) for key, group in groups.items())
    found.notes.extend((owner, note) for note in notes)


def _traefik_labels(service: Mapping[str, Any]) -> dict[str, str]:
    """Traefik's Docker provider reads those of containers, and its Swarm provider the others."""
    both = (service.get("labels", {}), service.get("deploy", {}).get("labels", {}))
    pairs = ((key.strip().lower(), value) for labels in both for key, value in labels.items())
    return {key: (value or "").strip() for key, value in pairs if key.startswith("traefik.")}
