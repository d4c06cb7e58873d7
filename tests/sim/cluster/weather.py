"""Tells since when nothing has disturbed a cluster, so that checks can be exact meanwhile."""

import math
import re

from proto.objects import NodeState

from .faults import FAULTS

RECOVERY_SECONDS = 30.0
_NODE_CHANGE = re.compile(r"\* .*(--role|--availability|--rotate -d|node rm|leave|restore)")


class Weather:
    """Reads the faults and the changes of nodes from the trace, and watches the daemons."""

    def __init__(self, cluster):
        self._cluster, self._read, self._faults = cluster, len(cluster.trace), 0
        self._disturbed_at, self._programs = -math.inf, self._list_programs()
        self._watch()

    def _list_programs(self):
        return [host.program for host in self._cluster.hosts.values()]

    def _watch(self):
        self._update()
        self._cluster.loop.after(1.0, self._watch)

    def _update(self):
        cluster, programs = self._cluster, self._list_programs()
        store = cluster.find_leader().store
        states = [node.status.state for node in store.view().nodes] if store else []
        is_disturbed = programs != self._programs or states != [NodeState.READY] * len(programs)
        for _, event, _ in cluster.trace[self._read :]:
            kind, _, verb = event.removeprefix("* ").partition(" ")
            if kind in FAULTS:
                self._faults += {"begins": 1, "ends": -1}.get(verb, 0)
            is_disturbed |= kind in FAULTS or bool(_NODE_CHANGE.match(event))
        self._read, self._programs = len(cluster.trace), programs
        if is_disturbed or self._faults:
            self._disturbed_at = cluster.loop.time()

    def is_calm(self, since=None):
        """Tell whether the cluster had recovered by some time, and was not disturbed again."""
        self._update()
        return self._disturbed_at + RECOVERY_SECONDS < (since or self._cluster.loop.time())
