"""A cluster's state in virtual time, with the leader's rules and tracker."""

import random

import msgspec
import pytest

from manager.alerts.notices import find_notices, mark_told
from manager.alerts.rules.table import RULES, SLOW_RULES, apply_rules
from manager.alerts.situation import Facts, Situation
from manager.alerts.tracker import Moment, Tracker
from manager.authority.root import create_root
from manager.store import Transaction, View
from proto.levels import FEATURE_LEVEL
from proto.objects import (
    Alert,
    AlertChannel,
    AlertSilence,
    Attempts,
    Cluster,
    Node,
    NodeRole,
    NodeState,
    NodeStatus,
    Ownership,
    ProxySettings,
    ReplicatedMode,
    Service,
    ServiceSpecVersion,
    Task,
    TaskStatus,
    spec_version_id,
)
from proto.routing.routefailures import RouteFailures
from proto.services import oldmessages
from proto.states import TaskState
from tests.unit.access.conftest import node_of, spec_of

replace = msgspec.structs.replace
START = 1_800_000_000.0
SHOP = "/Shared/shop"
ROOT_PEM = create_root(START).certificate_pem


def add_causes(row):
    """Give a row the typed causes of its messages, which are all that the stories write."""
    if isinstance(row, Task):
        status = replace(row.status, wait=None, failure=None, closed_ports=())
        return oldmessages.convert_task(replace(row, status=status))
    if isinstance(row, Node):
        return replace(row, status=oldmessages.convert_node_status(row.status))
    if isinstance(row, Service) and (status := row.update_status) and status.report is None:
        report = oldmessages.parse_update_message(status.message, status.state)
        return replace(row, update_status=replace(status, report=report))
    return row


class Story:
    """Nodes m1 to m3 and w1, a proxy, and the channels `ops` for `/` and `team` for the shop."""

    def __init__(self):
        self.now, self.view = START, View.empty()
        self.facts = Facts(voters=frozenset({"m1", "m2", "m3"}))
        self.rng = random.Random(1)
        self.got = {"ops": [], "team": []}
        self.down = set()
        self.traffic = {}  # By route, the requests of each step and how many of them fail.
        self.elect()
        self.put(Cluster(id="c1", feature_level=FEATURE_LEVEL, root_ca_certificate_pem=ROOT_PEM))
        self.put(*(node_of(name, NodeRole.MANAGER) for name in sorted(self.facts.voters)))
        self.put(node_of("w1"), ProxySettings(), AlertChannel(id="ops", name="ops"))
        self.put(AlertChannel(id="team", name="team", collection=SHOP))

    def elect(self):
        """Replace the leader, and so all that is not stored."""
        self.tracker = Tracker(self.rng)
        self.failures = RouteFailures()

    def put(self, *rows):
        """Create or replace rows."""
        tx = Transaction(self.view, self.now)
        for row in map(add_causes, rows):
            old = tx.table(type(row)).get(row.id)
            tx.create(row) if old is None else tx.update(replace(row, version=old.version))
        self.view = tx.to_view()

    def change(self, kind, row_id, **fields):
        """Change fields of a row."""
        self.put(replace(self.view.table(kind).get(row_id), **fields))

    def set_node(self, name, state, message=""):
        """Change a node's state."""
        node, since = self.view.nodes.get(name), self.now if state is NodeState.DOWN else 0.0
        self.put(replace(node, status=NodeStatus(state=state, message=message), down_since=since))

    def deploy(self, name, node="w1", *, collection="/", labels=None, replicas=1):
        """Create a service with a route and running tasks."""
        labels = {"swarm.route": f"{name}.test:80", **(labels or {})}
        spec = spec_of(name, labels=labels, task={"ownership": Ownership(collection=collection)})
        spec = replace(spec, mode=ReplicatedMode(replicas=replicas))
        self.put(Service(id=name, spec=spec, spec_version=1))
        version = spec_version_id(name, 1)
        self.put(ServiceSpecVersion(id=version, service_id=name, spec_version=1, spec=spec))
        for slot in range(1, replicas + 1):
            self.follow(name, TaskState.RUNNING, node, slot=slot)

    def newest(self, service, slot=1):
        """Return the newest task of a slot, or None."""
        tasks = self.view.tasks.find("slot", (service, slot))
        return max(tasks, key=lambda task: task.attempts.number, default=None)

    def follow(self, service, state, node="", *, slot=1, failures=0, home="", **status):
        """Give up a slot's task, and add the next one."""
        old = self.newest(service, slot)
        if old is not None:
            self.put(replace(old, desired_state=TaskState.SHUTDOWN))
        number = old.attempts.number + 1 if old else 0
        running_at = self.now if state is TaskState.RUNNING else 0.0
        self.put(
            Task(
                id=f"{service}.{slot}.{number}",
                service_id=service,
                spec_version=1,
                slot=slot,
                node_id=node,
                home=home,
                attempts=Attempts(number=number, restarts=number, failures=failures),
                status=TaskStatus(state=state, timestamp=self.now, running_at=running_at, **status),
            )
        )

    def report(self, service, **status):
        """Change the status of a service's newest task."""
        task = self.newest(service)
        self.put(replace(task, status=replace(task.status, timestamp=self.now, **status)))

    def wait(self, seconds, step=5):
        """Let the leader work; return what `ops` has got meanwhile."""
        before = len(self.got["ops"])
        for _ in range(max(seconds // step, 1)):
            self.now += step
            for route, counts in self.traffic.items():
                self.failures.add(route, *counts, self.now)
            facts = self.facts._replace(failing_routes=self.failures.find_failing(self.now))
            flapping = (key for key, is_so in self.failures.list_gapped(self.now).items() if is_so)
            facts = facts._replace(flapping_routes=frozenset(flapping))
            situation = Situation(self.view, facts, self.now)
            conditions = apply_rules((*RULES, *SLOW_RULES), situation)
            silences = list(self.view.table(AlertSilence))
            now = Moment(self.now, self.now - START)
            self.put(*self.tracker.decide(self.alerts, silences, conditions, now))
            for channel in self.view.table(AlertChannel):
                if channel.id not in self.down:
                    self._deliver(channel, silences)
        return self.got["ops"][before:]

    def _deliver(self, channel, silences):
        for notice in find_notices(channel, self.alerts, silences, self.now):
            alert = self.view.table(Alert).get(notice.alert.id)
            self.put(mark_told(alert, channel.id, notice))
            text = f"{notice.status} {alert.rule} {alert.subject}"
            self.got.setdefault(channel.id, []).append(text)

    @property
    def alerts(self):
        """All alerts, oldest first."""
        return sorted(self.view.table(Alert), key=lambda alert: alert.created_at)


@pytest.fixture
def story():
    """A healthy cluster."""
    return Story()
