"""Nodes leave, are removed and join again, and in the end all managers may be lost."""

import json

from node.stored.identity import read_identity
from tests.sim.cluster.feature import Feature

_IDLE_SECONDS = 100 * 86400


class Member(Feature):
    """`member HOST leaves|is-removed|joins ROLE`; `member finally forces|restores|expires`."""

    is_alone = True
    likes = ("small", "secret")
    rare_states = (
        *("a node joins again", "a new cluster is forced", "a file is restored"),
        "all certificates have expired",
    )

    @staticmethod
    def draw_lines(rng, _managers, hosts):
        if disaster := rng.choice(("", "forces", "restores", "expires")):
            yield f"member finally {disaster}"
        while True:
            host = rng.choice(hosts)
            for verb in rng.sample(("leaves", "is-removed"), 2):
                yield f"member {host} {verb}"
            yield f"member {host} joins {rng.choice(('worker', 'manager'))}"

    def set_up(self):
        self._disaster, self._changed = "", set()

    def perform(self, words):
        cluster, leader = self.cluster, self.cluster.find_leader()
        match words:
            case ["finally", disaster]:
                self._disaster = disaster
            case [name, "leaves"]:
                self._give_up(name)
                cluster.run(name, "leave")
            case [name, "is-removed"]:
                self._give_up(name)
                cluster.run(leader.name, f"node rm --force {name}")
            case [name, "joins", role]:
                token = cluster.run(leader.name, f"join-token -q {role}").output.strip()
                if token and not cluster.run(name, f"join --token {token} {leader.address}").code:
                    cluster.reach("a node joins again")

    def _give_up(self, name):
        self._changed.add(name)
        self.cluster.data.give_up(name)

    def repair(self):
        cluster = self.cluster
        cluster.settle(self._gather)
        if self._disaster:
            cluster.wait(10)
            with cluster.disturb("disaster"):
                if self._disaster == "expires":
                    self._outlive_certificates()
                else:
                    self._lose_managers(cluster.find_leader())
                cluster.settle(self._gather)
        for name in self._changed:
            cluster.ledger.forget(name)

    def _gather(self, cluster, manager):
        """Remove the nodes that no host is, and join the hosts that are no node."""
        for name, host in cluster.hosts.items():
            identity = read_identity(host.config.identity_file)
            if identity and identity.is_leaving:  # Its error has asked for a repetition.
                cluster.require(name, "leave --force")
        nodes = {node["ID"]: node for node in cluster.inspect(manager, "node")}
        states = {
            n: json.loads(cluster.require(n, "info -f '{{json .Swarm}}'")) for n in cluster.hosts
        }
        if any(state["LocalNodeState"] == "pending" for state in states.values()):
            yield "a node does not finish joining"
        for node in sorted(nodes.keys() - {state["NodeID"] for state in states.values()}):
            cluster.require(manager, f"node demote --force {node}")
            cluster.require(manager, f"node rm --force {node}")
        for name in (name for name, state in states.items() if state["NodeID"] not in nodes):
            if name not in self._changed:
                cluster.violate(f"a node has left by itself: {name}")
            cluster.run(name, "leave --force")
            token = cluster.require(manager, "join-token -q worker").strip()
            cluster.require(name, f"join --token {token} {cluster.hosts[manager].address}")

    def _outlive_certificates(self):
        """After months without power, the managers come back by themselves, and workers rejoin."""
        cluster = self.cluster
        workers = [host for host in cluster.hosts.values() if not host.store]
        for host in cluster.hosts.values():
            host.kill(is_power_lost=True)
            host.clock.offset += _IDLE_SECONDS
            host.start()
        cluster.wait(10)
        for host in workers:
            self._leave(host)
        cluster.reach("all certificates have expired")

    def _leave(self, host):
        self._give_up(host.name)
        # A container from a time of faults may resist two attempts to remove it.
        if all(self.cluster.run(host.name, "leave --force").code for _ in range(2)):
            self.cluster.require(host.name, "leave --force")

    def _lose_managers(self, leader):
        cluster, key, file = self.cluster, self.cluster.root / "key", self.cluster.root / "state"
        lost = [host for host in cluster.hosts.values() if host.store]
        if self._disaster == "forces":
            lost.remove(leader)
        else:
            cluster.require(leader.name, f"backup-key {key}")
            cluster.require(lost[0].name, f"backup --recipient {key}.pub {file}")
        for host in lost:
            self._leave(host)
        if self._disaster == "forces":
            cluster.require(leader.name, "init --force-new-cluster")
            cluster.reach("a new cluster is forced")
            return
        cluster.require(leader.name, f"restore --identity {key} {file}")
        for host in cluster.hosts.values():
            if host not in lost:
                cluster.require(host.name, f"rejoin {leader.address}:2377")
        cluster.reach("a file is restored")


FEATURE = Member
