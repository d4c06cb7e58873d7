"""Moves, restores and backups check before they stop tasks, and wait for their return."""

import pytest
from msgspec.structs import replace

from engine.volumes.backups.convert import convert_job
from manager.access.rights import ADMINISTRATOR
from manager.backups import tasks as backup_tasks
from manager.control.services.replicated_volumes import begin_restore
from manager.dispatcher.statuses import write_status
from manager.orchestrator.nodes import Nodes
from manager.orchestrator.passes import step
from manager.orchestrator.storing import state_of, write
from manager.replication import checks, handovers, requests, returns
from manager.replication.describe import describe_operation
from manager.store.tasks.occupancy import usage_in
from manager.store.volumes.replicated.rows import find_pin, is_up
from proto.errors import ConflictError, PreconditionError
from proto.objects import (
    Absence,
    BackupJob,
    Cluster,
    Departure,
    Mount,
    Node,
    NodeAvailability,
    NodeSpec,
    Placement,
    ReplicatedMode,
    ResourceRequirements,
    Resources,
    RestartCondition,
    RestartPolicy,
    Service,
    ServiceSpecVersion,
    TaskStatus,
    UpdateState,
    UpdateStatus,
    VolumeOperation,
    spec_version_id,
)
from proto.services.choices import PREEMPTION, PRIORITY
from proto.sessions.assignments import StatusUpdate
from proto.states import TaskState
from tests.unit.access.conftest import spec_of
from tests.unit.replication.conftest import VolumeStory
from tests.unit.replication.test_decisions import drain, kill


class TaskStory(VolumeStory):
    """Adds the orchestrator, and nodes with 100 bytes of memory that run tasks."""

    def __init__(self):
        super().__init__()
        self.lacking = set()  # the nodes whose check fails
        self.outcomes = {}  # by node, the state that new tasks reach instead of RUNNING
        for node in list(self.view.nodes):
            description = replace(node.description, resources=Resources(memory_bytes=100))
            self.put(replace(node, description=description))

    def add_service(self, name, memory=60, on="", version=1, labels=None, **task):
        """Store a service; one that is not tied to a node mounts the volume."""
        task["resources"] = ResourceRequirements(reservations=Resources(memory_bytes=memory))
        task["placement"] = Placement(constraints=(f"node.id=={on}",) if on else ())
        mounts = () if on else (Mount(source="db", target="/db"),)
        spec = spec_of(name, mounts=mounts, task=task, labels=labels or {})
        key = spec_version_id(name, version)
        self.put(
            Service(id=name, spec=spec, spec_version=version),
            ServiceSpecVersion(id=key, service_id=name, spec_version=version, spec=spec),
        )

    def reconcile(self):
        """Also run the other loops of the leader, and the nodes."""
        super().reconcile()
        for service in list(self.view.services):
            plan = step(
                state_of(self.view, service.id),
                nodes=Nodes(self.view.nodes),
                usage=usage_in(self.view, lambda: None),
                history_limit=5,
                now=self.now,
                rng=self.rng,
                pin=find_pin(self.view, service),
                view=self.view,
            )
            assert self.run(lambda tx, plan=plan: write(tx, plan))
        self.run(self._act)

    def _act(self, tx):
        for task in list(tx.tasks):
            is_alive = TaskState.ASSIGNED <= task.status.state <= TaskState.RUNNING
            state = min(task.desired_state, TaskState.SHUTDOWN)
            if state is TaskState.RUNNING and not task.status.running_at:
                state = self.outcomes.get(task.node_id, state)
            if is_alive and state > task.status.state and is_up(tx, task.node_id):
                status = TaskStatus(state, self.now, err="broken" * (state > TaskState.SHUTDOWN))
                write_status(tx, task.node_id, StatusUpdate(task.id, status))
        for row in list(tx.table(VolumeOperation)):
            checks.end_check(tx, row.id, "no image" * (row.destination in self.lacking), self.seen)
            returns.follow_tasks(tx, row.id)
        for job_id in backup_tasks.list_awaiting(tx):
            backup_tasks.follow_tasks(tx, job_id)

    def list_running(self):
        """Return the running tasks of `db`."""
        tasks = self.view.tasks.find("service_id", "db")
        return [task for task in tasks if task.status.state is TaskState.RUNNING]

    def locate(self):
        """Return their nodes."""
        return [task.node_id for task in self.list_running()]

    def move(self, name):
        """Ask for a move."""
        node = self.view.nodes.get(name)
        self.run(lambda tx: requests.request_move(tx, ADMINISTRATOR, "db", node, "op"))

    def describe(self, key="op"):
        """Return the state and the message that a client sees."""
        found = describe_operation(self.view, self.view.table(VolumeOperation).get(key), self.now)
        return found.state, found.message

    def back_up(self):
        """Stop the task for a backup, which succeeds."""
        self.put(BackupJob(id="job", state="running"))
        ids = [task.id for task in self.list_running()]
        self.run(lambda tx: backup_tasks.stop_tasks(tx, "w1", ids, ["job"]))
        self.change(BackupJob, "job", state="done", message="saved")

    def describe_backup(self):
        """Return the state and the message that a client sees."""
        job = convert_job(self.view.table(BackupJob).get("job"))
        return job.state, job.message


@pytest.fixture
def story():
    """`db` runs on w1, and w2 is its standby."""
    story = TaskStory()
    story.create("db", **{"max-loss": "30s"})
    story.add_service("db")
    story.settle()
    assert (story.find("db").members, story.locate()) == (("w1", "w2"), ["w1"])
    return story


def test_move_needs_room_for_all_tasks_together(story):
    """Each alone would fit on the standby's node."""
    story.add_service("sidecar", 30)
    story.add_service("search", 20, on="w2")
    story.settle()
    with pytest.raises(PreconditionError, match=r"w2 cannot run .* insufficient resources"):
        story.move("w2")
    drain(story, "w1")
    story.settle(10)
    assert story.locate() == ["w3"]


def test_room_that_a_task_may_preempt_counts(story):
    """The scheduler would place it there too."""
    spec = replace(story.view.cluster.spec, labels={PREEMPTION.label: "true"})
    story.change(Cluster, "c1", spec=spec)
    story.add_service("db", labels={PRIORITY.label: "60"})
    story.add_service("search", on="w2")
    story.settle()
    story.move("w2")
    assert story.describe()[0] == "running"


def test_room_is_checked_again_before_the_task_stops(story):
    """Another service arrives while the data is sent."""
    before = story.list_running()
    story.move("w2")
    story.add_service("search", on="w2")
    story.settle()
    assert (story.describe()[0], story.list_running()) == ("failed", before)


def test_drain_stops_a_task_that_fits_nowhere(story):
    """Its volume stays."""
    for node in ("w2", "w3"):
        story.add_service(node, on=node)
    story.settle()
    drain(story, "w1")
    story.settle()
    assert (story.find("db").owner, story.locate()) == ("w1", [])


def test_drain_tries_the_next_node_at_once(story):
    """The standby lacks the image."""
    story.lacking = {"w2"}
    drain(story, "w1")
    story.settle(10)
    assert story.locate() == ["w3"]


def test_task_outlasts_failed_moves_on_a_drained_node(story):
    """It leaves once any node can take it."""
    before, story.lacking = story.list_running(), {"w2", "w3"}
    drain(story, "w1")
    story.settle(200)
    assert story.list_running() == before
    assert [p.summary for p in story.find("db").problems] == ["it cannot leave w1: no image"]
    story.lacking = {"w2"}
    story.settle(140)
    assert (story.locate(), story.find("db").move_error) == (["w3"], "")


def test_task_restarts_on_a_drained_node_after_a_late_failure(story):
    """The destination dies after the task has stopped."""
    story.reports["w2", "db"] = {"head": "sync.0.old"}
    drain(story, "w1")
    story.settle()
    assert story.locate() == []
    kill(story, "w2")
    story.settle()
    assert story.locate() == ["w1"]


@pytest.mark.parametrize("outcome", [TaskState.REJECTED, TaskState.FAILED])
def test_move_goes_back_under_a_new_leader(story, outcome):
    """The client waits for that too."""
    story.outcomes["w2"] = outcome
    story.move("w2")
    story.settle(10)
    assert story.describe() == ("running", "starting the tasks")
    story.elect()
    story.settle(60)
    message = "moved to w2; but service db did not start again: broken; going back: moved to w1"
    assert (story.describe(), story.locate()) == (("failed", message), ["w1"])


def test_move_goes_back_only_once(story):
    """The task starts on neither node."""
    story.outcomes = dict.fromkeys(("w1", "w2"), TaskState.FAILED)
    story.move("w2")
    story.settle(200)
    assert (story.describe()[0], len(story.view.table(VolumeOperation))) == ("failed", 2)


def test_drain_does_not_repeat_moves_that_went_back(story):
    """Each other node is tried once."""
    story.outcomes = dict.fromkeys(("w2", "w3"), TaskState.FAILED)
    drain(story, "w1")
    story.settle(500)
    assert (story.locate(), len(story.view.table(VolumeOperation))) == (["w1"], 4)


def test_paused_update_is_judged_by_the_version_that_runs(story):
    """The new one fits nowhere."""
    story.add_service("db", 500, version=2)
    story.change(Service, "db", update_status=UpdateStatus(state=UpdateState.PAUSED))
    story.move("w2")
    (check,) = checks.list_checks(story.view, story.last_operation)
    assert check.assignment.task.spec_version == 1
    story.settle(10)
    assert [(task.node_id, task.spec_version) for task in story.list_running()] == [("w2", 1)]


def test_restore_is_reported_but_not_undone(story):
    """The program rejects the restored data."""
    story.outcomes["w1"] = TaskState.FAILED
    story.run(lambda tx: begin_restore(tx, [(story.find("db"), "manual.1.a")], "op"))
    story.settle(2)
    replaced = story.find("db").replaced
    story.reports["w1", "db"] = {"replaced": replaced, "snapshots": (replaced,)}
    story.settle(60)
    state, message = story.describe()
    assert (state, len(story.view.table(VolumeOperation))) == ("failed", 1)
    assert message.startswith("restored;")


def test_promotion_fails_while_its_task_is_pending(story):
    """The only copy is on a full node, and no other has room."""
    for node in ("w2", "w3"):
        story.add_service(node, on=node)
    story.settle()
    kill(story, "w1")
    story.settle(40)
    state, message = story.describe(story.last_operation.id)
    assert (state, story.find("db").owner) == ("failed", "w2")
    assert "insufficient resources" in message


@pytest.mark.parametrize(
    ("outcome", "seconds", "expected"),
    [
        (TaskState.RUNNING, 6, ("done", "saved")),
        (TaskState.FAILED, 30, ("failed", "saved; but service db did not start again: broken")),
        (TaskState.STARTING, 290, ("running", "starting the tasks")),
        (
            TaskState.STARTING,
            310,
            ("failed", "saved; but service db did not start again: its task is starting"),
        ),
    ],
)
def test_backup_waits_for_its_tasks(story, outcome, seconds, expected):
    """The successor fits only into what the stopped task frees."""
    story.outcomes["w1"] = outcome
    story.back_up()
    story.settle(seconds)
    assert story.describe_backup() == expected


def test_backup_does_not_wait_for_a_service_that_was_scaled_down(story):
    """Nobody wants the task back."""
    story.back_up()
    spec = replace(story.view.services.get("db").spec, mode=ReplicatedMode(replicas=0))
    story.change(Service, "db", spec=spec)
    story.settle(20)
    assert story.describe_backup() == ("done", "saved")


def test_backup_stops_the_task_of_a_removed_service(story):
    """Such a task may serve on after a deployment, and gets no successor."""
    story.run(lambda tx: tx.delete(Service, "db"))
    story.back_up()
    story.settle(2)
    assert (story.locate(), story.describe_backup()) == ([], ("done", "saved"))


def test_backup_stops_nothing_on_a_paused_node(story):
    """No task could start there."""
    story.change(Node, "w1", spec=NodeSpec(availability=NodeAvailability.PAUSE))
    with pytest.raises(ConflictError, match="could not start again"):
        story.back_up()


def test_manager_that_shuts_down_is_needed_until_the_task_runs(story):
    """The volume has its new owner before that."""
    story.outcomes["w2"] = TaskState.STARTING
    story.change(Node, "w1", absence=Absence(Departure.SHUTDOWN))
    story.settle(18)
    assert story.find("db").owner == "w2"
    assert handovers.is_unfinished(story.view, "w1", story.now)
    story.outcomes.clear()
    story.settle()
    assert not handovers.is_unfinished(story.view, "w1", story.now)


@pytest.mark.parametrize(("condition", "node"), [("ANY", "w2"), ("NONE", "w1")])
def test_volume_leaves_a_manager_that_will_be_locked(story, condition, node):
    """A task that would get no successor stays."""
    story.add_service("db", restart=RestartPolicy(condition=RestartCondition[condition]))
    story.reports["w1", "db"] = {"is_leaving": True}
    story.settle(10)
    assert story.locate() == [node]


def test_move_that_failed_under_a_clock_that_was_ahead_is_retried(story):
    """The drain does not wait for that time."""
    story.lacking = {"w2", "w3"}
    drain(story, "w1")
    story.settle(20)
    story.put(replace(story.find("db"), move_failed_at=story.now + 20 * 86_400))
    story.lacking = set()
    story.settle(200)
    assert story.locate() in (["w2"], ["w3"])
