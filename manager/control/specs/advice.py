"""Warnings about services that are allowed, and will not do what their users expect. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence

from manager.access.caller import rights_in
from manager.allocator.kept_ports import REMEDY, KeptPorts
from manager.proxy.traefik import traefik_warnings
from manager.store import View
from manager.store.services.overlap import advise_on_gap, has_gap
from proto.access.collections import collection_of_node
from proto.containers.selinux import LABEL_WARNING, selinux_label
from proto.ids import NodeID
from proto.objects import NANOSECONDS, Listener, Service, ServiceSpec
from proto.routing.routes import ROUTE_LABEL, route_labels
from proto.services.labelhints import warn_of_labels
from proto.text import quoted


def warn_of_spec(view: View, spec: ServiceSpec) -> list[str]:
    """Return the warnings about a spec that a user submits, by itself or in a stack."""
    return warnings_about(spec) + traefik_warnings(view, spec)


def warn_of_kept_ports(
    view: View, services: Iterable[Service], fresh: Mapping[NodeID, Sequence[Listener]] = {}
) -> dict[str, str]:
    """Return, by service name, which published ports are in use on nodes that the caller may list.

    `fresh` has listeners that are newer than those in the nodes' descriptions.
    """
    published = [service for service in services if service.endpoint.ports]
    if not published:
        return {}
    rights = rights_in(view)
    nodes = (
        node
        for node in view.nodes
        if rights.is_admin or rights.allows("node.list", collection_of_node(node))
    )
    kept = KeptPorts(nodes, view.services.get, fresh)
    return {row.spec.name: f"{text}; {REMEDY}" for row in published for text in kept.warnings(row)}


def warnings_about(spec: ServiceSpec) -> list[str]:
    """Return the warnings about a spec that do not depend on the cluster."""
    has_label = bool(selinux_label(spec.task.container.privileges))
    warnings = [*_restart_warnings(spec), *([LABEL_WARNING] if has_label else [])]
    if route_labels(spec.task.container.labels) and not route_labels(spec.labels):
        warnings.append(
            f"service {spec.name} has no route: {ROUTE_LABEL} is a label of its containers, but "
            "has to be one of the service (deploy.labels in a compose file)"
        )
    warnings += (
        f"service {spec.name} has the label {quoted(label)}, which is no route: "
        f"did you mean {ROUTE_LABEL}?"
        for label in sorted(spec.labels.keys() - route_labels(spec.labels).keys())
        if label.lower().startswith(ROUTE_LABEL.removesuffix("e"))
    )
    if has_gap(spec):
        warnings.append(
            f"service {spec.name} will fail requests during updates, which stop all its tasks at "
            f"once: {advise_on_gap(spec)}"
        )
    return warnings + _label_warnings(spec)


def _label_warnings(spec: ServiceSpec) -> list[str]:
    """Routes have their own warnings. A label on both service and containers has its effect."""
    container, owner = spec.task.container, f"service {spec.name}"
    own = {key for key in spec.labels if not key.lower().startswith(ROUTE_LABEL.removesuffix("e"))}
    own -= {key for key in container.labels if not any(warn_of_labels([key], "container", ""))}
    inner = container.labels.keys() - spec.labels.keys() - route_labels(container.labels).keys()
    warnings = [
        *warn_of_labels(own, "service", owner),
        *warn_of_labels(inner, "container", f"the container of {owner}"),
    ]
    for mount in container.mounts:
        warnings += warn_of_labels(
            mount.volume_labels, "volume", f"volume {mount.source or mount.target}"
        )
    return warnings


def _restart_warnings(spec: ServiceSpec) -> list[str]:
    policy = spec.task.restart
    needed_ns = policy.max_attempts * policy.delay_ns
    if not policy.window_ns or needed_ns <= policy.window_ns:
        return []
    warning = (
        "a failing task will be restarted indefinitely: with the restart delay, "
        f"{policy.max_attempts} restarts take at least {needed_ns / NANOSECONDS:g} s, but only "
        f"restarts within {policy.window_ns / NANOSECONDS:g} s are counted; increase the restart "
        "window"
    )
    return [warning]
