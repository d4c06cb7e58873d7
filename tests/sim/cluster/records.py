"""Checks of the managers' own records: each transaction, and the tables of a settled cluster."""

from collections import Counter

from proto.objects import VolumeOperation
from tests.sim.node import checks


class TransactionWatch(checks.Spy):
    """Applies the rules of one node's simulation to the tasks of each transaction."""

    def __init__(self, cluster):
        self._cluster, self._view = cluster, None
        super().__init__(
            lambda: self._view,
            violate=lambda text: cluster.violate(f"a transaction breaks a rule: {text}"),
            unlock_keys=[],
            ended=Counter(),
            statuses={},
            services=set(),
            exit_code_of=self._find_exit_code,
        )

    def _find_exit_code(self, container):
        codes = (h.machine.runtime.exit_code_of(container) for h in self._cluster.hosts.values())
        return next((code for code in codes if code is not None), None)

    def see(self, view, changes):
        """Check a transaction that was committed."""
        self._view = view
        self.publish(changes)

    def _has_node(self, task):
        """A restore gives up the tasks of a node that is down, and a move those that have ended."""
        if not super()._has_node(task) or self._view.nodes.get(task.node_id).is_lost:
            return False
        is_running = any(c.config.name.endswith(task.id) for c in self._cluster.list_running())
        return is_running or all(
            o.source != task.node_id for o in self._view.table(VolumeOperation)
        )

    def _check_times(self, _task):
        """Accept any: clocks jump."""

    def _check_successor(self, _task):
        """Leave restart policies to the feature `cron`, which watches the machines."""

    def _check_change(self, old, new):
        if new.desired_state < old.desired_state:
            self._cluster.reach("a task is taken back")
        if old.node_id != new.node_id and checks.is_given(old):
            self._bad(new, "moved to another node")


def check_replicas(cluster, manager):
    """All managers have the same rows, and their indexes agree with them."""
    wanted = checks.rows_of(cluster.hosts[manager].store.view())
    for host in cluster.hosts.values():
        if host.store:
            host.store.check()
            if (rows := checks.rows_of(host.store.view())) != wanted:
                keys = [key for key in rows | wanted if rows.get(key) != wanted.get(key)]
                yield f"managers disagree: {host.name} on {keys}"


def check_leftovers(cluster, manager):
    """Without services, no task and no version of a spec is stored."""
    view = cluster.hosts[manager].store.view()
    for row in (*view.tasks, *view.spec_versions):
        yield f"a record is left over: {row}"
