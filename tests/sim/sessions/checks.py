"""The invariants of sessions. A violation is recorded, and the story goes on."""

from collections import Counter

from manager.dispatcher.networking.mesh import is_serving
from manager.dispatcher.networking.networks import is_unheard
from proto.objects import NodeState
from proto.services.choices import DRAIN_TIMEOUT
from proto.sessions.spread import return_seconds
from proto.states import TaskState

BACKWARDS = "an assignment went backwards"
LOST = "an acknowledged report was lost"
LEAKED = "a removed node was sent something"
STAYS_DOWN = "a node stays down although it reaches a good manager"
BLAMED = "a node was marked down for the faults of managers"
UNDRAINED = "a stop did not wait for its drain"
DIVERGED = "the cluster did not converge"

MOVE_SECONDS = 8.0
"""To notice a cut, to try two managers that do not answer, and to pause between two searches."""


class Checks:
    """Judges what the workers see against the committed state.

    Attributes:
        violations: the first example of each kind.
        counts: how often things have happened, to show that the stories reach them.
    """

    def __init__(self, cluster):
        self.violations = {}
        self.counts = Counter()
        self._cluster = cluster
        self._now = cluster.world.loop.time
        self._dropped = set()
        self._acknowledged = {}
        # The tasks that were created before each removed node's removal.
        self._known_to_removed = {}
        self._drains = {}
        # Since when each node has had a path to the present leader, by the manager on that path.
        self._paths = {}
        self._cut_at = {}
        self._down_at = {}

    def count(self, what):
        """Count an event."""
        self.counts[what] += 1

    def _expect(self, is_true, kind, example):
        if not is_true:
            self.violations.setdefault(kind, f"at {self._now():.3f}: {example}")

    def removing(self, node_id, task_ids):
        """Note that a node's removal is proposed, and which tasks have existed before."""
        self._known_to_removed[node_id] = frozenset(task_ids)

    def stopping(self, view, task):
        """Note that the stop of a task is proposed, and which sessions it has to wait for."""
        self._drains.pop(task.id, None)
        if is_serving(view, task):
            self._drains[task.id] = (self._now(), self._cluster.leaders_sessions())

    def received(self, worker, task_ids):
        """Check that a removed node learns of no task that was created since."""
        known = self._known_to_removed.get(worker.name)
        if known is not None and worker.name not in self._cluster.view().nodes:
            self._expect(known.issuperset(task_ids), LEAKED, f"{worker.name} got {task_ids}")

    def assigned(self, worker, tasks):
        """Check a worker's next assignments against its present ones."""
        stored = self._cluster.view().tasks
        for task_id in worker.tasks.keys() - tasks.keys():
            self._expect(task_id not in stored, BACKWARDS, f"{worker.name} lost {task_id}")
            self._dropped.add(task_id)
        for task in tasks.values():
            self._expect(task.id not in self._dropped, BACKWARDS, f"{task.id} came back")
            old = worker.tasks.get(task.id, task)
            is_forward = task.version >= old.version and task.desired_state >= old.desired_state
            self._expect(is_forward, BACKWARDS, f"{worker.name} got {task} after {old}")
            if task.desired_state > TaskState.RUNNING and task.id in self._drains:
                self._check_drained(worker, task.id)

    def _check_drained(self, worker, task_id):
        """A drain waits for each node that keeps its session with the leader, until its timeout."""
        began, sessions = self._drains.pop(task_id)
        if self._now() - began >= DRAIN_TIMEOUT.of({}):
            return
        self.count("drains")
        for node_id, session in self._cluster.leaders_sessions().items():
            if node_id != worker.name and sessions.get(node_id) is session:
                is_used = task_id in self._cluster.workers[node_id].serving
                self._expect(not is_used, UNDRAINED, f"{node_id} still uses {task_id}")

    def acknowledged(self, worker, updates):
        """Check that a report is committed when it is acknowledged."""
        self.count("reports")
        states = {update.task_id: update.status.state for update in updates}
        self._acknowledged |= states
        self._check_stored(states, worker.name)

    def _check_stored(self, states, when):
        tasks = self._cluster.view().tasks
        for task in filter(None, map(tasks.get, states)):
            self._expect(task.status.state >= states[task.id], LOST, f"{when}: {task}")

    def sample(self):
        """Check the nodes that are down or suspected; called several times a second."""
        cluster, now = self._cluster, self._now()
        view, is_open = cluster.view(), cluster.network.is_open
        good, paths = self._good_managers(), {}
        seconds = MOVE_SECONDS + return_seconds(len(view.nodes))
        for node in view.nodes:
            if not all(is_open(node.id, name) for name in cluster.network.services):
                self._cut_at[node.id] = now
            keys = [(node.id, *path) for path in good if is_open(node.id, path[0])]
            paths |= {key: self._paths.get(key, now) for key in keys}
            if not is_unheard(node):
                self._down_at.pop(node.id, None)
                continue
            if node.id not in self._down_at:
                self._down_at[node.id] = now
                self.count("nodes down")
                was_cut = now - self._cut_at.get(node.id, 0.0) < seconds
                self._expect(was_cut, BLAMED, f"{node.id}: {node.status.message}")
            since = max(min((paths[key] for key in keys), default=now), self._down_at[node.id])
            self._expect(now - since < seconds, STAYS_DOWN, f"{node.id} since {since:.3f}")
        self._paths = paths

    def _good_managers(self):
        """Return each manager that is up to date and reaches the leader, with the leader's term."""
        cluster, leader = self._cluster, self._cluster.leader()
        if leader is None:
            return []
        world, network = cluster.world, cluster.network
        slow = {*world.stalls, *world.delays, *network.delays}
        good = [
            (name, leader.store.term)
            for name in network.services
            if network.is_open(name, leader.name) and (leader.name, name) not in slow
        ]
        return good if 2 * len(good) > len(world.managers) else []

    def divergence(self):
        """Describe what differs from a settled cluster; "" if nothing does."""
        view = self._cluster.view()
        serving = {task.id for task in view.tasks if is_serving(view, task)}
        for name, worker in self._cluster.workers.items():
            node = view.nodes.get(name)
            if worker.has_session is (node is None):
                return f"{name} has a session: {worker.has_session}"
            if node is None:
                continue
            stored = list(view.tasks.find("node_id", name))
            wanted = {task.id: task.desired_state for task in stored}
            if node.status.state is not NodeState.READY or node.absence is not None:
                return f"{name} is {node.status}, {node.absence}"
            if wanted != {task.id: task.desired_state for task in worker.tasks.values()}:
                return f"{name} should have {wanted}, but has {worker.tasks}"
            if wanted != {task.id: task.status.state for task in stored}:
                return f"{name} has not reported {stored}"
            if worker.serving != serving:
                return f"{name} is wrong about the endpoints {worker.serving ^ serving}"
        return ""

    def finish(self):
        """Check the healed cluster."""
        self._check_stored(self._acknowledged, "in the end")
        divergence = self.divergence()
        self._expect(not divergence, DIVERGED, divergence)
