"""Decides what `swarm cluster up` has to do on each machine, from what it found there. Pure.

The plan only adds. A machine that is in the cluster already is left as it is, so the same command
goes on after a failure, and adds machines later. Whatever would need a change is refused.
"""

from __future__ import annotations

import json
import re
from collections.abc import Sequence
from typing import Any, NamedTuple

from cli.errors import CommandError
from cli.output.tables import layout
from proto.errors import InvalidError
from proto.parsing.address import ip_of

PACKAGE = "swarm-orchestrator"
MANAGER, WORKER = "manager", "worker"
_OTHER_INTERFACE = "use --interface to select the interface for traffic between nodes"
_TARGET = re.compile(r"(\w[\w.-]*@)?(?P<host>\w[\w.-]*|\[[0-9A-Fa-f:.]+\])(:[0-9]{1,5})?")


class MachineFacts(NamedTuple):
    """What was found on a machine.

    Attributes:
        target: how the user named it, as `root@a`.
        role: what it is to be in the cluster.
        user: who logs in there.
        address: the address at which it took the SSH connection.
        node_address: that by which nodes reach it; "" if it is not known before the installation.
        architecture: that of its packages; "" if it has no dpkg.
        is_installed: whether it has Swarm's package.
        swarm: what `swarm info` says there; empty without a daemon.
    """

    target: str
    role: str
    user: str
    address: str
    node_address: str
    architecture: str
    is_installed: bool
    swarm: dict[str, Any]

    @property
    def is_member(self) -> bool:
        """Whether the machine is in a cluster."""
        return bool(self.swarm.get("LocalNodeState", "inactive") != "inactive")


class MachinePlan(NamedTuple):
    """What is to be done on a machine. Without a `package` it comes from the machine's sources."""

    facts: MachineFacts
    package: str


def targets(text: str) -> list[str]:
    """Read machines that are separated by commas."""
    for target in text.split(","):
        if not _TARGET.fullmatch(target):
            raise InvalidError(f"{target!r} is not a valid host: use [USER@]HOST[:PORT]")
    return text.split(",")


def host_of(target: str) -> str:
    """Return a machine's name or address without user and port."""
    found = _TARGET.fullmatch(target)
    assert found is not None, "targets has read it"
    return found["host"]


def facts_of(target: str, role: str, output: str) -> MachineFacts:
    """Read the lines `NAME=VALUE` that a machine printed; a login script may print others.

    Raises:
        CommandError: the machine cannot be used.
    """
    found = dict(line.split("=", 1) for line in output.splitlines() if "=" in line)
    if not found.get("architecture"):
        raise CommandError(f"{target} has no dpkg; Swarm's package is for Debian and Ubuntu")
    if found.get("root") != "0":
        raise CommandError(f"{target} is not root; log in as root, or allow sudo without password")
    if found.get("state") and not found.get("swarm"):
        raise CommandError(
            f"{target} has node state, but its daemon is not responding; start it on that host "
            "(service swarmd start), or remove /var/lib/swarm"
        )
    if found.get("interface_address") == "":
        raise CommandError(
            f"{target} has no interface {found['interface']} with an address; run ip address to "
            "list its interfaces"
        )
    return MachineFacts(
        target,
        role,
        found["user"],
        found["address"],
        found.get("interface_address", "") if "interface" in found else found["address"],
        found["architecture"],
        is_installed=found["package"] == "installed",
        swarm=json.loads(found["swarm"] or "{}"),
    )


def plan(machines: Sequence[MachineFacts], packages: Sequence[str]) -> list[MachinePlan]:
    """Return the machines in the order of their joining, first the manager that they join.

    Raises:
        CommandError: the machines cannot become one cluster as they are.
    """
    ordered = sorted(machines, key=lambda one: (one.role != MANAGER, not one.is_member))
    seen: dict[str, MachineFacts] = {}
    for one in ordered:
        address = one.node_address
        if address and (other := seen.setdefault(address, one)) is not one:
            raise CommandError(
                f"{other.target} and {one.target} both have the address {address}; specify each "
                f"machine only once, or {_OTHER_INTERFACE}"
            )
        if one.is_member:
            _check_member(one, ordered[0])
        elif len(machines) > 1 and (ip := ip_of(address)) is not None and ip.is_loopback:
            raise CommandError(
                f"SSH connects to {address} on {one.target}, which other nodes cannot reach; "
                f"specify the host by another address, or {_OTHER_INTERFACE}"
            )
    return [MachinePlan(one, _package_for(one, packages)) for one in ordered]


def _check_member(one: MachineFacts, first: MachineFacts) -> None:
    state = one.swarm["LocalNodeState"]
    if state != "active":
        remedy = "swarm unlock" if state == "locked" else "swarm info"
        raise CommandError(
            f"the swarm on {one.target} is in state {state}; run {remedy} on that host"
        )
    role = MANAGER if one.swarm["ControlAvailable"] else WORKER
    if role != one.role:
        raise CommandError(
            f"{one.target} is already a {role}; list it under --{role}, or change its role with "
            "swarm node promote or demote"
        )
    if not _managers(one) & _managers(first):
        raise CommandError(
            f"{one.target} is in a different swarm than {first.target}; run swarm leave on it, or "
            "specify the managers of that swarm"
        )


def _managers(one: MachineFacts) -> set[str]:
    return {manager["NodeID"] for manager in one.swarm.get("RemoteManagers") or ()}


def _package_for(one: MachineFacts, packages: Sequence[str]) -> str:
    if one.is_installed or not packages:
        return ""
    ending = f"_{one.architecture}.deb"
    fitting = [package for package in packages if package.endswith(ending)]
    if not fitting:
        raise CommandError(
            f"{one.target} needs a --package whose name ends in {ending}; "
            f"make deb ARCH={one.architecture} builds it"
        )
    return fitting[0]


def described(plans: Sequence[MachinePlan]) -> str:
    """Return the plan as a table."""
    rows = [("MACHINE", "ADDRESS", "ROLE", "TO DO")]
    for index, (facts, package) in enumerate(plans):
        steps = []
        if not facts.is_installed:
            steps.append(f"install {package.rpartition('/')[2] or PACKAGE + ' with apt'}")
        if facts.user != "root":
            steps.append(f"add {facts.user} to the swarm group")
        if not facts.is_member:
            steps.append("join" if index else "create the swarm")
        rows.append((facts.target, facts.node_address, facts.role, ", ".join(steps) or "nothing"))
    return layout(rows)
