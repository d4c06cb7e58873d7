"""The history of resource use: its resolutions, and the JSON of the routes /history/v1. Pure."""

from __future__ import annotations

import zlib
from typing import NamedTuple

import msgspec

from proto.monitoring.historypaths import SPAN_SECONDS_MAX
from proto.objects import ServiceSpec


class Tier(NamedTuple):
    """A resolution: the length of a step, and how far back steps of that length are kept."""

    step_seconds: int
    span_seconds: int


TIERS = (Tier(60, 6 * 3600), Tier(600, 2 * 86_400), Tier(3600, SPAN_SECONDS_MAX))


def choose_tier(span_seconds: int) -> int:
    """Return the index of the finest resolution that reaches this far back."""
    return next(i for i, tier in enumerate(TIERS) if tier.span_seconds >= span_seconds)


class _Wire(msgspec.Struct, frozen=True, kw_only=True, rename="pascal"):
    pass


class MeanUsage(_Wire, frozen=True, kw_only=True):
    """The mean use over some time. `CPUs` is in cores, and rates are in bytes per second.

    `DiskBytes` is the used space of the file system with the state directory; 0 for a service.
    """

    cpus: float = msgspec.field(default=0.0, name="CPUs")
    memory_bytes: int = 0
    peak_memory_bytes: int = 0
    disk_bytes: int = 0
    read_rate: int = 0
    write_rate: int = 0
    receive_rate: int = 0
    send_rate: int = 0


class Point(MeanUsage, frozen=True, kw_only=True):
    """The use in the step that begins at `Time`, of which `Seconds` were measured."""

    time: int
    seconds: float


class RequestPoint(_Wire, frozen=True, kw_only=True):
    """The requests in the step that begins at `Time`, and those with a 5xx status or no answer."""

    time: int
    requests: int
    errors: int


class ServiceUsage(MeanUsage, frozen=True, kw_only=True):
    """The use of a service's tasks on one node, over the whole time that was asked for."""

    id: str = msgspec.field(name="ID")
    name: str


class Capacity(_Wire, frozen=True, kw_only=True):
    """What a machine has. As in `df`, the disk's size leaves out the blocks reserved for root."""

    cpus: int = msgspec.field(name="CPUs")
    memory_bytes: int
    disk_bytes: int


class DeploymentMark(_Wire, frozen=True, kw_only=True):
    """The start of a version of a service, which a rollback repeats.

    Versions that differ only in scale, placement or the like have the same `Fingerprint`.
    """

    service_id: str = msgspec.field(name="ServiceID")
    service_name: str
    version: int
    time: float
    image: str
    fingerprint: int


def describe_deployment(
    service_id: str, version: int, spec: ServiceSpec, time: float
) -> DeploymentMark:
    """Describe a version of a service that began at a time."""
    task = spec.task
    template = (task.container, task.resources, task.networks, task.log_driver, task.force_update)
    return DeploymentMark(
        service_id=service_id,
        service_name=spec.name,
        version=version,
        time=time,
        image=task.container.image.partition("@")[0],
        fingerprint=zlib.crc32(msgspec.msgpack.encode(template, order="sorted")),
    )


class NodeStats(_Wire, frozen=True, kw_only=True):
    """What a node uses now. `Error` says why that is unknown, `Warning` why it is not saved."""

    id: str = msgspec.field(default="", name="ID")
    name: str = ""
    usage: MeanUsage | None = None
    capacity: Capacity | None = None
    error: str = ""
    warning: str = ""


class History(_Wire, frozen=True, kw_only=True):
    """The use of a node or a service. Times are seconds since 1970; a step may have no point.

    `Capacity` and `Services` are only a node's. `Warnings` say what is missing, and why.
    `Requests` are only in the history of routes, which has no `Points`.
    """

    since: int
    until: int
    step_seconds: int
    points: list[Point] = []
    deployments: list[DeploymentMark] = []
    capacity: Capacity | None = None
    services: list[ServiceUsage] = []
    warnings: list[str] = []
    requests: list[RequestPoint] = []
