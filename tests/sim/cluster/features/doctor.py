"""`swarm doctor`, `network doctor`, `trace` and `node ls` name what is wrong, and nothing else."""

import json
from functools import partial

from tests.sim.cluster.feature import Feature
from tests.sim.cluster.models.probes import DEFECTS, Probes

_TARGETS = {
    "doctor:80": "",
    "doctor:81": "listens only on ::1",
    "doctor:82": "listen on 80, 81",
    "doctor-idle:80": "has no running, healthy task",
    "doctor-apart:80": "is not on an overlay network",
    "missing:80": "is named missing",
}
_NOTICE_SECONDS = 20
_TOPICS = frozenset({"node", "quorum", "networks", "clock", "versions"})


class Doctor(Feature):
    """`doctor HOST checks`, `doctor HOST traces TARGET` and `doctor HOST finds DEFECT HOST`."""

    likes = ("route",)
    rare_states = (
        "the doctor names a dead node",
        "the doctor finds a defect of a network",
        "a trace explains a failure",
    )

    @staticmethod
    def draw_lines(rng, managers, hosts):
        while True:
            user, host = f"doctor {rng.choice(managers)}", rng.choice(hosts)
            lines = {
                f"{user} checks": 3,
                f"{user} traces {rng.choice(list(_TARGETS))}": 3,
                f"{user} finds {rng.choice(list(DEFECTS))} {host}": 4,
                f"after 0 unplug {host} for 30\nwait 21\n{user} checks": 1,
                f"after 0 drop-udp {host} for {rng.choice((5, 60))}\nwait 30": 2,
            }
            yield from rng.choices(list(lines), list(lines.values()))

    def set_up(self):
        cluster, self._probes = self.cluster, Probes(self.cluster.loop.network)
        self._are_all_active = True
        for host in cluster.hosts.values():
            host.machine.network.examine = partial(self._probes.examine, host)
        cluster.require("n1", "network create -d overlay doctor")
        for options in (
            "doctor --network doctor --mode global",
            "doctor-idle --network doctor --replicas 0",
            "doctor-apart --replicas 0",
        ):
            cluster.require("n1", f"service create -d --no-resolve-image --name {options} web:1")
        cluster.wait(3)

    def announce(self, words):
        self._are_all_active &= "--availability" not in words

    def _ask(self, name, line):
        """Return the rows of a command, and whether the cluster was healthy all the while."""
        cluster, count = self.cluster, len(self.cluster.faults)
        was_calm = cluster.is_calm() and cluster.hosts[name].store and self._are_all_active
        outcome = cluster.run(name, f"{line} --format json")
        cluster.note(f"exit {outcome.code}", errors=outcome.errors.strip())
        is_exact = was_calm and count == len(cluster.faults)
        if is_exact and outcome.code not in {0, 2}:
            cluster.violate(f"a valid command failed: {line}: {outcome.errors}")
        # In a large cluster, sessions move between managers without a fault.
        if "small" in cluster.features and "has lost its connection" in outcome.output:
            is_exact = False
        return list(map(json.loads, outcome.output.splitlines())), is_exact

    def perform(self, words):
        name, verb, *arguments = words
        act = {"checks": self._check_cluster, "traces": self._trace, "finds": self._find}[verb]
        for finding in act(name, *arguments):
            self.cluster.violate(finding)

    def _check_cluster(self, name):
        cluster, since = self.cluster, self.cluster.loop.time() - _NOTICE_SECONDS
        faults = [f for f in cluster.faults if f.ended > since - _NOTICE_SECONDS]
        nodes, _ = self._ask(name, "node ls")
        rows, is_exact = self._ask(name, "doctor")
        failures = [row for row in rows if row["Grade"] == "failure" and row["Topic"] in _TOPICS]
        if is_exact and failures:
            yield f"the doctor fails a healthy cluster: {failures}"
        if len(faults) != 1 or faults[0].kind != "unplug" or not nodes:
            return
        if faults[0].began < since and faults[0].ended > cluster.loop.time():
            dead = faults[0].hosts[0].name
            if any(dead in row["Nodes"] for row in failures):
                cluster.reach("the doctor names a dead node")
                if any((row["Hostname"], row["Status"]) == (dead, "Ready") for row in nodes):
                    yield f"node ls shows a dead node as Ready: {dead}"
            elif rows and not any("Only this node" in row["What"] for row in failures):
                yield f"the doctor misses a dead node: {dead}"

    def _trace(self, name, target):
        rows, is_exact = self._ask(name, f"trace doctor {target}")
        failed = " ".join(row["What"] for row in rows if row["State"] != "ok")
        if is_exact and (_TARGETS[target] not in failed or (failed and not _TARGETS[target])):
            yield f"a trace gives the wrong reason: {target}: {failed}"
        if is_exact and failed:
            self.cluster.reach("a trace explains a failure")

    def _find(self, name, defect, victim):
        hosts = self.cluster.hosts
        self._probes.defects[hosts[victim].address] = defect
        rows, is_exact = self._ask(name, "network doctor doctor")
        hops, is_still_exact = self._ask(name, "trace doctor doctor:80")
        self._probes.defects.clear()
        if is_exact and is_still_exact and len(hosts) > 2:  # Of two nodes, either may be to blame.
            self.cluster.reach("the doctor finds a defect of a network")
            if {(row["Kind"], row["Nodes"]) for row in rows} != {(DEFECTS[defect], victim)}:
                yield f"the doctor misjudges a network: {defect} on {victim}: {rows}"
            if all(hop["State"] == "ok" for hop in hops) != (defect in {"entry", "offload"}):
                yield f"a trace misjudges a network: {defect} on {victim}"

    def check(self, manager):
        for row in self._ask(manager, "doctor")[0]:
            if row["Grade"] == "failure" and row["Topic"] in _TOPICS:
                yield f"the doctor fails a healthy cluster: {row}"
        self.cluster.require(manager, "trace doctor doctor:80")


FEATURE = Doctor
