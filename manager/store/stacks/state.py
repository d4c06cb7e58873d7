"""The objects of a stack at one moment, and the differences between two moments. Pure."""

from __future__ import annotations

import zlib
from collections.abc import Iterator, Mapping
from typing import Literal, NamedTuple

import msgspec

from manager.store import View
from manager.store.tasks.spec_versions import file_versions_of
from proto.images.imagestore import stored_digest
from proto.objects import (
    Config,
    NetworkSpec,
    Ownership,
    Secret,
    ServiceSpec,
    file_version_id,
    ownership_of,
    with_ownership,
)
from proto.objects.spec import Stored
from proto.services.dependencies import ENDS_ON_EXIT, runs_once

Kind = Literal["network", "secret", "config", "service"]
Member = NetworkSpec | Secret | Config | ServiceSpec


class StackState(Stored, frozen=True):
    """What a revision holds; it is stored, so fields are only appended.

    Each mapping is by name. Services name their networks by name too, so that they fit a network
    that was recreated. Secrets and configs have the number of their content, but not the content.
    """

    networks: Mapping[str, NetworkSpec] = {}
    secrets: Mapping[str, Secret] = {}
    configs: Mapping[str, Config] = {}
    services: Mapping[str, ServiceSpec] = {}
    compose_files: Mapping[str, str] = {}

    def file_versions(self) -> tuple[str, ...]:
        """Return the IDs of the contents of the stack's own secrets and configs that it uses."""
        files = (*self.secrets.values(), *self.configs.values())
        own = {file.id for file in files}
        found = {file_version_id(file.id, file.content) for file in files}
        for spec in self.services.values():
            found |= {row for row in file_versions_of(spec) if row.partition(".")[0] in own}
        return tuple(sorted(found))

    def images(self) -> tuple[str, ...]:
        """Return the digests of its services' images that are in the cluster's store."""
        digests = {stored_digest(spec.task.container) for spec in self.services.values()}
        return tuple(sorted(digests - {""}))


class ObjectChange(NamedTuple):
    """An object that differs between two states; None stands for one that does not exist."""

    kind: Kind
    name: str
    old: Member | None
    new: Member | None

    @property
    def action(self) -> Literal["create", "update", "remove"]:
        """What leads from the old object to the new one."""
        if self.old is None:
            return "create"
        return "remove" if self.new is None else "update"


def state_of(view: View, stack: str) -> StackState:
    """Return the objects that have a stack's label now; compose files are not among them."""
    return StackState(
        networks={row.spec.name: row.spec for row in view.networks.find("stack", stack)},
        secrets={row.spec.name: row for row in view.secrets.find("stack", stack)},
        configs={row.spec.name: row for row in view.configs.find("stack", stack)},
        services={
            row.spec.name: with_network_names(view, row.spec)
            for row in view.services.find("stack", stack)
        },
    )


def with_network_names(view: View, spec: ServiceSpec) -> ServiceSpec:
    """Return a spec that names its networks by name instead of by ID."""
    replace = msgspec.structs.replace
    networks = tuple(
        replace(attachment, target=network.spec.name)
        if (network := view.networks.get(attachment.target))
        else attachment
        for attachment in spec.task.networks
    )
    return replace(spec, task=replace(spec.task, networks=networks))


def changes_between(old: StackState, new: StackState) -> Iterator[ObjectChange]:
    """Yield the objects that differ, by kind and name."""
    kinds: tuple[tuple[Kind, Mapping[str, Member], Mapping[str, Member]], ...] = (
        ("network", old.networks, new.networks),
        ("secret", old.secrets, new.secrets),
        ("config", old.configs, new.configs),
        ("service", old.services, new.services),
    )
    for kind, before, after in kinds:
        for name in sorted(before.keys() | after.keys()):
            if _essence(before.get(name)) != _essence(after.get(name)):
                yield ObjectChange(kind, name, before.get(name), after.get(name))


def _essence(member: Member | None) -> object:
    """Leave out what no user has chosen: timestamps, and which defaults a client spelled out."""
    if isinstance(member, Secret | Config):
        return member.id, member.spec, member.content
    if isinstance(member, ServiceSpec):
        task = drop_kept_volumes(member).task
        if (
            runs_once(member.labels) or ENDS_ON_EXIT in member.labels
        ):  # Another run is no new revision.
            task = msgspec.structs.replace(task, force_update=0)
        return msgspec.structs.replace(member, left_out=None, task=task)
    return member


def drop_kept_volumes(spec: ServiceSpec) -> ServiceSpec:
    """Return a spec without the access that the leader gives and takes while volumes move."""
    ownership = msgspec.structs.replace(ownership_of(spec.task), kept_volumes=())
    return with_ownership(spec, None if ownership == Ownership() else ownership)


def encode_state(state: StackState) -> bytes:
    """Return a state for `StackRevision.data`. Specs are alike, so they compress well."""
    return zlib.compress(msgspec.msgpack.encode(state), level=1)


def decode_state(data: bytes) -> StackState:
    """Decode what `encode_state` returned."""
    return msgspec.msgpack.decode(zlib.decompress(data), type=StackState)
