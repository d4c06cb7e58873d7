"""Plays a story, ends its faults, and checks that the cluster settles."""

import asyncio
import itertools
import json
import re
import shlex
import traceback
from functools import partial
from typing import NamedTuple
from unittest import mock

from manager.health.judge import RECENT_SECONDS
from manager.store import Store
from proto.world import get_world
from tests.sim.node.loop import START
from tests.sim.node.trace import SimulationError

from . import checks, conformance, records
from .answers import lose_answers
from .cluster import open_cluster
from .faults import FAULTS
from .feature import RECOVERY_SECONDS, add_needs, load_feature
from .oracles.causes import TypedCauses
from .oracles.restarts import RestartDelays
from .oracles.stability import Stability

QUIET_SECONDS = 20.0
_WANTED = "-f desired-state=running -f desired-state=ready"


class Result(NamedTuple):
    """`failure` is empty if all checks have passed; `seconds` are simulated."""

    failure: str
    trace: list[str]
    seconds: float
    reached: set[str]

    @property
    def kind(self):
        return self.failure.partition(":")[0]


class _Trap(NamedTuple):
    write: int
    kind: str
    seconds: float


class _AimedFault(NamedTuple):
    event: str
    kind: str
    names: list[str]
    seconds: float


class Player:
    """Acts out the lines of a story."""

    def __init__(self, cluster):
        self._cluster, self._faults = cluster, []
        self.writes, self._trap = 0, None
        self._aimed = []

    def perform(self, line):
        """Carry out one line; the README has their forms."""
        cluster = self._cluster
        cluster.note(line)
        match line.split():
            case ["cluster", managers, workers, *features]:
                self._form(int(managers), int(workers), features)
            case [name, *words] if name in cluster.features:
                cluster.features[name].perform(words)
            case ["at", "write", number, kind, "for", seconds]:
                self._trap = _Trap(self.writes + int(number), kind, float(seconds))
            case ["at", event, kind, *names, "for", seconds]:
                self._aimed.append(_AimedFault(event, kind, names, float(seconds)))
            case ["lose", "answers"]:
                cluster.installed.enter_context(lose_answers(cluster))
            case ["recover"]:
                self._recover()
            case ["wait", seconds]:
                cluster.wait(float(seconds))
            case ["after", delay, kind, *names, "for", seconds]:
                fault = self._inject(float(delay), kind, names, float(seconds))
                self._faults.append(cluster.loop.create_task(fault))
            case _:
                self._run(*line.split("$ ", 1))

    def _form(self, managers, workers, features):
        cluster, commit = self._cluster, Store._commit

        watch = records.TransactionWatch(cluster)

        def count_write(store, proposed):
            commit(store, proposed)
            if get_world().host.name in cluster.hosts:
                cluster.committed = store.view()
                for see, change in itertools.product(cluster.on_change, proposed.changes):
                    see(change.old, change.new)
            watch.see(store.view(), proposed.changes)
            self._spring_trap(get_world().host)

        cluster.installed.enter_context(mock.patch.object(Store, "_commit", count_write))
        for name in add_needs(features):
            cluster.features[name] = load_feature(name)(cluster)
            cluster.installed.enter_context(cluster.features[name].install())
        cluster.form(managers, workers)
        cluster.data = checks.DataWatch(cluster)
        Stability(cluster)
        RestartDelays(cluster)
        TypedCauses(cluster)
        for host in cluster.hosts.values():
            host.on_start.append(partial(self._see_container, "start", host))
            host.on_signal.append(partial(self._see_container, "stop", host))
            host.on_exit.append(partial(self._see_container, "exit", host))
        for feature in cluster.features.values():
            feature.set_up()
        self._cluster.ledger.assume(checks.read_facts(cluster, "n1"))

    def _spring_trap(self, leader):
        self.writes += 1
        if (trap := self._trap) and trap.write == self.writes:
            loop = self._cluster.loop
            loop.pause(leader.program, 1e-6)  # It tells nobody of the write.
            fault = self._inject(0, trap.kind, [leader.name], trap.seconds)
            self._faults.append(loop.create_task(fault, context=loop.outside.copy()))

    def _see_container(self, event, host, *_):
        loop = self._cluster.loop
        for aimed in list(self._aimed):
            is_concerned = not aimed.names or host in self._find_hosts(aimed.names)
            if aimed.event == event and is_concerned:
                self._aimed.remove(aimed)
                fault = self._inject(0, aimed.kind, aimed.names, aimed.seconds)
                self._faults.append(loop.create_task(fault, context=loop.outside.copy()))

    def _find_hosts(self, names):
        cluster = self._cluster
        return [cluster.find_leader() if n == "leader" else cluster.hosts[n] for n in names]

    def _end_faults(self):
        unsprung = [self._trap] if self._trap and self._trap.write > self.writes else []
        for fault in (*unsprung, *self._aimed):
            self._cluster.note(f"never fired: {fault.kind}")
        self._trap, self._aimed = None, []
        for fault in self._faults:
            self._cluster.loop.run_until_complete(fault)

    def _recover(self):
        cluster = self._cluster
        self._end_faults()
        while cluster.list_recent_faults():
            cluster.wait(1)
        cluster.settle(self._check_recovery, seconds_max=RECOVERY_SECONDS)

    def _check_recovery(self, cluster, manager):
        for feature in cluster.features.values() if cluster.is_calm() else ():
            yield from feature.check_recovery(manager)

    def _run(self, name, line):
        command, _, file = line.partition(" <<< ")
        words = shlex.split(command)
        if file:
            (self._cluster.root / "compose.yml").write_text(file)
            command += f" -c {self._cluster.root}/compose.yml"
        for feature in self._cluster.features.values():
            feature.announce(words)
        if words[0] == "ca" or {"--role", "promote", "demote"} & set(words):
            # The leader may change.
            with self._cluster.disturb("reform"):
                outcome = self._cluster.run(name, command)
        else:
            outcome = self._cluster.run(name, command)
        if outcome.code == 125 or "unknown command" in outcome.errors:
            raise SimulationError(f"the story misspells a command: {outcome.errors.strip()}")
        self._cluster.note(
            f"exit {outcome.code}",
            errors=outcome.errors.strip(),
            output=outcome.output[:2000].strip(),
        )
        if not any(map(self._cluster.is_of_feature, words[2:])):
            self._cluster.ledger.record(
                words, json.loads(file or "{}"), has_succeeded=not outcome.code
            )
        for feature in self._cluster.features.values():
            feature.record(words, outcome)

    async def _inject(self, delay, kind, names, seconds):
        cluster = self._cluster
        await asyncio.sleep(delay)
        hosts = self._find_hosts(names)
        with cluster.disturb(kind, hosts, seconds):
            await FAULTS[kind](cluster, seconds, *hosts)

    def finish(self):
        """Wait for the faults to end, repair what the user has broken, and remove everything."""
        cluster = self._cluster
        self._end_faults()
        cluster.wait(1)
        for feature in cluster.features.values():
            feature.repair()
        cluster.wait(2)
        cluster.settle(self._rejoin, checks.check_nodes)
        manager = cluster.find_leader().name
        for finding in self._cluster.ledger.compare(facts := checks.read_facts(cluster, manager)):
            cluster.violate(finding)
        for name in cluster.hosts:
            if facts[name, "availability"] != "active":
                # A paused node keeps tasks that new constraints exclude.
                force = "--force " * ("keep" in cluster.features)
                self.perform(f"{manager}$ node update {force}--availability active {name}")
        for feature in cluster.features.values():
            feature.repair_services(manager)
        cluster.wait(2)
        cluster.settle(
            self._repair,
            checks.check_updates,
            checks.check_containers,
            checks.check_networks,
            checks.check_deployments,
        )
        for feature in cluster.features.values():
            cluster.settle(lambda _cluster, leader, feature=feature: feature.check(leader))
        cluster.settle(conformance.check_addresses, conformance.check_tasks)
        for feature in reversed(cluster.features.values()):
            feature.tear_down(cluster.find_leader().name)
        # Three power cuts are a crash loop until the first of them is no longer recent.
        cluster.settle(checks.check_alerts, seconds_max=RECENT_SECONDS)
        cluster.settle(checks.check_alerts, self._check_quiet, records.check_replicas)
        if names := cluster.require(manager, "service ls -q").split():
            cluster.require(manager, f"service rm {' '.join(names)}")
        cluster.settle(checks.check_leftovers, records.check_leftovers, self._check_features_gone)

    def _rejoin(self, cluster, manager):
        """As the manual says, reconnect a node that was away while all managers were replaced."""
        present = {host for host in cluster.hosts.values() if host.store}
        missed = [
            f for f in cluster.faults if f.kind != "reform" and present.isdisjoint(f.managers)
        ]
        for host in cluster.hosts.values():
            if host in present or not any(host in fault.hosts for fault in missed):
                continue
            if host.node and host.node.agent and not host.node.agent.has_session:
                known = {p.address.split(":")[0] for p in host.node._parts.link.remotes.peers()}
                if known.isdisjoint(other.address for other in present):
                    self.perform(f"{host.name}$ rejoin {cluster.hosts[manager].address}:2377")
                    yield f"a node cannot rejoin: {host.name}"

    def _check_features_gone(self, cluster, manager):
        for feature in cluster.features.values():
            yield from feature.check_leftovers(manager)

    def _repair(self, cluster, manager):
        for service in cluster.inspect(manager, "service"):
            name, state = service["Spec"]["Name"], service.get("UpdateStatus", {}).get("State", "")
            image = service["Spec"]["TaskTemplate"]["ContainerSpec"]["Image"]
            if ("paused" in state or image == "crash:1") and not cluster.is_of_feature(name):
                options = "-d --no-resolve-image --force --image web:1"
                self.perform(f"{manager}$ service update {options} {name}")
                yield f"a service cannot be repaired: {name}: {state}"
            elif cluster.data.has_lost_nodes and not cluster.is_of_feature(name):
                errors = cluster.require(manager, f"service ps --no-trunc {_WANTED} {name}")
                for command in sorted(set(re.findall(r"`swarm ([^`]+ --empty [^`]+)`", errors))):
                    self.perform(f"{manager}$ {command}")
                    yield f"a service waits for the volume of a removed node: {name}"

    def _check_quiet(self, cluster, manager):
        store = cluster.hosts[manager].store
        before = store.view()
        cluster.wait(QUIET_SECONDS)
        if store.view() is not before:
            yield "an idle cluster goes on writing"


def play(seed, story):
    """Play the lines of a story; the seed draws the timing, the IDs and the secrets."""
    with open_cluster(seed) as cluster:
        player, failure = Player(cluster), ""
        try:
            for line in story:
                player.perform(line)
            player.finish()
        except SimulationError as error:
            failure = str(error)
        except Exception:  # noqa: BLE001 -- reported with its seed, and shrunk like any failure
            failure = f"the client or a model has crashed: {traceback.format_exc()}"
        return Result(failure, cluster.lines(), cluster.loop.time() - START, cluster.reached)
