"""The figures of a node and of its cluster, with their names and meanings. Pure.

Where Docker's engine or cAdvisor has the same figure, it has the same name and labels here, so that
dashboards made for Docker Swarm go on working. That is why some gauges end in `_total`.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from typing import TYPE_CHECKING

import msgspec

from engine.interfaces.backend import NodeInfo
from manager.store import View
from proto.monitoring.metrics import Family, Histogram, Kind, Sample, by_label, single
from proto.objects import NodeState
from proto.states import TaskState
from worker.network.networking import NetworkFigures
from worker.runtime.api import ResourceUsage
from worker.task.summary import ContainerSummary

if TYPE_CHECKING:
    from manager.orchestrator.latencies import TaskLatencies
    from raft.node import RaftNode

_NANOSECONDS = 10**9
_SERVICE_LABEL = "com.docker.swarm.service.name"
_NODE_STATES = {
    NodeState.UNKNOWN: "unknown",
    NodeState.DOWN: "down",
    NodeState.READY: "ready",
    NodeState.DISCONNECTED: "disconnected",
}


class ProcessUsage(msgspec.Struct, frozen=True, kw_only=True):
    """What the daemon itself uses."""

    cpu_seconds: float
    memory_bytes: int
    descriptors: int


def node(facts: NodeInfo, certificate: tuple[float, float] | None) -> list[Family]:
    """Describe the node; `certificate` is when its certificate begins and ends."""
    swarm = facts.swarm
    states = (
        ("running", facts.containers_running),
        ("paused", facts.containers_paused),
        ("stopped", facts.containers_stopped),
    )
    found = [
        by_label(
            "engine_daemon_container_states_containers",
            "gauge",
            "Number of containers on this node, by state.",
            "state",
            states,
        ),
        single(
            "swarm_node_manager",
            "gauge",
            "Whether this node is a manager with readable cluster state.",
            int(swarm.control_available),
        ),
        single(
            "swarm_node_error",
            "gauge",
            "Whether this node is in a swarm but cannot participate; docker info shows the reason.",
            int(swarm.local_node_state in {"error", "locked"}),
        ),
    ]
    if facts.node_id:
        labels = {
            "node_id": facts.node_id,
            "swarm_id": "" if swarm.cluster is None else swarm.cluster.id,
            "hostname": facts.name,
            "version": facts.version,
        }
        help_text = "Information about this node; the cluster ID is empty on workers."
        found.append(Family("swarm_node_info", "gauge", help_text, (Sample(1, labels),)))
    if certificate is not None:
        found += [
            single(
                f"swarm_node_certificate_{name}_seconds",
                "gauge",
                f"When this node's certificate {verb}, in seconds since the epoch.",
                date,
            )
            for name, verb, date in zip(
                ("start", "expiry"), ("becomes valid", "expires"), certificate, strict=True
            )
        ]
    return found


def process(usage: ProcessUsage) -> list[Family]:
    """Describe what the daemon uses."""
    return [
        single(
            "process_cpu_seconds_total",
            "counter",
            "CPU time used by swarmd.",
            usage.cpu_seconds,
        ),
        single(
            "process_resident_memory_bytes",
            "gauge",
            "Resident memory of swarmd.",
            usage.memory_bytes,
        ),
        single("process_open_fds", "gauge", "Open file descriptors of swarmd.", usage.descriptors),
    ]


def networks(figures: NetworkFigures | None) -> list[Family]:
    """Describe the node's part of the cluster's networks; None if they could not be counted."""
    if figures is None:
        return []
    return [
        single(
            "swarm_overlay_networks",
            "gauge",
            "Overlay networks known to this node.",
            figures.networks,
        ),
        single(
            "swarm_overlay_endpoints",
            "gauge",
            "Container endpoints on this node's overlay networks, across all nodes.",
            figures.endpoints,
        ),
        single(
            "swarm_overlay_virtual_addresses",
            "gauge",
            "Services with a VIP, counted once per overlay network of this node.",
            figures.virtual_addresses,
        ),
        single(
            "swarm_network_repairs_total",
            "counter",
            "Number of times swarmd restored interfaces or rules that another program had changed.",
            figures.repairs,
        ),
        single(
            "swarm_dns_queries_total",
            "counter",
            "DNS queries from this node's containers.",
            figures.queries,
        ),
        single(
            "swarm_dns_forwarded_queries_total",
            "counter",
            "DNS queries forwarded to upstream servers.",
            figures.forwarded_queries,
        ),
    ]


def containers(found: Sequence[tuple[ContainerSummary, ResourceUsage | None]]) -> list[Family]:
    """Describe what running containers use; None for one that has just ended."""
    used = [(_labels_of(one), usage) for one, usage in found if usage is not None]

    def family(name: str, kind: Kind, help_text: str, field: str, unit: int = 1) -> Family:
        values = ((labels, getattr(usage, field)) for labels, usage in used)
        return Family(name, kind, help_text, [Sample(value / unit, one) for one, value in values])

    return [
        family(
            "container_cpu_usage_seconds_total",
            "counter",
            "CPU time used by a container.",
            "cpu_ns",
            _NANOSECONDS,
        ),
        family(
            "container_cpu_cfs_throttled_seconds_total",
            "counter",
            "Time a container was throttled by its CPU limit.",
            "throttled_ns",
            _NANOSECONDS,
        ),
        family(
            "container_memory_usage_bytes",
            "gauge",
            "Memory usage of a container, including page cache.",
            "memory_bytes",
        ),
        Family(
            "container_memory_working_set_bytes",
            "gauge",
            "Working set of a container: memory usage without inactive page cache.",
            [Sample(_working_set(usage), labels) for labels, usage in used],
        ),
        Family(
            "container_spec_memory_limit_bytes",
            "gauge",
            "Memory limit of a container, if it has one.",
            [
                Sample(usage.memory_limit_bytes, labels)
                for labels, usage in used
                if 0 < usage.memory_limit_bytes < _NO_LIMIT_BYTES
            ],
        ),
        family("container_processes", "gauge", "Number of processes in a container.", "processes"),
        *_traffic(used),
    ]


# Control groups v1 write "no limit" as the largest number of pages.
_NO_LIMIT_BYTES = 1 << 62


def _labels_of(container: ContainerSummary) -> dict[str, str]:
    labels = {"id": container.id, "name": container.name, "image": container.image}
    service = container.labels.get(_SERVICE_LABEL) if container.task_id else None
    if service is not None:
        labels["container_label_" + _SERVICE_LABEL.replace(".", "_")] = service
    return labels


def _working_set(usage: ResourceUsage) -> int:
    details = usage.memory_details
    inactive = details.get("total_inactive_file", details.get("inactive_file", 0))
    return max(usage.memory_bytes - inactive, 0)


def _traffic(used: Sequence[tuple[dict[str, str], ResourceUsage]]) -> Iterator[Family]:
    directions = (
        ("container_network_receive_bytes_total", "received", "received_bytes"),
        ("container_network_transmit_bytes_total", "sent", "sent_bytes"),
    )
    for name, verb, field in directions:
        samples = [
            Sample(getattr(one, field), {**labels, "interface": one.name})
            for labels, usage in used
            for one in usage.interfaces
        ]
        yield Family(name, "counter", f"Bytes that a container has {verb}.", samples)


def log(member: RaftNode, *, reachable: int, voters: int, has_leader: bool) -> list[Family]:
    """Describe this manager's member of the replicated log, and the group as it sees it."""
    return [
        single(
            "swarm_manager_leader",
            "gauge",
            "Whether this manager is the Raft leader.",
            int(member.is_leader),
        ),
        single(
            "swarm_raft_has_leader",
            "gauge",
            "Whether this manager knows a leader; without one, no changes are possible.",
            int(has_leader),
        ),
        single("swarm_raft_voters", "gauge", "Voting managers, including this one.", voters),
        single(
            "swarm_raft_reachable_voters",
            "gauge",
            "Managers that this one has recently heard from; only the leader hears from all.",
            reachable,
        ),
        single("swarm_raft_term", "gauge", "Current Raft term of this manager.", member.term),
        single(
            "swarm_raft_last_index",
            "gauge",
            "Index of the last entry in this manager's Raft log.",
            member.last_index,
        ),
        single(
            "swarm_raft_applied_index",
            "gauge",
            "Index of the last Raft entry applied to this manager's cluster state.",
            member.applied_index,
        ),
        single(
            "swarm_raft_snapshot_index",
            "gauge",
            "Index of the last Raft entry in this manager's snapshot on disk.",
            member.snapshot_index,
        ),
        single(
            "swarm_raft_transaction_latency_seconds",
            "histogram",
            "Time from appending a change to this leader's Raft log until its commit.",
            member.commit_seconds,
        ),
    ]


def latencies(tasks: TaskLatencies, sending: Histogram) -> list[Family]:
    """Describe how fast this manager gave tasks to nodes while it led."""
    return [
        single(
            "swarm_scheduler_latency_seconds",
            "histogram",
            "Time from task creation until assignment to a node.",
            tasks.scheduling,
        ),
        single(
            "swarm_dispatcher_latency_seconds",
            "histogram",
            "Time tasks waited before they were dispatched to their assigned node.",
            sending,
        ),
        single(
            "swarm_dispatcher_scheduling_delay_seconds",
            "histogram",
            "Time from task creation until the task was running.",
            tasks.starting,
        ),
    ]


def describe_heartbeat(seconds: float) -> Family:
    """Describe the heartbeat period that this manager asks for."""
    return single(
        "swarm_dispatcher_heartbeat_period_seconds",
        "gauge",
        "Heartbeat period of the nodes, which grows while a manager is overloaded; 0 on followers.",
        seconds,
    )


def cluster(view: View) -> list[Family]:
    """Describe the cluster's objects. For 100,000 tasks this takes a few tenths of a second."""
    nodes = Counter(one.status.state for one in view.nodes)
    tasks = Counter(one.status.state for one in view.tasks)
    counts = (
        ("services", len(view.services)),
        ("networks", len(view.networks)),
        ("secrets", len(view.secrets)),
        ("configs", len(view.configs)),
    )
    return [
        *(
            single(f"swarm_manager_{name}_total", "gauge", f"Number of {name} in the swarm.", count)
            for name, count in counts
        ),
        by_label(
            "swarm_manager_nodes",
            "gauge",
            "Number of nodes in the swarm, by state.",
            "state",
            ((name, nodes[state]) for state, name in _NODE_STATES.items()),
        ),
        by_label(
            "swarm_manager_tasks_total",
            "gauge",
            "Number of tasks in the swarm by state, including finished tasks kept as history.",
            "state",
            ((state.name.lower(), tasks[state]) for state in TaskState),
        ),
        *_services(view),
    ]


def _services(view: View) -> Iterable[Family]:
    from manager.control.specs.service_changes import statuses_of  # noqa: PLC0415 -- managers only

    found = [(one.spec.name, status) for one, status in statuses_of(view)]
    return (
        by_label(
            "swarm_service_desired_tasks",
            "gauge",
            "Desired number of tasks of a service.",
            "service",
            ((name, status.desired_tasks) for name, status in found),
        ),
        by_label(
            "swarm_service_running_tasks",
            "gauge",
            "Running tasks of a service.",
            "service",
            ((name, status.running_tasks) for name, status in found),
        ),
    )
