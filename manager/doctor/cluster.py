"""Judges a cluster as a whole, for `swarm doctor`: quorum, versions, root and settings. Pure."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator

from manager.authority.families import group_by_family
from manager.doctor.findings import CLOCK_SECONDS_MAX, TIME_SERVICE
from manager.store import View
from manager.store.levels import list_old_managers
from pki.chain import load_certificates
from proto.ids import NodeID
from proto.levels import FEATURE_LEVEL
from proto.monitoring.checks import Check, or_else_ok, some_of
from proto.objects import OVERLAY, Cluster, ClusterSpec, Node, NodeRole
from proto.sessions.delays import MEMORY_SECONDS

MANAGERS_MAX = 7
"""More managers make each write slower, and hardly anything safer."""

SLOW_SECONDS_WARNING = 2.0
"""A heartbeat that is this late takes its node out of the load balancers by default."""

ROOT_DAYS_MIN = 180
_DAY_SECONDS = 86_400


def names_of(nodes: Iterable[Node]) -> tuple[str, ...]:
    """Return what checks call some nodes, in order."""
    return tuple(sorted(node.name or node.id for node in nodes))


def describe_node_removal(node: Node, name: str = "NODE") -> str:
    """Say how to remove a lost node, whose services wait for their data."""
    demotion = f"swarm node demote {name} and " * (node.spec.role is NodeRole.MANAGER)
    return (
        "If it is permanently lost, first restore its volumes on other nodes (swarm volume "
        f"restore, or promote for replicated ones), and then run {demotion}swarm node rm {name}."
    )


def describe_held(node: Node) -> Check:
    """Say that the leader waits for a node, and how to end that."""
    remedy = (
        "Check the network between these nodes and the leader. If a node is lost, swarm node drain "
        "replaces its tasks at once. swarm update --outage-wait sets the wait."
    )
    return Check("node", "failure", f"The leader is waiting: {node.status.message}.", remedy)


def quorum_checks(reachable: int, total: int, unwritable: int = 0) -> Iterator[Check]:
    """Say how many more voters may fail; `unwritable` of the reachable ones store no changes."""
    margin = reachable - unwritable - (total // 2 + 1)
    what = f"{reachable} of {total} managers are reachable"
    left = f"{margin} more may fail" if margin > 0 else "the next failure loses the quorum"
    if unwritable:
        what = f"{what}, but {unwritable} cannot store changes; {left}."
        remedy = "Free or repair their disks, or demote them and promote other nodes."
        yield Check("quorum", "warning" if margin > 0 else "failure", what, remedy)
    elif reachable < total:
        remedy = (
            "Restore the unreachable managers, or demote them and promote other nodes (swarm node "
            "ls)."
        )
        yield Check("quorum", "warning" if margin > 0 else "failure", f"{what}; {left}.", remedy)
    elif margin == 0:
        remedy = "Run three managers (swarm node promote), and take backups (swarm backup)."
        yield Check("quorum", "advice" if total == 1 else "warning", f"{what}; {left}.", remedy)
    elif total % 2 == 0 or total > MANAGERS_MAX:
        remedy = (
            "Run 3, 5 or 7 managers: an even number tolerates no more failures than the odd number "
            "below it."
        )
        yield Check("quorum", "advice", f"{what}; {left}.", remedy)
    else:
        yield Check("quorum", "ok", f"{what}; {left}.")


def version_checks(view: View, has_session: Callable[[NodeID], bool]) -> Iterator[Check]:
    """Say whether an upgrade is unfinished, and which nodes it waits for."""
    level = view.feature_level
    is_behind = level < FEATURE_LEVEL
    holding = names_of(list_old_managers(view.nodes, has_session)) if is_behind else ()
    if is_behind and not holding:
        what = f"The cluster has feature level {level}, and is about to raise it."
        yield Check("versions", "warning", what, "Run swarm doctor again in a moment.")
    elif is_behind:
        yield Check(
            "versions",
            "warning",
            f"The cluster stays at feature level {level} until these nodes support the next one.",
            "Upgrade, start or unlock swarmd on them, or remove them.",
            holding,
        )
    if outdated := [node for node in view.nodes if node.is_outdated]:
        what = "Their swarmd is too old for this cluster, so their tasks are not managed."
        remedy = "Upgrade swarmd on them, or remove them with swarm node rm --force."
        yield Check("versions", "failure", what, remedy, names_of(outdated))
    versions: dict[tuple[str, int], list[Node]] = {}
    for node in view.nodes:
        engine = node.description.engine
        if engine.version:
            versions.setdefault((engine.version, engine.feature_level), []).append(node)
    for (version, known), nodes in sorted(versions.items()):
        what = f"swarmd {version} supports feature level {known}; the cluster has level {level}."
        if len(versions) == 1:
            yield Check("versions", "ok", what)
        else:
            remedy = "Upgrade all nodes to the same version, managers first."
            yield Check("versions", "warning", what, remedy, names_of(nodes))


def check_families(nodes: Iterable[Node]) -> Iterator[Check]:
    """Name the nodes whose data path has another address family than that of most."""
    groups = group_by_family(nodes)
    if len(groups) > 1:
        few, most = sorted(groups, key=lambda family: (len(groups[family]), family))
        yield Check(
            "networks",
            "failure",
            f"These nodes send container traffic over {few} and the others over {most}, so overlay "
            "networks and the routing mesh do not connect them.",
            f"Have them leave, and join again with --data-path-addr and an {most} address.",
            names_of(groups[few]),
        )


def check_unreachable(nodes: Iterable[Node]) -> Iterator[Check]:
    """Say why the leader's probes have marked these nodes, which may be on no network."""
    for node in nodes:
        if mark := node.unreachable:
            yield Check("networks", "failure", mark.summary, mark.remedy, names_of([node]))


def clock_check(seconds_ahead: float) -> Check:
    """Judge how far a node's clock is ahead of the leader's at least; below 0 it is behind."""
    if abs(seconds_ahead) < CLOCK_SECONDS_MAX:
        return Check("clock", "ok", "The clock is in sync with the leader's.")
    word = "ahead of" if seconds_ahead > 0 else "behind"
    what = f"The clock is at least {abs(seconds_ahead):.0f} s {word} the leader's."
    return Check("clock", "warning", what, TIME_SERVICE)


def slowness_checks(nodes: Iterable[Node], now: float) -> list[Check]:
    """Name the nodes that were slow lately; `now` is in seconds since the epoch."""
    remedy = (
        "Look for CPU steal time, swapping or an overloaded network on that node; until the delays "
        "end, failures are detected later."
    )
    found = (
        Check(
            "node",
            "warning" if delay.seconds >= SLOW_SECONDS_WARNING else "advice",
            f"The node is slow: a recent heartbeat was {delay.seconds:g} s late.",
            remedy,
            names_of([node]),
        )
        for node in sorted(nodes, key=lambda node: (node.name, node.id))
        if (delay := node.delay) is not None and now - delay.at < MEMORY_SECONDS
    )
    return list(found)


def root_checks(cluster: Cluster, now: float) -> Iterator[Check]:
    """Judge the root certificate at the time `now`, in seconds since the epoch."""
    root = load_certificates(cluster.root_ca_certificate_pem.encode(), "the root certificate")[0]
    what = f"The root certificate is valid until {root.not_valid_after_utc:%Y-%m-%d}."
    if cluster.root_rotation is not None:
        remedy = "The rotation waits for every node: start the nodes that are down, or remove them."
        yield Check("certificates", "warning", "Root CA rotation is in progress.", remedy)
    elif root.not_valid_after_utc.timestamp() - now < ROOT_DAYS_MIN * _DAY_SECONDS:
        yield Check("certificates", "warning", what, "Replace it with swarm ca --rotate.")
    else:
        yield Check("certificates", "ok", what)


def security_checks(view: View) -> list[Check]:
    """Judge the cluster's settings. Source: CIS Docker Benchmark, section 7."""
    spec = view.require_cluster().spec
    plain = sorted(
        one.spec.name
        for one in view.networks
        if one.spec.driver == OVERLAY
        and not (one.spec.is_encrypted or one.spec.is_ingress or one.removed_at)
    )
    found = (
        Check("security", "advice", f"{what} (CIS, section 7).", remedy)
        for applies, what, remedy in (
            (
                not spec.auto_lock_managers,
                "Autolock is off, so anyone with access to a manager's disk can read all secrets",
                (
                    "Run swarm update --autolock=true, and store the key elsewhere. Managers then "
                    "need swarm unlock after each start: a reboot of the only manager, or of all "
                    "nodes, takes the services down until someone unlocks."
                ),
            ),
            (
                bool(plain) and spec.encrypts_traffic is False,
                f"These networks are not encrypted between nodes: {some_of(plain)}",
                (
                    "Run swarm update --encrypt-traffic=true, unless you trust the network between "
                    "the nodes."
                ),
            ),
            (
                spec.node_cert_expiry_ns > ClusterSpec().node_cert_expiry_ns,
                "Node certificates are valid for longer than the default",
                "Shorten their validity with swarm update --cert-expiry.",
            ),
        )
        if applies
    )
    # Only what was checked here: the nodes add their own security findings.
    passed = "Autolock is on, and node certificates are valid for no longer than the default."
    return or_else_ok("security", found, passed)
