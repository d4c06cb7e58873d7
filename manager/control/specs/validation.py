"""The rules for the specs of services, nodes and the cluster. Pure.

Each function returns nothing, or raises an `InvalidError` that names the wrong value and what to
do. The rules for containers are in `container`, those for ports that services share in
`manager.allocator.ports`, and settings that swarmd does not support yet are refused in
`unsupported`.

Source of the rules and limits: swarmkit manager/control (service.go, cluster.go, node.go).
"""

from __future__ import annotations

import msgspec

from manager.control.specs.container import check_container
from manager.control.specs.fields import check_service_fields
from proto.containers.hostaccess import policy_of
from proto.containers.logdrivers import LOG_DRIVERS, log_settings_of
from proto.errors import InvalidError, SequenceConflictError
from proto.networking.publicaddresses import read_public_label
from proto.objects import (
    NANOSECONDS,
    ClusterSpec,
    EndpointMode,
    EndpointSpec,
    GlobalJobMode,
    NodeSpec,
    Object,
    ObservedObject,
    Placement,
    PortMode,
    ReplicatedJobMode,
    ReplicatedMode,
    ResourceRequirements,
    Resources,
    RestartPolicy,
    ServiceMode,
    ServiceSpec,
    UpdateConfig,
    is_job,
)
from proto.parsing.address import PORT_MAX
from proto.parsing.names import check_name
from proto.services.autoscaling import AUTOSCALE, scaling_rule
from proto.services.choices import (
    BACKUP_INCLUDE_LABEL,
    DRAIN_ORDER,
    JOINED_MOVES,
    OUTAGE_WAIT,
    OVERLAP,
    PREEMPTION,
    STRATEGY,
    VOLUME_TRASH,
    check_choices,
    is_stopped,
)
from proto.services.portaddresses import check_addresses
from proto.services.schedules import schedule_of
from scheduler.constraints import check_constraints

NANO_CPUS_MIN = 1_000_000
MEMORY_BYTES_MIN = 4 * 1024 * 1024
SWAPPINESS_MAX = 100
GENERIC_MAX = 1_000_000
# The store and the orchestrator are measured with so many tasks. The limit keeps a typing error
# such as 1000000000 from creating as many rows.
REPLICAS_MAX = 100_000
# An update stores a spec three times, in one transaction: as the service's new spec, as its
# previous one, and as a spec version. See `TRANSACTION_BYTES_MAX`.
SPEC_BYTES_MAX = 450 * 1024
CERTIFICATE_SECONDS_MIN = 3_600
ELECTION_TICKS_MAX = 600
"""Larger values act as this one: a cluster that elects no leader could not take them back."""
HEARTBEAT_SECONDS_MIN = 0.1
# A node is told the period with its next heartbeat, so that a mistyped one has its effect as long.
HEARTBEAT_SECONDS_MAX = 3_600
SNAPSHOT_INTERVAL_MIN = 1
_INT64_MAX = 2**63 - 1

_Spec = ServiceSpec | NodeSpec | ClusterSpec


def check_service_spec(spec: ServiceSpec, former: ServiceSpec | None = None) -> None:
    """Refuse a service's spec that breaks a rule.

    On an update, `former` is the stored spec; the rules of `fields` only apply to what differs.
    """
    check_storable(spec, f"the specification of service {spec.name[:100]!r}")
    check_name("service", spec.name)
    check_choices(spec.labels)
    check_addresses(spec.labels)
    _check_mode(spec.mode)
    _check_job(spec)
    _check_schedule(spec)
    _check_scaling(spec)
    check_container(spec)
    if BACKUP_INCLUDE_LABEL in spec.labels or BACKUP_INCLUDE_LABEL in spec.task.container.labels:
        from proto.volumes.bindlabels import check_bind_labels  # noqa: PLC0415 -- rarely used

        check_bind_labels(spec)
    _check_resources(spec.task.resources)
    _check_restart(spec.task.restart)
    _check_placement(spec.task.placement, former)
    if spec.task.log_driver is None or spec.task.log_driver.name in {"", *LOG_DRIVERS}:
        log_settings_of(spec.task.log_driver)  # `unsupported` refuses other drivers.
    _check_not_negative("force update counter", spec.task.force_update)
    for word, config in (("update", spec.update), ("rollback", spec.rollback)):
        if config is not None:
            _check_update(word, config)
    if spec.endpoint is not None:
        _check_endpoint(spec.endpoint)
    check_service_fields(spec, former)


def check_storable(spec: _Spec, what: str) -> None:
    """Refuse a spec that is too large for the log, or that the log would not return unchanged."""
    try:
        data = msgspec.msgpack.encode(spec)
        restored = msgspec.msgpack.decode(data, type=type(spec))
    except (msgspec.MsgspecError, OverflowError, TypeError, UnicodeError) as error:
        raise InvalidError(f"{what} cannot be stored: {error}") from error
    if restored != spec:
        raise InvalidError(f"{what} cannot be stored: it does not survive encoding unchanged")
    if len(data) > SPEC_BYTES_MAX:
        raise InvalidError(
            f"{what} is {len(data)} bytes, the limit is {SPEC_BYTES_MAX}; make it smaller"
        )


def _check_not_negative(what: str, value: int) -> None:
    if value < 0:
        raise InvalidError(f"{what} is {value}: it cannot be negative")


def _check_count(what: str, value: int) -> None:
    _check_not_negative(what, value)
    if value > REPLICAS_MAX:
        raise InvalidError(f"{what} is {value}: a service can have at most {REPLICAS_MAX} tasks")


def _check_mode(mode: ServiceMode) -> None:
    if isinstance(mode, ReplicatedMode):
        _check_count("the number of replicas", mode.replicas)
    elif isinstance(mode, ReplicatedJobMode):
        _check_count("the number of completions", mode.total_completions)
        _check_count("the number of concurrent tasks", mode.max_concurrent)


def _check_scaling(spec: ServiceSpec) -> None:
    """Refuse a number of replicas that the service's own rule would change at once."""
    rule = scaling_rule(spec.labels)
    if rule is None:
        return
    if not isinstance(spec.mode, ReplicatedMode):
        raise InvalidError(
            f"service {spec.name} is not replicated, so it cannot be autoscaled: remove the label "
            f"{AUTOSCALE}"
        )
    # What nodes say of their tasks could otherwise lead to any number.
    _check_count(f"the max of the service label {AUTOSCALE}", rule.most)
    replicas, resources = spec.mode.replicas, spec.task.resources
    is_off = is_stopped(spec.labels) and not replicas
    if not is_off and not rule.least <= replicas <= rule.most:
        raise InvalidError(
            f"service {spec.name} is autoscaled between {rule.least} and {rule.most} replicas, "
            f"and cannot have {replicas}: choose a number in that range, or change the range with "
            "--autoscale"
        )
    if rule.memory and not (resources.reservations.memory_bytes or resources.limits.memory_bytes):
        raise InvalidError(
            f"service {spec.name} is autoscaled on memory usage, but has no memory reservation or "
            "limit: set --reserve-memory or --limit-memory"
        )


def _check_job(spec: ServiceSpec) -> None:
    if is_job(spec.mode) and (spec.update is not None or spec.rollback is not None):
        raise InvalidError(
            f"service {spec.name} is a job, which has no rolling updates: omit the update and "
            "rollback settings"
        )


def _check_schedule(spec: ServiceSpec) -> None:
    schedule = schedule_of(spec.labels)
    if schedule is None:
        return
    if not is_job(spec.mode):
        raise InvalidError(
            f"service {spec.name} has a schedule, which only jobs support: use the mode "
            "replicated-job or global-job, or omit the schedule"
        )
    schedule.check()
    if isinstance(spec.mode, GlobalJobMode) and OVERLAP.of(spec.labels) == "allow":
        raise InvalidError(
            f"runs of service {spec.name} cannot overlap because it is a global job: choose "
            "forbid or replace"
        )


def _check_resources(resources: ResourceRequirements) -> None:
    limits, reservations = resources.limits, resources.reservations
    _check_amounts("limit", limits)
    _check_amounts("reservation", reservations)
    _check_generic(resources)
    if limits.pids < -1:
        raise InvalidError(
            f"the pids limit is {limits.pids}: use a positive number, -1 for unlimited, or 0 for "
            "the node's default"
        )
    _check_not_negative("pids reservation", reservations.pids)
    _check_not_negative("swap reservation", reservations.swap_bytes)
    if limits.swap_bytes:
        raise InvalidError("set the swap limit with SwapBytes next to Limits, not inside Limits")
    for noun, limit, reserved in (
        ("CPU", limits.nano_cpus, reservations.nano_cpus),
        ("memory", limits.memory_bytes, reservations.memory_bytes),
        ("swap", max(resources.swap_bytes or 0, 0), reservations.swap_bytes),
    ):
        if limit and reserved > limit:
            raise InvalidError(
                f"{noun} reservation {reserved} is above the {noun} limit {limit}: lower the "
                "reservation or raise the limit"
            )
    swap, swappiness = resources.swap_bytes, resources.memory_swappiness
    if swap is not None and swap < -1:
        raise InvalidError(f"swap is {swap} bytes: it must be -1 (no limit), 0 or more")
    if swap is not None and swap > 0 and not limits.memory_bytes:
        raise InvalidError("a swap limit needs a memory limit; set both")
    if swappiness is not None and not -1 <= swappiness <= SWAPPINESS_MAX:
        raise InvalidError(f"memory swappiness is {swappiness}: it must be 0 to {SWAPPINESS_MAX}")


def _check_generic(resources: ResourceRequirements) -> None:
    if resources.limits.generic:
        raise InvalidError("generic resources cannot be set as limits: set them as reservations")
    for one in resources.reservations.generic:
        if not one.kind or not one.value:
            raise InvalidError("a generic resource needs a kind and a value, such as gpu=1")
        if not one.is_named and not 1 <= int(one.value) <= GENERIC_MAX:
            raise InvalidError(
                f"the reservation {one.kind}={one.value} must be from 1 to {GENERIC_MAX}"
            )


def _check_amounts(noun: str, amounts: Resources) -> None:
    if amounts.nano_cpus and amounts.nano_cpus < NANO_CPUS_MIN:
        raise InvalidError(
            f"invalid cpu value {amounts.nano_cpus / NANOSECONDS:g} of a {noun}: "
            f"must be at least {NANO_CPUS_MIN / NANOSECONDS:g}"
        )
    if amounts.memory_bytes and amounts.memory_bytes < MEMORY_BYTES_MIN:
        raise InvalidError(
            f"invalid memory value {amounts.memory_bytes} of a {noun}: must be at least 4MiB"
        )


def _check_restart(policy: RestartPolicy) -> None:
    _check_not_negative("restart delay", policy.delay_ns)
    _check_not_negative("restart window", policy.window_ns)
    _check_not_negative("maximum restart attempts", policy.max_attempts)


def _check_placement(placement: Placement, former: ServiceSpec | None) -> None:
    _check_not_negative("maximum replicas per node", placement.max_replicas_per_node)
    if former is None or placement.constraints != former.task.placement.constraints:
        check_constraints(placement.constraints)
    for preference in placement.spread_preferences:
        if not preference:
            raise InvalidError(
                "a placement preference is empty: use a value such as spread=node.labels.zone"
            )


def _check_update(word: str, config: UpdateConfig) -> None:
    _check_not_negative(f"{word} parallelism", config.parallelism)
    _check_not_negative(f"{word} delay", config.delay_ns)
    _check_not_negative(f"{word} monitor time", config.monitor_ns)
    if not 0 <= config.max_failure_ratio <= 1:
        raise InvalidError(
            f"{word} failure ratio is {config.max_failure_ratio:g}: it must be from 0 to 1"
        )
    if word == "rollback" and config.failure_action == "rollback":
        raise InvalidError(
            "a rollback cannot be rolled back: its failure action must be pause or continue"
        )


def _check_endpoint(endpoint: EndpointSpec) -> None:
    taken: set[tuple[str, int]] = set()
    for port in endpoint.ports:
        if not 1 <= port.target_port <= PORT_MAX:
            raise InvalidError(f"target port {port.target_port} must be from 1 to {PORT_MAX}")
        if not 0 <= port.published_port <= PORT_MAX:
            raise InvalidError(
                f"published port {port.published_port} must be from 1 to {PORT_MAX}, or 0 to "
                "assign one automatically"
            )
        key = (port.protocol, port.published_port)
        if port.published_port and key in taken:
            raise InvalidError(
                f"duplicate published ports provided: {port.published_port}/{port.protocol} is "
                "listed twice"
            )
        taken.add(key)
        if endpoint.mode is EndpointMode.DNSRR and port.publish_mode is PortMode.INGRESS:
            raise InvalidError(
                "EndpointSpec: port published with ingress mode can't be used with dnsrr mode; "
                f"publish port {port.target_port} with mode=host or use endpoint mode vip"
            )


def check_version(noun: str, row: Object, version: int) -> None:
    """Refuse a user's change of an object that was based on an outdated version of it.

    A version is outdated if a user has changed the object since, or a manager its specification, as
    an automatic roll-back does. Whatever else managers have written since,
    such as the progress of an update or the state of a node, does not count, because the user's
    change does not overwrite it.

    Args:
        noun: what a message calls the object.
        row: the object as it is stored.
        version: the version that the user's client has read.

    Raises:
        SequenceConflictError: the message has both versions.
    """
    oldest = row.asked_version if isinstance(row, ObservedObject) else row.version
    if not oldest <= version <= row.version:
        raise SequenceConflictError(noun, row.id, version, row.version)


def check_node_spec(spec: NodeSpec) -> None:
    """Refuse a node's spec that breaks a rule; a spec without a name is allowed."""
    check_storable(spec, "the specification of the node")
    if spec.name:
        check_name("node", spec.name)
    DRAIN_ORDER.check(spec.labels, "node")
    read_public_label(spec.labels)


def check_cluster_spec(spec: ClusterSpec) -> None:
    """Refuse a cluster's spec that breaks a rule."""
    check_storable(spec, "the specification of the cluster")
    policy_of(spec.allowed)
    JOINED_MOVES.check(spec.labels)
    STRATEGY.check(spec.labels, "cluster")
    OUTAGE_WAIT.check(spec.labels, "cluster")
    VOLUME_TRASH.check(spec.labels, "cluster")
    PREEMPTION.check(spec.labels, "cluster")
    if address := spec.labels.get("swarm.catalog"):
        from proto.deployments.templatewire import check_address  # noqa: PLC0415 -- only then

        check_address(address)
    if spec.task_history_retention_limit < 0:
        raise InvalidError(
            f"task history limit is {spec.task_history_retention_limit}: it cannot be negative"
        )
    if spec.raft_snapshot_interval < SNAPSHOT_INTERVAL_MIN:
        raise InvalidError(
            f"snapshot interval is {spec.raft_snapshot_interval}: it must be at least 1 log entry"
        )
    _check_not_negative("number of old snapshots", spec.raft_keep_old_snapshots)
    _check_not_negative(
        "number of log entries for slow followers", spec.raft_log_entries_for_slow_followers
    )
    if not 1 <= spec.raft_heartbeat_tick < spec.raft_election_tick:
        raise InvalidError(
            f"election tick is {spec.raft_election_tick}, heartbeat tick "
            f"{spec.raft_heartbeat_tick}: the election tick must be greater than the heartbeat "
            "tick, which must be at least 1"
        )
    heartbeat = spec.dispatcher_heartbeat_ns / NANOSECONDS
    if not HEARTBEAT_SECONDS_MIN <= heartbeat <= HEARTBEAT_SECONDS_MAX:
        raise InvalidError(
            f"heartbeat period is {heartbeat:g} s: it must be at least {HEARTBEAT_SECONDS_MIN:g} s "
            "and at most 1h"
        )
    if spec.node_cert_expiry_ns < CERTIFICATE_SECONDS_MIN * NANOSECONDS:
        raise InvalidError(
            f"certificate expiry is {spec.node_cert_expiry_ns / NANOSECONDS:g} s: "
            "minimum certificate expiry time is 1h"
        )
