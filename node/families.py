"""The figures of a node and of its cluster, with their names and meanings. Pure.

Where Docker's engine or cAdvisor has the same figure, it has the same name and labels here, so that
dashboards made for Docker Swarm go on working. That is why some gauges end in `_total`.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from typing import TYPE_CHECKING

import msgspec

from engine.backend import NodeInfo
from manager.store import View
from proto.metrics import Family, Histogram, Kind, Sample, by_label, single
from proto.objects import NodeState
from proto.states import TaskState
from worker.networking import NetworkFigures
from worker.runtime.api import ResourceUsage
from worker.summary import ContainerSummary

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
            "Containers of this node by state.",
            "state",
            states,
        ),
        single(
            "swarm_node_manager",
            "gauge",
            "Whether this node is a manager whose state can be read.",
            int(swarm.control_available),
        ),
        single(
            "swarm_node_error",
            "gauge",
            "Whether this node is in a swarm and cannot take part in it; docker info has the "
            "reason.",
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
        help_text = "This node; workers do not know the ID of their swarm."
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
                ("start", "expiry"), ("begins", "ends"), certificate, strict=True
            )
        ]
    return found


def process(usage: ProcessUsage) -> list[Family]:
    """Describe what the daemon uses."""
    return [
        single(
            "process_cpu_seconds_total",
            "counter",
            "Processor time that swarmd has used.",
            usage.cpu_seconds,
        ),
        single(
            "process_resident_memory_bytes", "gauge", "Memory that swarmd has.", usage.memory_bytes
        ),
        single("process_open_fds", "gauge", "File descriptors of swarmd.", usage.descriptors),
    ]


def networks(figures: NetworkFigures | None) -> list[Family]:
    """Describe the node's part of the cluster's networks; None if they could not be counted."""
    if figures is None:
        return []
    return [
        single(
            "swarm_overlay_networks",
            "gauge",
            "Overlay networks that this node knows.",
            figures.networks,
        ),
        single(
            "swarm_overlay_endpoints",
            "gauge",
            "Places of containers on these networks, on all nodes.",
            figures.endpoints,
        ),
        single(
            "swarm_overlay_virtual_addresses",
            "gauge",
            "Services with a virtual address, counted on each of these networks.",
            figures.virtual_addresses,
        ),
        single(
            "swarm_network_repairs_total",
            "counter",
            "How often swarmd restored links or rules that another program had changed.",
            figures.repairs,
        ),
        single(
            "swarm_dns_queries_total",
            "counter",
            "DNS queries of this node's containers.",
            figures.queries,
        ),
        single(
            "swarm_dns_forwarded_queries_total",
            "counter",
            "Those of them that other name servers were asked for.",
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
            "Processor time that a container has used.",
            "cpu_ns",
            _NANOSECONDS,
        ),
        family(
            "container_cpu_cfs_throttled_seconds_total",
            "counter",
            "Time in which a container had to wait because of its limit of processor time.",
            "throttled_ns",
            _NANOSECONDS,
        ),
        family(
            "container_memory_usage_bytes",
            "gauge",
            "Memory of a container, cached files included.",
            "memory_bytes",
        ),
        Family(
            "container_memory_working_set_bytes",
            "gauge",
            "Memory of a container without cached files that it has not read lately.",
            [Sample(_working_set(usage), labels) for labels, usage in used],
        ),
        Family(
            "container_spec_memory_limit_bytes",
            "gauge",
            "The limit of a container's memory, if it has one.",
            [
                Sample(usage.memory_limit_bytes, labels)
                for labels, usage in used
                if 0 < usage.memory_limit_bytes < _NO_LIMIT_BYTES
            ],
        ),
        family("container_processes", "gauge", "Processes of a container.", "processes"),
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
            "Whether this manager leads the others.",
            int(member.is_leader),
        ),
        single(
            "swarm_raft_has_leader",
            "gauge",
            "Whether this manager knows a leader; without one nothing can be changed.",
            int(has_leader),
        ),
        single(
            "swarm_raft_voters", "gauge", "Managers that have a vote, this one included.", voters
        ),
        single(
            "swarm_raft_reachable_voters",
            "gauge",
            "Those that this one has heard from lately; only a leader hears from all.",
            reachable,
        ),
        single("swarm_raft_term", "gauge", "The newest term that this manager knows.", member.term),
        single(
            "swarm_raft_last_index",
            "gauge",
            "The newest entry in this manager's log.",
            member.last_index,
        ),
        single(
            "swarm_raft_applied_index",
            "gauge",
            "The newest entry in this manager's state of the cluster.",
            member.applied_index,
        ),
        single(
            "swarm_raft_snapshot_index",
            "gauge",
            "The newest entry in this manager's snapshot on the disk.",
            member.snapshot_index,
        ),
        single(
            "swarm_raft_transaction_latency_seconds",
            "histogram",
            "How long changes took from this leader's log to their commit.",
            member.commit_seconds,
        ),
    ]


def latencies(tasks: TaskLatencies, sending: Histogram) -> list[Family]:
    """Describe how fast this manager gave tasks to nodes while it led."""
    return [
        single(
            "swarm_scheduler_latency_seconds",
            "histogram",
            "How long tasks waited from their creation until they had a node.",
            tasks.scheduling,
        ),
        single(
            "swarm_dispatcher_latency_seconds",
            "histogram",
            "How long tasks waited until they were sent to the node that they have.",
            sending,
        ),
        single(
            "swarm_dispatcher_scheduling_delay_seconds",
            "histogram",
            "How long tasks took from their creation until they ran.",
            tasks.starting,
        ),
    ]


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
            single(f"swarm_manager_{name}_total", "gauge", f"The swarm's {name}.", count)
            for name, count in counts
        ),
        by_label(
            "swarm_manager_nodes",
            "gauge",
            "The swarm's nodes by state.",
            "state",
            ((name, nodes[state]) for state, name in _NODE_STATES.items()),
        ),
        by_label(
            "swarm_manager_tasks_total",
            "gauge",
            "The swarm's tasks by state, those that have ended and are kept as history included.",
            "state",
            ((state.name.lower(), tasks[state]) for state in TaskState),
        ),
        *_services(view),
    ]


def _services(view: View) -> Iterable[Family]:
    from manager.control.service_changes import statuses_of  # noqa: PLC0415 -- managers only

    found = [(one.spec.name, status) for one, status in statuses_of(view)]
    return (
        by_label(
            "swarm_service_desired_tasks",
            "gauge",
            "Tasks of a service that are to run.",
            "service",
            ((name, status.desired_tasks) for name, status in found),
        ),
        by_label(
            "swarm_service_running_tasks",
            "gauge",
            "Tasks of a service that run.",
            "service",
            ((name, status.running_tasks) for name, status in found),
        ),
    )
