"""Decides which part of a project `up`, `run` and `down` act on. Pure.

The files are always converted whole, since a service's spec depends on what others say about it.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Any, NamedTuple

from cli.errors import CommandError
from cli.plans.projects import SHARED, StackVolume, is_idle, is_stopped, mark_stopped
from proto.text import did_you_mean


class Selection(NamedTuple):
    """What a user asks of some services, by their short names.

    Attributes:
        names: those to deploy; without any, all.
        keeps_running: whether those that have tasks stay as they are.
        starts: whether those without tasks get them.
        run: the service for which `swarm run` needs a spec, but no tasks.
    """

    names: Sequence[str] = ()
    has_dependencies: bool = True
    keeps_running: bool = False
    starts: bool = True
    replicas: Mapping[str, int] = {}
    run: str = ""

    @property
    def needs_state(self) -> bool:
        """Whether the result depends on the services that are deployed."""
        return self.keeps_running or not self.starts


class Part(NamedTuple):
    """How a deployment differs from its files. Services have their full names."""

    deferred: Collection[str] = ()
    stopped: Collection[str] = ()
    replicas: Mapping[str, int] = {}

    def narrow(self, body: dict[str, Any], specs: Mapping[str, Any]) -> dict[str, Any]:
        """Change a request and its specs in place, and return the specs to deploy.

        Raises:
            CommandError: the mode of a service has no such number of replicas.
        """
        for name, count in self.replicas.items():
            if name in specs:
                if specs[name]["Mode"].get("Replicated") is None:
                    raise CommandError(f"service {name} has no replicas: deploy it with swarm up")
                specs[name]["Mode"] = {"Replicated": {"Replicas": count}}
        for name in specs.keys() & set(self.stopped):
            mark_stopped(specs[name])
        chosen = {name: spec for name, spec in specs.items() if name not in self.deferred}
        if self.deferred:
            body["Deferred"] = [spec for name, spec in specs.items() if name not in chosen]
            for section in ("Secret", "Config"):
                used = {row[f"{section}Name"] for row in _list(chosen.values(), f"{section}s")}
                body[f"{section}s"] = [row for row in body[f"{section}s"] if row["Name"] in used]
        return chosen


def list_volumes(specs: Iterable[Any]) -> set[str]:
    """Return the sources of the mounts of some specs."""
    return {mount.get("Source", "") for mount in _list(specs, "Mounts")}


def _list(specs: Iterable[Any], key: str) -> list[Any]:
    containers = (spec["TaskTemplate"].get("ContainerSpec") or {} for spec in specs)
    return [row for container in containers for row in container.get(key) or ()]


def choose_part(
    stack: str, services: Mapping[str, Any], selection: Selection, deployed: Iterable[Any]
) -> Part:
    """Apply a selection to the services of a manifest, given the JSON of those that exist.

    Raises:
        CommandError: it names a service that the files do not have.
    """
    for name in (*selection.names, *selection.replicas):
        if name not in services:
            raise CommandError(
                f"no such service in the files: {name}{did_you_mean(name, services)}"
            )
    names = list(selection.names or services)
    for name in names if selection.has_dependencies else ():
        names += [other for other in services[name].get("depends_on", ()) if other not in names]
    existing = {service["Spec"]["Name"]: service for service in deployed}
    chosen = {f"{stack}_{name}" for name in names}
    idle = {name for name in chosen if name not in existing or is_idle(existing[name])}
    stopped = set() if selection.starts else set(idle)
    replicas = {f"{stack}_{name}": count for name, count in selection.replicas.items()}
    if (run := f"{stack}_{selection.run}") in idle:
        # Without the mark of a stopped service, `swarm start` does not run its own command.
        if run in existing and is_stopped(existing[run]):
            stopped.add(run)
        else:
            replicas[run] = 0
    included = idle if selection.keeps_running else chosen
    return Part({f"{stack}_{name}" for name in services} - included, stopped, replicas)


class Extent(NamedTuple):
    """What `down` removes, by full names.

    Attributes:
        services: None stands for the whole stack.
        volumes: those that the files declare, apart from the `external` ones.
    """

    services: Collection[str] | None = None
    volumes: Collection[str] = ()
    external: Collection[str] = ()

    def has(self, service: str) -> bool:
        """Tell whether a service of the stack is removed."""
        return self.services is None or service in self.services


def read_extent(stack: str, manifest: Mapping[str, Any]) -> Extent:
    """Return what some files have."""
    volumes = manifest.get("volumes", {}).items()
    return Extent(
        {f"{stack}_{name}" for name in manifest["services"]},
        {row.get("name") or f"{stack}_{key}" for key, row in volumes if not row.get("external")},
        {row.get("name", key) for key, row in volumes if row.get("external")},
    )


def limit_volumes(
    volumes: Iterable[StackVolume], services: Iterable[Any], extent: Extent
) -> list[StackVolume]:
    """Return the volumes that are in an extent. Services of the stack that stay keep theirs."""
    staying = {
        row["Spec"]["Name"]: row["Spec"] for row in services if not extent.has(row["Spec"]["Name"])
    }
    mounted = list_volumes(staying.values())
    return [
        volume._replace(kept_because=volume.kept_because or SHARED * is_shared)
        for volume in volumes
        if extent.services is None
        or volume.name in extent.volumes
        or any(map(extent.has, volume.users))
        for is_shared in [volume.name in mounted or not staying.keys().isdisjoint(volume.users)]
    ]
