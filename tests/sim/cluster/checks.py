"""Checks in the user's terms, from what the command line prints and what runs on the machines.

Each yields its findings, whose text up to the first colon names the kind.
"""

import os
from collections import defaultdict
from functools import partial
from pathlib import Path

from proto.states import TaskState
from tests.sim.node.machine import TASK_LABEL

from .conformance import check_template
from .containers import IMAGES
from .kernel import DATA_FILE

_SERVICE = "com.docker.swarm.service.name"


class DataWatch:
    """Each task appends a line to its volume when it starts, and must find all earlier lines.

    The first line counts once the leader knows of the process. Before that, it has had no client.
    """

    def __init__(self, cluster):
        self._cluster = cluster
        self._written = defaultdict(str)
        self._homes, self._lost = defaultdict(set), set()
        for host in cluster.hosts.values():
            host.on_start.append(partial(self._write, host))

    def give_up(self, host_name):
        """Expect nothing more of the volumes on a node that the user removes."""
        self._lost.add(host_name)

    @property
    def has_lost_nodes(self):
        """Whether the user has removed a node, for whose volumes tasks may wait."""
        return bool(self._lost)

    def _write(self, host, config):
        self._cluster.note("container starts", on=host.name, name=config.name)
        if directory := _find_volume(config):
            is_global = not config.name.split(".")[1].isdigit()  # Each node has its own volume.
            self.append(
                host, config, directory, f"{directory.parent.name} of {host.name}" * is_global
            )

    def append(self, host, config, directory, name=""):
        """Let a container that starts read and write a volume."""
        name, file = name or directory.parent.name, directory / DATA_FILE
        self._homes[name].add(host.name)
        if self._homes[name] & self._lost:
            return
        found = file.read_text() if file.exists() else ""
        if not found.startswith(self._written[name]):
            if not (task := self._find_task(config)) or task.desired_state > TaskState.RUNNING:
                return  # Its node has not heard yet that it was replaced. It gets no client.
            self._cluster.violate(f"a task sees the wrong data: {name} on {host.name}")
        running = host.machine.runtime.running().values()
        if len(writers := [c.name for c in running if _find_volume(c) == directory]) > 1:
            self._cluster.violate(f"a volume has two writers: {name}: {writers}")
        file.write_text(content := f"{found}{config.name}\n")
        os.utime(file, (host.clock.wall(),) * 2)
        if self._written[name]:
            self._written[name] = content
        else:
            self._await_report(host, config, name, content)

    def _find_task(self, config):
        return self._cluster.committed.tasks.get(config.labels[TASK_LABEL])

    def _await_report(self, host, config, name, content):
        task = self._find_task(config)
        if task and task.status.pid and task.desired_state is TaskState.RUNNING:
            self._written[name] = content
        elif config.id in host.machine.runtime.running():
            self._cluster.loop.after(0.02, self._await_report, host, config, name, content)


def _find_volume(config):
    return next((Path(mount.source) for mount in config.mounts if mount.target == "/data"), None)


def _read_service_facts(cluster, manager):
    facts = {}
    for service in cluster.inspect(manager, "service"):
        spec = service["Spec"]
        if cluster.is_of_feature(spec["Name"]):
            continue
        (mode,) = spec["Mode"].values()
        replicas = mode.get("Replicas", mode.get("TotalCompletions", "global"))
        facts[spec["Name"], "replicas"] = str(replicas)
        facts[spec["Name"], "image"] = spec["TaskTemplate"]["ContainerSpec"]["Image"]
    return facts


def read_facts(cluster, manager):
    """Return the facts for a `Ledger`."""
    facts = _read_service_facts(cluster, manager)
    for node in cluster.inspect(manager, "node"):
        for field in ("Role", "Availability"):
            facts[node["Description"]["Hostname"], field.lower()] = node["Spec"][field]
    return facts


def check_nodes(cluster, manager):
    """All nodes are Ready, and have the roles that they were given."""
    for node in cluster.inspect(manager, "node"):
        name, is_manager = node["Description"]["Hostname"], node["Spec"]["Role"] == "manager"
        if node["Status"]["State"] != "ready":
            yield f"a node is not Ready: {name}: {node['Status']}"
        is_reachable = node.get("ManagerStatus", {}).get("Reachability") == "reachable"
        if {is_reachable, cluster.run(name, "node ls -q").code == 0} != {is_manager}:
            yield f"a node does not have its role: {name}"
    if "true" in cluster.require(manager, "info -f {{.Swarm.Cluster.RootRotationInProgress}}"):
        yield "the rotation of the CA does not end"


def check_containers(cluster, manager):
    """The machines run what the services ask for and nothing else, and jobs are complete."""
    running = defaultdict(list)
    for host in cluster.hosts.values():
        for config in host.machine.runtime.running().values():
            running[config.labels[_SERVICE]].append(" ".join(config.argv))
    facts = _read_service_facts(cluster, manager)
    services = {service["Spec"]["Name"]: service for service in cluster.inspect(manager, "service")}
    for row in cluster.list(manager, "service ls"):
        if cluster.is_of_feature(name := row["Name"]):
            running.pop(name, None)
            continue
        replicas = facts[name, "replicas"]
        count = len(cluster.hosts) if replicas == "global" else int(replicas)
        wanted, shown = [IMAGES[facts[name, "image"]]] * count, f"{count}/{count}"
        if "job" in row["Mode"]:
            wanted, shown = [], f"{shown} completed"
        if (found := running.pop(name, [])) != wanted:
            yield f"a service does not run as specified: {name} has {found}, not {wanted}"
        if shown not in row["Replicas"]:
            yield f"service ls is wrong: {name} has {row['Replicas']}, not {shown}"
        for container in cluster.list_running(f"{name}."):
            yield from check_template(services[name], container)
    if not all(map(cluster.is_of_feature, running)):
        yield f"containers run without a service: {dict(running)}"


def check_updates(cluster, manager):
    """No update or rollback is under way."""
    for service in cluster.inspect(manager, "service"):
        if service.get("UpdateStatus", {}).get("State") in {"updating", "rollback_started"}:
            yield f"an update does not end: {service['Spec']['Name']}"


def check_deployments(cluster, manager):
    """Each stack's last deployment has an outcome, and at most one is live."""
    for stack in cluster.require(manager, "stack ls -q").split():
        line = f"stack deployments -a {stack} --format '{{{{.Outcome}}}} {{{{.Live}}}}'"
        rows = [row.split() for row in cluster.require(manager, line).splitlines()]
        if any(row[0] == "rolling-out" for row in rows) or sum("yes" in row for row in rows) > 1:
            yield f"a deployment has no outcome: {stack} has {rows}"


def check_networks(cluster, _manager):
    """On each network that it has, a node sends to all running containers and to no others."""
    places = [
        (place.network_id, place.addresses[0].partition("/")[0])
        for host in cluster.hosts.values()
        for container in host.machine.runtime.running()
        for place in host.machine.network.places.get(container, ())
    ]
    for host in cluster.hosts.values():
        state = host.machine.network.networks
        known = [
            (network, endpoint.addresses[0].partition("/")[0])
            for network, endpoints in state.endpoints.items()
            for endpoint in endpoints.values()
            if endpoint.is_serving and endpoint.service_id
        ]
        if sorted(known) != (wanted := sorted(p for p in places if p[0] in state.networks)):
            yield f"a node sends to the wrong addresses: {host.name} has {known}, not {wanted}"


def check_alerts(cluster, manager):
    """No alert fires in a healthy cluster."""
    for row in cluster.list(manager, "alert ls"):
        if row["Rule"] != "update-rolled-back":  # It holds until the next deployment.
            yield f"an alert does not end: {row['Rule']}: {row['Summary']}"


def check_leftovers(cluster, manager):
    """Without services, the machines have no container, interface or port, and lists no trace."""
    for line in ("alert silence", "route ls", "stack ls"):
        rows = cluster.require(manager, line).splitlines()[1:]
        if left := [row for row in rows if not row.startswith("node/")]:
            yield f"something is left over: {line} has {left}"
    for host in cluster.hosts.values():
        network = host.machine.network
        if left := [*host.machine.runtime.all_ids(), *network.attachments, *network.mesh_ports()]:
            yield f"something is left over: {host.name} has {left}"
