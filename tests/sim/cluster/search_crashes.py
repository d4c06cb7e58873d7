"""Kills the leader after each write of a procedure, which must end as it does without that."""

import sys

from tests.sim.cluster import checks
from tests.sim.cluster.cluster import open_cluster
from tests.sim.cluster.feature import NAMES, load_feature
from tests.sim.cluster.play import Player
from tests.sim.cluster.run import fix_hash_seed
from tests.sim.node.trace import SimulationError

_CREATE = "n1$ service create -d --no-resolve-image --name a --replicas 2 --publish 80:80"
_UPDATE = "n1$ service update -d --no-resolve-image"
_MOUNT = "--mount source=a-{{.Task.Slot}},target=/data,volume-label=swarm.volume.writers=one"
_DEPLOY = (
    'n1$ stack deploy -d --prune --resolve-image never shop <<< {"volumes": {"db": {}}, '
    '"services": {"%s": {"image": "web:1", "volumes": ["db:/data"]}}}'
)
_BASIC = {
    "create": [f"{_CREATE} {_MOUNT} web:1"],
    "update": [f"{_CREATE} {_MOUNT} web:1", f"{_UPDATE} --image web:2 a"],
    "start-first": [f"{_CREATE} --update-order start-first web:1", f"{_UPDATE} --image web:2 a"],
    "rollback": [
        f"{_CREATE} --update-failure-action rollback web:1",
        f"{_UPDATE} --image crash:1 a",
    ],
    "job": [
        "n1$ service create -d --no-resolve-image --name a --mode replicated-job --replicas 2 job:1"
    ],
    "rename": [_DEPLOY % "old", _DEPLOY % "new"],
    "stack-rm": [_DEPLOY % "db", "n1$ stack rm shop"],
    "drain": [f"{_CREATE} web:1", "n1$ node update --availability drain n2"],
    "promote": ["n1$ node update --role manager n2"],
    "demote": ["n1$ node update --role manager n2", "n1$ node update --role worker n1"],
    "rotate": ["n1$ ca --rotate -d"],
}
PROCEDURES = {name: ["cluster 1 1", *lines] for name, lines in _BASIC.items()} | {
    name: lines for feature in NAMES for name, lines in load_feature(feature).procedures.items()
}
"""The last line of each is the procedure, and the others prepare it."""


def run_procedure(lines, write=0):
    """Return the number of writes, and the state at the end."""
    with open_cluster(1) as cluster:
        player = Player(cluster)
        for line in (*lines[:-1], "wait 8", f"at write {write} kill for 1"):
            player.perform(line)
        before = player.writes
        for line in (lines[-1], "wait 45"):
            player.perform(line)
        leader, writes = cluster.find_leader().name, player.writes - before
        updates = [
            s.get("UpdateStatus", {}).get("State") for s in cluster.inspect(leader, "service")
        ]
        summaries = [feature.summarize(leader) for feature in cluster.features.values()]
        state = checks.read_facts(cluster, leader), updates, summaries
        player.finish()
        return writes, state


def search(name):
    """Yield what goes wrong in one procedure."""
    writes, wanted = run_procedure(PROCEDURES[name])
    print(f"{name}: {writes} writes", file=sys.stderr)
    for write in range(1, writes + 1):
        try:
            if (state := run_procedure(PROCEDURES[name], write)[1]) != wanted:
                yield f"{name}, write {write}: it ends as {state}, not {wanted}"
        except SimulationError as error:
            yield f"{name}, write {write}: {error}"


if __name__ == "__main__":
    fix_hash_seed()
    sys.exit("\n".join(text for name in sys.argv[1:] or PROCEDURES for text in search(name)) or 0)
