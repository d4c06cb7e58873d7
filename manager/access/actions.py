"""All actions, by who may have them, and the built-in roles. Pure.

An action that is not named here is for administrators only, and fails a test.
"""

from __future__ import annotations

from collections.abc import Mapping

from proto.objects import Role

# ruff: noqa: S106 -- The argument `secret` names a kind of object.


def _actions(**verbs: str) -> frozenset[str]:
    return frozenset(f"{kind}.{verb}" for kind, words in verbs.items() for verb in words.split())


HOST_ACCESS = "host.access"
"""Allows whatever the allow lists do not: privileged mode, host paths, devices and the like."""
SCHEDULE = "node.schedule"
READ_VALUES = "variable.read"
"""Shows the values of variables also to those who cannot deploy; see `values.py`."""

OPEN = _actions(
    system="ping version info df",
    swarm="inspect",
    event="list",
    plugin="list inspect",
    access="check",
    user="list inspect",
    account="list inspect",
    org="list inspect",
    team="list inspect",
    role="list inspect",
    grant="inspect",
    session="prepare create setup",
    vulndb="inspect",
    domain="list",
    certificate="read-ca",
)
"""Every authenticated caller has these. Their handlers show only what the caller may see."""

SELF_SERVICE = _actions(
    user="set-default",
    client="list create revoke",
    token="list create remove",
    session="remove",
    password="update",
    totp="create confirm disable",
)
"""Users have these for their own credentials; their handlers see to that."""

ADMIN_ONLY = _actions(
    swarm="init join leave update unlock unlock-key backup restore rejoin read-ca simulate",
    node="join withdraw heartbeat reboot",
    image="transfer move",
    build="relay",
    task="tunnel",
    stack="notify",
    audit="read",
    doctor="check",
    disk="inspect",
    history="read logs",
    access="inspect update",
    user="create update remove",
    account="create update remove",
    org="create update remove",
    team="create update remove",
    role="create update remove",
    totp="reset",
    provider="list inspect create update remove",
    web="inspect enable disable",
    registry="configure",
    vulndb="update",
    proxy="inspect enable disable",
    domain="assign remove",
    certificate="renew",
    alert="configure",
    backup="configure relay",
    volume="relay",
)
"""No role can have these, because they give control of the cluster or show all of it."""

_VIEW = _actions(
    service="list inspect logs explain",
    task="list inspect logs",
    stack="inspect",
    container="list inspect logs top stats diff wait",
    network="list inspect",
    volume="list inspect",
    secret="list inspect",
    config="list inspect",
    image="list inspect",
    node="list inspect",
    collection="list inspect",
    metrics="read",
    repo="list inspect pull",
    vuln="list inspect",
    trust="list",
    alert="list",
    channel="list",
    backup="list",
)
_WORKLOADS = _actions(
    service="create validate update remove rebalance",
    stack="deploy rollback",
    container="create start stop restart kill pause unpause rename update remove prune attach",
    network="create validate remove prune connect disconnect",
    volume="create move remove prune purge use update snapshot restore promote",
    secret="create update remove use",
    config="create update remove use",
    image="create load save tag push remove prune publish unpublish use scan sign",
    repo="create update remove push delete",
    vuln="dismiss",
    build="create list prune",
    registry="login inspect",
    alert="silence",
    channel="create remove test",
    backup="create restore",
)
_CONTROL = _actions(
    host="access",
    container="exec port-forward copy-from copy-to export commit",
    service="trace",
    network="diagnose",
    node="update remove schedule",
    collection="create update remove",
    grant="list create remove",
    trust="update",
    backup="remove",
    volume="migrate",
    variable="read",
)
GRANTABLE = _VIEW | _WORKLOADS | _CONTROL
"""Roles give these on collections."""

FILTERED = frozenset(action for action in GRANTABLE if action.endswith(".list")) - {"build.list"}
FILTERED |= {"repo.pull", "repo.inspect"}  # A repository may be public.
"""Every caller may ask for these lists, and gets the objects on which they have the action."""

HANDLER_CHECKED = _actions(
    service="create validate",
    network="create validate prune",
    container="create prune",
    volume="create prune purge update snapshot restore promote migrate",
    secret="create",
    config="create",
    collection="create",
    grant="create",
    image="create load tag prune publish scan sign",
    repo="create",
    vuln="inspect dismiss",
    trust="update",
    build="create list prune",
    registry="login inspect",
    alert="silence",
    channel="create remove test",
    backup="create restore remove",
)
"""A request with one of these that names no existing object passes the gate if the caller has the
action anywhere; its handler or transaction then decides. With others, it needs the action on `/`.
"""

SCHEDULER_ACTIONS = _actions(node="list inspect schedule")
RESTRICTED_ACTIONS = _VIEW | _WORKLOADS


def _built_in(name: str, description: str, actions: frozenset[str]) -> tuple[str, Role]:
    return name, Role(id=name, name=name, description=description, actions=tuple(sorted(actions)))


BUILT_IN_ROLES: Mapping[str, Role] = dict(
    (
        _built_in("view-only", "Sees objects and changes nothing", _VIEW),
        _built_in(
            "restricted-control",
            "Creates and changes workloads, but nothing that reaches the node",
            RESTRICTED_ACTIONS,
        ),
        _built_in("scheduler", "Sees nodes and places workloads on them", SCHEDULER_ACTIONS),
        _built_in("full-control", "Does everything; root on the nodes that it can use", GRANTABLE),
    )
)
