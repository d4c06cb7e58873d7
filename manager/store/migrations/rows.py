"""Fills in the fields that earlier releases have left empty. Pure."""

from __future__ import annotations

from msgspec.structs import replace

from manager.store.transaction import Transaction
from proto.levels import FEATURE_LEVEL
from proto.objects import ObservedObject
from proto.services import oldmessages


def add_causes(tx: Transaction) -> None:
    """Give tasks, updates and nodes the typed causes that only their messages have."""
    for task in tx.tasks:
        tx.update(oldmessages.convert_task(task))
    for service in tx.services:
        if (status := service.update_status) is not None and status.report is None:
            report = oldmessages.parse_update_message(status.message, status.state)
            tx.update(replace(service, update_status=replace(status, report=report)))
    for node in tx.nodes:
        tx.update(replace(node, status=oldmessages.convert_node_status(node.status)))


def add_asked_versions(tx: Transaction) -> None:
    """Take the last change of an object for a user's, if it does not say which one was."""
    for table in tx.tables:
        for row in table:
            if isinstance(row, ObservedObject) and not row.asked_version:
                tx.update(replace(row, asked_version=row.version))


def turn_on_refusals(tx: Transaction) -> None:
    """Let harm need consent. It runs only once, so that an administrator's later choice stays."""
    if tx.feature_level == FEATURE_LEVEL:
        cluster = tx.require_cluster()
        tx.update(replace(cluster, spec=replace(cluster.spec, refuses_harm=True)))


def keep_node_ports(tx: Transaction) -> None:
    """Let all services go on reaching the nodes' ports, also if a user changes them later."""
    if tx.feature_level == FEATURE_LEVEL:
        services = tuple(sorted(service.id for service in tx.services))
        tx.update(replace(tx.require_cluster(), unfenced_services=services))
