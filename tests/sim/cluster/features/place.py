"""Constraints, reservations and priorities: no task runs where it may not, or waits in vain."""

import re
from typing import ClassVar

from tests.sim.cluster.feature import Feature

_NAMES = ("place20", "place60", "place90")
_CPUS = 4
_CONSTRAINTS = (
    "node.labels.zone==a",
    "node.labels.zone!=b",
    "node.role==manager",
    "node.hostname!=n2",
)
_SETTINGS = (
    "--preemption",
    "--preemption=false",
    "--rebalance-joined 3",
    "--placement-strategy binpack",
)
_CREATE = "service create -d --no-resolve-image --update-timeout 15s --name"


def _draw_creation(rng, name):
    options = [
        f"--constraint {rng.choice(_CONSTRAINTS)}",
        f"--publish published={rng.choice((9001, 9002))},target=80,mode=host",
        "--update-order start-first",
    ]
    if (mode := rng.choice(("--mode global", *(f"--replicas {n}" for n in (1, 2, 4)))))[-1] != "l":
        options += ["--replicas-max-per-node 1", "--placement-pref spread=node.labels.zone"]
    chosen = " ".join([mode, *(option for option in options if rng.random() < 0.35)])
    cpus = rng.randint(1, 3)
    sizes = f"--priority {name[-2:]} --reserve-cpu {cpus} --limit-cpu {cpus}"
    return f"{_CREATE} {name} {sizes} {chosen} web:1"


def _meets(node, constraint):
    key, operator, value = re.split("([=!]=)", constraint)
    facts = {
        "node.labels.zone": node["Spec"]["Labels"].get("zone"),
        "node.role": node["Spec"]["Role"],
        "node.hostname": node["Description"]["Hostname"],
    }
    return (facts[key] == value) == (operator == "==")


def _list_ports(service):
    return {p["PublishedPort"] for p in service["Spec"].get("EndpointSpec", {}).get("Ports", ())}


class Place(Feature):
    """A service's name ends with its priority, and its limit shows its reservation."""

    rare_states = ("a task fits nowhere",)
    procedures: ClassVar = {
        "preempt": [
            "cluster 1 0 place",
            f"n1$ {_CREATE} place20 --priority 20 --reserve-cpu 3 --limit-cpu 3 web:1",
            f"n1$ {_CREATE} place90 --priority 90 --reserve-cpu 3 --limit-cpu 3 web:1",
        ]
    }

    @staticmethod
    def draw_lines(rng, managers, hosts):
        created = set()
        while True:
            name, host, cpus = rng.choice(_NAMES), rng.choice(hosts), rng.randint(1, 3)
            change = rng.choice(
                (
                    f"--constraint-{rng.choice(('add', 'rm'))} {rng.choice(_CONSTRAINTS)}",
                    *(f"--replicas {rng.randint(0, 5)}", "--force"),
                    f"--reserve-cpu {cpus} --limit-cpu {cpus}",
                )
            )
            questions = (
                *(f"simulate --kill {host}", f"simulate --drain {host} --scale {name}=5"),
                *(f"simulate --image {name}=web:2", f"service explain {name}"),
                *(f"node explain {host}", "service rebalance -d --all"),
            )
            commands = (
                *[f"service update -d {change} {name}"] * 2,
                f"node update --label-add zone={rng.choice('ab')} {host}",
                *(f"update {rng.choice(_SETTINGS)}", rng.choice(questions)),
            )
            command = rng.choice(commands) if name in created else _draw_creation(rng, name)
            created.add(name)
            yield f"{rng.choice(managers)}$ {command}"

    def set_up(self):
        self._preempts = True
        self.cluster.require("n1", "update --preemption")
        self.cluster.require("n1", "node update --label-add zone=a n1")
        for host in self.cluster.hosts.values():
            host.on_start.append(lambda _config, host=host: self._see_start(host))

    def announce(self, words):
        self._preempts &= "--preemption=false" not in words

    def _list_tasks(self, host_name):
        return [c for c in self.cluster.list_running("place") if c.host.name == host_name]

    def _see_start(self, host):
        taken = sum(c.config.limits.nano_cpus for c in self._list_tasks(host.name))
        if taken > _CPUS * 1e9:
            self.cluster.violate(f"a node is overbooked: {host.name}")

    def _read_services(self, manager):
        services = {s["Spec"]["Name"]: s for s in self.cluster.inspect(manager, "service")}
        return {name: services[name] for name in _NAMES if name in services}

    def check(self, manager):
        services, nodes = self._read_services(manager), self.cluster.inspect(manager, "node")
        for name, service in services.items():
            if "paused" not in service.get("UpdateStatus", {}).get("State", ""):
                for node in nodes:
                    yield from self._check_node(name, services, node)

    def _check_node(self, name, services, node):
        spec, host = services[name]["Spec"], node["Description"]["Hostname"]
        placement, tasks = spec["TaskTemplate"].get("Placement", {}), self._list_tasks(host)
        replicas = spec["Mode"].get("Replicated", {}).get("Replicas", len(self.cluster.hosts))
        most = 1 if "Global" in spec["Mode"] else placement.get("MaxReplicas") or replicas
        if not all(_meets(node, constraint) for constraint in placement.get("Constraints", ())):
            most = 0
        count = sum(task.service == name for task in tasks)
        missing = replicas - len(self.cluster.list_running(f"{name}."))
        if count > most or missing < 0:
            yield f"a task runs where it may not: {name} on {host}"
        if missing > 0 and count < most:
            self.cluster.reach("a task fits nowhere")
            staying = [task for task in tasks if task.service >= name or not self._preempts]
            free = _CPUS * 1e9 - sum(task.config.limits.nano_cpus for task in staying)
            taken = {port for task in tasks for port in _list_ports(services[task.service])}
            has_room = spec["TaskTemplate"]["Resources"]["Limits"]["NanoCPUs"] <= free
            if has_room and not taken & _list_ports(services[name]):
                yield f"a task waits although it fits: {name} on {host}"

    def summarize(self, _manager):
        return sorted(container.service for container in self.cluster.list_running("place"))

    def tear_down(self, manager):
        if services := self._read_services(manager):
            self.cluster.require(manager, f"service rm {' '.join(services)}")


FEATURE = Place
