"""Stops the previews that hold what production needs: a route, a part of a quota, or a subnet.

A displaced preview loses its services and networks. It keeps its volumes and variables, and its
next commit or `stack redeploy` deploys it again.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import islice

import msgspec

from manager.access.caller import rights_in
from manager.access.places import collection_of_service
from manager.access.quotas import quotas_over, total, usage_in, usage_of_service
from manager.allocator.collisions import overlap
from manager.allocator.subnets import free_subnets, parse_subnet
from manager.store import Transaction, View
from manager.store.git_sources import add_deployment, cancel_deployment, find_preview_of, get_source
from manager.store.stacks.revisions import forget_removed_stack
from manager.store.volumes.locations import leave_data
from proto.access.collections import is_within
from proto.deployments.gitwire import CANCELLED, DISPLACED
from proto.objects import NetworkSpec, Quota, Service, StackSource
from proto.parsing.names import NAMESPACE_LABEL
from proto.routing.routes import read_routes

replace = msgspec.structs.replace


def displace_for_services(
    tx: Transaction, changed: Iterable[tuple[Service | None, Service | None]]
) -> None:
    """Make way for changes of services, each as its old and new row, that `tx` has already."""
    quotas: dict[str, Quota] = {}
    for _, service in changed:
        if service is None or service.run_of or find_preview_of(tx, service.spec):
            continue
        quotas.update(quotas_over(tx, collection_of_service(service)))
        for route in read_routes(service.spec.labels)[0]:
            for other in list(tx.services.find("route", route.name)):
                if other.id in tx.services and (preview := find_preview_of(tx, other.spec)):
                    _displace(tx, preview, f"its route {route.name}")
    for path, quota in sorted(quotas.items(), reverse=True):
        _fit_quota(tx, path, quota)


def _fit_quota(tx: Transaction, path: str, quota: Quota) -> None:
    limits = (quota.nano_cpus, quota.memory_bytes, quota.tasks, quota.ports)
    for preview in (row for row in _list_oldest_first(tx) if is_within(row.collection, path)):
        used = usage_in(tx, path)
        exceeded = [i for i, limit in enumerate(limits) if limit is not None and used[i] > limit]
        if not exceeded:
            return
        own = total(usage_of_service(tx, row) for row in _list_services(tx, preview))
        if any(own[i] for i in exceeded):
            _displace(tx, preview, f"its share of the quota of collection {path}")


def displace_for_networks(tx: Transaction, specs: Sequence[NetworkSpec]) -> None:
    """Free the subnets that new networks need, from previews that the caller could remove anyway.

    This is a transaction of its own, since a subnet is free only once its containers have ended.

    Raises:
        InvalidError: a subnet is invalid.
    """
    new = [spec for spec in specs if _is_new_in_production(tx, spec)]
    named = [
        parse_subnet(config.subnet) for spec in new for config in spec.subnets if config.subnet
    ]
    pooled = max(0, sum(spec.has_ipv4 for spec in new) - sum("." in str(net) for net in named))
    lacking = pooled - len(list(islice(free_subnets(tx), pooled)))
    lacking -= sum(bool(network.removed_at) for network in tx.networks)
    rights = rights_in(tx)
    for preview in _list_oldest_first(tx) if new else ():
        if rights.lacking(frozenset({"service.remove", "network.remove"}), preview.collection):
            continue
        networks = list(tx.networks.find("stack", preview.id))
        held = [parse_subnet(config.subnet) for row in networks for config in row.subnets]
        if any(lacking > 0 or any(overlap(net, wanted) for wanted in named) for net in held):
            _displace(tx, preview, "its subnet")
            lacking -= len(networks)


def _is_new_in_production(view: View, spec: NetworkSpec) -> bool:
    source = get_source(view, spec.labels.get(NAMESPACE_LABEL, ""))
    is_preview = source is not None and bool(source.parent)
    return not (is_preview or spec.config_from or view.networks.count("name", spec.name))


def _list_oldest_first(view: View) -> list[StackSource]:
    previews = (row for row in view.table(StackSource) if row.parent)
    return sorted(previews, key=lambda row: (not row.ending_since, row.pushed_at, row.id))


def _list_services(view: View, preview: StackSource) -> list[Service]:
    rows = view.services.find("stack", preview.id)
    return [row for row in rows if find_preview_of(view, row.spec)]


def _displace(tx: Transaction, preview: StackSource, what: str) -> None:
    tx.allow_parts()
    for service in _list_services(tx, preview):
        leave_data(tx, service)
        tx.delete(Service, service.id)
    for network in list(tx.networks.find("stack", preview.id)):
        has_users = any(tx.services.count("network", k) for k in (network.id, network.spec.name))
        if not has_users and not tx.nodes.count("address", (network.id, "")):
            tx.update(replace(network, removed_at=tx.now))
    reason = f"the preview was stopped, because production needs {what}"
    tx.update(replace(preview, revision=0, fingerprint=""))
    forget_removed_stack(tx, {NAMESPACE_LABEL: preview.id})
    cancel_deployment(tx, preview.id, reason)
    row = add_deployment(tx, preview.id, preview.commit, DISPLACED)
    tx.update(replace(row, state=CANCELLED, error=reason, finished_at=tx.now))
