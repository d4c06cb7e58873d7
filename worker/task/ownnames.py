"""What the names of its own project mean in a task with Compose's meaning. Pure."""

from __future__ import annotations

from collections.abc import Sequence

from proto.networking.networks import NetworkPlace
from proto.objects import EndpointMode, ReplicatedMode, ServiceSpec
from proto.parsing.names import NAMESPACE_LABEL
from proto.services.choices import KEEP_VOLUMES, RUN_LABEL

_OWN_STACK = "*"
"""The alias whose meaning is a prefix; see `resolver.api.Asker`."""


def list_own_hosts(spec: ServiceSpec, places: Sequence[NetworkPlace]) -> tuple[str, ...]:
    """Return the line of /etc/hosts that leads a service's names to the task itself.

    The VIP refuses connections until the task is healthy, and no program can bind to it. Replicas
    without a VIP use their name to find each other.
    """
    has_peers = spec.endpoint is not None and spec.endpoint.mode is EndpointMode.DNSRR
    if KEEP_VOLUMES not in spec.task.container.labels or not (places and places[0].addresses):
        return ()
    if has_peers and spec.mode != ReplicatedMode(replicas=1):
        return ()
    aliases = (alias for network in spec.task.networks for alias in network.aliases)
    names = [name for name in dict.fromkeys((spec.name, *aliases)) if name.split() == [name]]
    return (" ".join([places[0].addresses[0].partition("/")[0], *names]),)


def list_own_links(spec: ServiceSpec) -> tuple[tuple[str, str], ...]:
    """Return the aliases by which the resolver prefers the services of a task's own project."""
    stack = spec.labels.get(NAMESPACE_LABEL) or spec.task.container.labels.get(RUN_LABEL, "")
    has_own = stack and KEEP_VOLUMES in spec.task.container.labels
    return ((_OWN_STACK, f"{stack}_"),) if has_own else ()
