"""Replaces the mounts of a project in a manifest with volumes, secrets and labels. Pure."""

from __future__ import annotations

import posixpath
from collections.abc import Collection, Iterator, Mapping
from typing import Any

from msgspec.structs import replace

from proto.containers.archives import ARCHIVES_LABEL, WRITABLE_LABEL, Archive, format_archives
from proto.deployments.projects import FILES, HOST, PART_LABEL, WireMount
from proto.volumes.copies import COPY_LABEL, FILE
from stack.loading.manifest import Manifest
from stack.project.sources import REPLACE, Source, is_project_mount, list_parents

_Keys = dict[str, Any]


def rewrite_manifest(
    manifest: Manifest,
    sources: Mapping[str, Source],
    chosen: Mapping[str, WireMount],
    contents: Mapping[str, bytes],
    databases: Mapping[str, Collection[str]],
) -> Manifest:
    """Return a manifest that any stack could have. Parts without `contents` stay as they are.

    The folders around `databases` get them read-only, except in the services that they name.
    """
    secrets, volumes = dict(manifest.get("secrets", {})), dict(manifest.get("volumes", {}))
    seeds = {mount.volume: tuple(mount.parts) for mount in chosen.values() if mount.parts}
    keys = {item.get("name"): key for key, item in volumes.items()}
    for mount in chosen.values():
        if mount.volume and mount.kind != FILES:
            # The file can declare the volume by its name, to give it labels or a driver.
            volumes[mount.volume] = volumes.get(keys.get(mount.volume), {"name": mount.volume})
        elif mount.volume:
            volumes[mount.volume] = {"name": mount.volume, "labels": {COPY_LABEL: "true"}}
    inner = _find_inner_data(sources, chosen)
    private = {path for path, source in sources.items() if source.is_key}
    replaced: dict[str, tuple[str, ...]] = {}
    for path, mount in chosen.items():  # The folder that has a volume comes before its parts.
        names = (name for name, choice in sources[path].settled.items() if choice == REPLACE)
        replaced.setdefault(mount.volume, tuple(sorted(names)))
    services = {}
    for name, service in manifest["services"].items():
        mounts = list(_list_mounts(name, service, inner, databases))
        rewritten = _rewrite_service(service, mounts, chosen, seeds, replaced)
        services[name] = _label_keys(rewritten, mounts, private)
    used = {use.get("source") for keys in services.values() for use in keys.get("secrets", ())}
    for mount in chosen.values():
        for part in filter(used.__contains__, mount.parts):
            secrets[part] = {"name": part, "external": True}
            if part in contents:
                labels = {PART_LABEL: mount.source}
                secrets[part] = {"name": part, "labels": labels, "data": contents[part]}
    return manifest | {"services": services, "secrets": secrets, "volumes": volumes}


def _find_inner_data(
    sources: Mapping[str, Source], chosen: Mapping[str, WireMount]
) -> dict[str, list[str]]:
    """Return the data that is kept apart from a mounted folder that contains it, by that folder."""
    found: dict[str, list[str]] = {}
    for path, mount in chosen.items():
        is_in_memory = mount.kind == FILES and not mount.volume
        if is_in_memory and not sources[path].is_private:
            continue
        is_covering = not is_in_memory  # A key covers the empty file that a working copy has.
        for parent in list_parents(sources, path):
            outer = chosen.get(parent.path)
            is_covering |= bool(outer and outer.kind == FILES and outer.volume)
            if not is_covering:
                continue
            if outer is None or (
                not is_in_memory and (outer.kind, outer.volume) == (mount.kind, mount.volume)
            ):
                break
            found.setdefault(parent.path, []).append(path)
    return found


def _list_mounts(
    name: str,
    service: _Keys,
    inner: Mapping[str, list[str]],
    databases: Mapping[str, Collection[str]],
) -> Iterator[_Keys]:
    """Yield a service's mounts, and one for the data in each mounted folder."""
    own = service.get("volumes", ())
    targets = {posixpath.normpath(volume.get("target", "")) for volume in own}
    for volume in own:
        yield volume
        for path in inner.get(volume["source"], ()) if is_project_mount(volume) else ():
            relative = posixpath.relpath(path, volume["source"])
            target = posixpath.normpath(posixpath.join(volume.get("target", ""), relative))
            if target not in targets and name not in databases.get(path, ()):
                targets.add(target)
                mode = {"read_only": True} if path in databases else {}
                yield volume | mode | {"source": path, "target": target}


def _label_keys(service: _Keys, mounts: list[_Keys], keys: set[str]) -> _Keys:
    """Let entrypoints `chown` the key files that are mounted without `:ro`."""
    own = [mount for mount in mounts if is_project_mount(mount) and mount["source"] in keys]
    targets = "\n".join(
        posixpath.normpath(m.get("target", "")) for m in own if not m.get("read_only")
    )
    return service | {"labels": service["labels"] | {WRITABLE_LABEL: targets}} if own else service


def _rewrite_service(
    service: _Keys,
    mounts: list[_Keys],
    chosen: Mapping[str, WireMount],
    seeds: Mapping[str, tuple[str, ...]],
    replaced: Mapping[str, tuple[str, ...]],
) -> _Keys:
    volumes, archives = [], []
    for volume in mounts:
        if not is_project_mount(volume):
            volumes.append(volume)
        elif (mount := chosen.get(volume["source"])) is not None:
            target = posixpath.normpath(volume.get("target", ""))
            kept = {"target": target, "read_only": volume.get("read_only", False)}
            if mount.kind == FILES and not mount.volume:
                archives.append(Archive(target, tuple(mount.parts)))
            elif mount.kind == HOST:
                volumes.append(volume | {"type": "bind", "source": mount.host_path})
            else:
                options = {"nocopy": True, **({"subpath": mount.subpath} if mount.subpath else {})}
                volumes.append(kept | {"type": "volume", "source": mount.volume, "volume": options})
                if mount.kind == FILES and mount.subpath == FILE and not mount.parts:
                    continue  # The project no longer has the file that a task has changed.
                if mount.kind == FILES:
                    archive = Archive(
                        target, seeds.get(mount.volume, ()), is_seed=True, is_copy=True
                    )
                    archives.append(replace(archive, replaced=replaced[mount.volume]))
                # An empty volume should belong to a task that writes to it.
                elif mount.volume in seeds or mount.subpath or not kept["read_only"]:
                    archives.append(Archive(target, seeds.get(mount.volume, ()), is_seed=True))
    found = service | ({"volumes": volumes} if mounts else {})
    if archives:
        parts = dict.fromkeys(part for archive in archives for part in archive.parts)
        found["secrets"] = [*service.get("secrets", ()), *({"source": part} for part in parts)]
        found["labels"] = service.get("labels", {}) | {ARCHIVES_LABEL: format_archives(archives)}
    return found
