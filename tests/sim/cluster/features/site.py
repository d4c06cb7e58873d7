"""A site with start-first updates serves whenever it can, and bystanders are left alone."""

import math
from functools import partial
from typing import ClassVar

from proto.objects import Task
from proto.states import TaskState
from tests.sim.cluster.conformance import check_template
from tests.sim.cluster.feature import RECOVERY_SECONDS, Feature
from tests.sim.node.machine import TASK_LABEL

_PORT = 8100
_FAIL_OVER_SECONDS = 30.0
_OUTAGE_SECONDS = 40.0
"""How much longer the leader waits if half of the nodes go silent together."""
_LOSSES = ("unplug", "isolate", "reboot")
_IMAGES = ("web:1", "web:2", "web:3", "web:2", "crash:1", "sick:1", "nowhere.test/web:1")
_UPDATE = "service update -d --no-resolve-image"
_OPTIONS = (
    *("--update-failure-action rollback", "--update-failure-action pause", "--update-delay 2s"),
    *("--update-parallelism 2", "--update-parallelism 0", "--update-steps 1,pause,50%,3s"),
    *("--update-steps ''", "--drain-delay 2s", "--update-timeout 20s", "--update-canary=false"),
    *("--reserve-cpu 64", "--reserve-cpu 0"),  # No node has so many.
)
_OF_CONTROL_PLANE = {
    *("advance-clock", "rewind-clock", "interrupt", "reform"),
    *("slow-disk", "fill-disk", "fail-disk", "fail-memory"),
}
"""These are no reason for any request to fail."""
_STOPS = {"kill", "unplug", "restart", "reboot"}


class Site(Feature):
    """A visitor asks each node four times a second. `site-global` and `site-still` never change."""

    rare_states = (
        *("a site fails over", "a site serves beside a failed update"),
        *("a site serves after a drain", "a site outlasts two faults"),
    )
    procedures: ClassVar = {
        "steps": ["cluster 1 1 site", f"n1$ {_UPDATE} --update-steps 1,2s --image web:2 site"]
    }

    @staticmethod
    def draw_lines(rng, managers, hosts):
        while True:
            update = f"{_UPDATE} {rng.choice(_OPTIONS)} --image {rng.choice(_IMAGES)}"
            steer = rng.choice(("--pause", "--resume", "--resume", "--cancel --back"))
            others = (
                *(f"service update -d {steer}", f"{_UPDATE} --replicas {rng.randint(1, 4)}"),
                f"service {rng.choice(('rollback', 'restart', 'rebalance'))} -d",
            )
            if rng.random() < 0.1:
                yield f"after 0 slow-kernel {rng.choice(hosts)} for 20"
            yield f"{rng.choice(managers)}$ {rng.choice((update, update, *others))} site"
            if rng.random() < 0.15:
                yield f"after 0 {rng.choice(_LOSSES)} {rng.choice(hosts)} for 35\nwait 32"
            elif rng.random() < 0.08:
                first, second = (f"{rng.choice(_LOSSES)} {rng.choice(hosts)}" for _ in range(2))
                gap = rng.choice((0, 2, 8))
                yield f"after 0 {first} for 85\nafter {gap} {second} for 85\nwait 82"
            elif rng.random() < 0.08:
                node, change = (
                    rng.choice(hosts),
                    f"{rng.choice(managers)}$ node update --availability",
                )
                yield f"{change} drain {node}\nwait 32\n{change} active {node}"

    def set_up(self):
        cluster, create = self.cluster, "service create -d --no-resolve-image --name"
        cluster.require("n1", "network create site")
        cluster.require("n1", f"{create} site-global --mode global --network site web:1")
        cluster.require("n1", f"{create} site-still --replicas 2 web:1")
        cluster.require(
            "n1",
            f"{create} site --replicas 2 --network site --publish {_PORT}:80 --health-cmd true "
            "--health-interval 1s --update-order start-first --rollback-order start-first web:1",
        )
        cluster.wait(4)
        self._served_at, self._withdrawn, self._is_open = None, set(), True
        self._is_rebalanced, self._replicas_min = False, 2
        self._withdrawn_at = -math.inf
        for host in cluster.hosts.values():
            host.on_signal.append(partial(self._see_stop, host))
        self._stopped_early = set()
        cluster.on_change.append(self._see_change)
        cluster.repeat(0.25, self._visit)

    def _see_change(self, _old, new):
        if isinstance(new, Task) and new.status.state < TaskState.RUNNING < new.desired_state:
            self._stopped_early.add(new.id)

    def announce(self, words):
        if words[0] == "node" and {"drain", "pause"} & set(words):
            self._withdrawn.add(words[-1])
            self._withdrawn_at = self.cluster.loop.time()
        self._is_rebalanced |= "--rebalance-joined" in words or "--all" in words
        if words[-3:] == ["--replicas", "1", "site"]:
            self._replicas_min = 1

    def _see_stop(self, host, config):
        service = config.name.partition(".")[0]
        if not self._is_open or host.name in self._withdrawn:
            return
        faults = self.cluster.faults
        own = {fault.kind for fault in faults if host in fault.hosts}
        if service == "site-global":
            # A node that returns keeps only the tasks that it had reported as running.
            is_unreported = own and config.labels[TASK_LABEL] in self._stopped_early
            is_excused = is_unreported or own & {"reboot", "rough"}
        elif service == "site-still":
            is_restart = [fault.kind for fault in faults] == ["restart"]
            is_hit = own or any(fault.kind not in _STOPS for fault in faults)
            is_excused = self._is_rebalanced or (is_hit and not is_restart)
        else:
            return
        if not is_excused:
            self.cluster.violate(f"a task is stopped without a reason: {config.name}, {host.name}")

    def _find_failure(self, hosts):
        """Describe a request to one of the hosts that could fail."""
        alive = [c for c in self.cluster.list_running("site.") if c.host in hosts and c.is_serving]
        addresses = {c.places[0].addresses[0].partition("/")[0] for c in alive}
        for host in hosts:
            state = host.machine.network.networks
            port = state.ports.get((_PORT, "tcp"))
            nodes = {node for node, weight in port.weights if weight} if port else set()
            if not nodes or not nodes <= {c.node for c in alive}:
                return f"the port of {host.name} leads to {sorted(nodes)}"
            if (network := alive[0].places[0].network_id) in state.networks:
                endpoints = state.serving(network, port.service_id).values()
                targets = {endpoint.addresses[0].partition("/")[0] for endpoint in endpoints}
                if not targets or not targets <= addresses:
                    return f"the VIP on {host.name} leads to {sorted(targets)}"
        return ""

    def _visit(self):
        cluster, hosts = self.cluster, list(self.cluster.hosts.values())
        if not self._is_open or cluster.loop.time() < self._withdrawn_at + _FAIL_OVER_SECONDS:
            return
        if cluster.is_calm() and not self._find_failure(hosts):
            self._served_at = cluster.loop.time()
            if self._withdrawn:
                cluster.reach("a site serves after a drain")
            if any(c.config.argv[0] != "/web" for c in cluster.list_running("site.")):
                cluster.reach("a site serves beside a failed update")
        elif self._served_at and (failure := self._find_failure(self._list_able(hosts))):
            cluster.violate(f"a site that could serve does not: {failure}")

    def _list_able(self, hosts):
        """Return the hosts that must serve, given the faults since all of them last did."""
        cluster = self.cluster
        faults = [fault for fault in cluster.faults if fault.began >= self._served_at]
        now = cluster.loop.time()
        if all(fault.kind in _OF_CONTROL_PLANE for fault in faults):
            is_drain_delayed = faults and self._withdrawn_at >= self._served_at
            return hosts if self._can_run(hosts) and not is_drain_delayed else []
        if len(faults) > 2 or any(f.kind not in _LOSSES or len(f.hosts) != 1 for f in faults):
            return []
        changes = (at for fault in faults for at in (fault.began, fault.ended) if at <= now)
        is_due = max(changes) + _FAIL_OVER_SECONDS + _OUTAGE_SECONDS * (len(faults) - 1) < now
        lost = [fault.hosts[0] for fault in faults if now < fault.ended]
        others, managers = [host for host in hosts if host not in lost], faults[0].managers
        has_quorum = 2 * sum(host in others for host in managers) > len(managers)
        if not (lost and is_due and has_quorum and self._can_run(others)):
            return []
        cluster.reach("a site outlasts two faults" if len(faults) > 1 else "a site fails over")
        return others

    def _can_run(self, hosts):
        return any(host.name not in self._withdrawn for host in hosts)

    def repair_services(self, manager):
        self.cluster.settle(self._check_recovery, seconds_max=RECOVERY_SECONDS)
        options = "--update-steps '' --update-delay 0s --reserve-cpu 0 --force --image web:1"
        self.cluster.require(manager, f"{_UPDATE} {options} site")

    def check_recovery(self, manager):
        can_run = self._can_run(self.cluster.hosts.values())
        return self._check_recovery(self.cluster, manager) if can_run else ()

    def _check_recovery(self, cluster, _manager):
        """Whatever has become of its updates, a version that has served returns by itself."""
        if failure := self._find_failure(list(cluster.hosts.values())):
            yield f"a site does not serve again by itself: {failure}"
        count = sum(container.is_serving for container in cluster.list_running("site."))
        if count < self._replicas_min:
            yield f"a site does not get its replicas back by itself: it has {count}"

    def check(self, manager):
        cluster = self.cluster
        service, running = cluster.inspect_service(manager, "site"), cluster.list_running("site.")
        if "paused" in (state := service.get("UpdateStatus", {}).get("State", "")):
            yield f"a good update has paused: {state}"
        wanted = [("/web", "1")] * service["Spec"]["Mode"]["Replicated"]["Replicas"]
        if (found := [container.config.argv for container in running]) != wanted:
            yield f"a service does not run as specified: site has {found}"
        for container in running:
            yield from check_template(service, container)
        if failure := self._find_failure(list(cluster.hosts.values())):
            yield f"a site does not serve again: {failure}"

    def summarize(self, _manager):
        return [container.config.argv for container in self.cluster.list_running("site.")]

    def tear_down(self, _manager):
        self._is_open = False


FEATURE = Site
