"""A deployment does not succeed before the orchestrator has acted on it."""

from manager.control.stacks.verdicts import Progress, judge_service
from manager.store.tables import View
from manager.store.transaction import Transaction
from proto.objects import (
    ContainerSpec,
    GlobalMode,
    Service,
    ServiceSpec,
    ServiceSpecVersion,
    Task,
    TaskSpec,
    TaskStatus,
    UpdateConfig,
    spec_version_id,
)
from proto.states import TaskState


def test_global_service_waits_for_its_tasks_whatever_its_monitoring_time():
    """Only one that suits no node is done without them."""
    tx = Transaction(View.empty(), 100.0)
    for version in (1, 2):
        task = TaskSpec(container=ContainerSpec(image=f"web:{version}"))
        spec = ServiceSpec(
            name="web", task=task, mode=GlobalMode(), update=UpdateConfig(monitor_ns=1)
        )
        key = spec_version_id("s", version)
        tx.create(ServiceSpecVersion(id=key, service_id="s", spec_version=version, spec=spec))
    service = tx.create(Service(id="s", spec=spec, spec_version=2))

    def judge(now):
        return judge_service(tx, service, 2, 100.0, now).progress

    assert (judge(101.0), judge(110.0)) == (Progress.STARTING, Progress.SETTLED)
    status = TaskStatus(TaskState.RUNNING, running_at=1.0)
    tx.create(Task("old", service_id="s", spec_version=1, node_id="n", status=status))
    assert judge(110.0) is Progress.STARTING
