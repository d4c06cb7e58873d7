"""Records that name services which the restored state does not have."""

import pytest
from msgspec.structs import replace

from manager.backups import tasks
from proto.errors import PreconditionError
from proto.objects import BackupJob, BackupSet, Mount, Ownership, Service, VolumeUser
from proto.states import TaskState
from tests.unit.access.conftest import BANK, SHOP, spec_of
from tests.unit.backups.test_decisions import place_awaited, recover

DUMP = {"swarm.backup.dump": "dump", "swarm.backup.restore": "load"}


def build_spec(name, collection, source="db"):
    """Return the spec of a service with one volume."""
    task = {"ownership": Ownership(collection=collection)}
    return spec_of(name, task=task, mounts=(Mount(source=source, target="/data"),))


def back_up_redeployed(story, set_id):
    """Record a dump of a volume whose service has a new ID."""
    story.put(replace(story.get(set_id), users=(VolumeUser("new-id", 1, "/data"),)))
    story.add_backup(set_id, method="dump")


def find_replaying(story, set_id):
    """Return the service in which a set's dump is restored."""
    job = BackupJob(id="job", kind="restore", node_id="new", name="db")
    return tasks.choose_replay(story.view, job, story.get(set_id))[1].service.id


@pytest.mark.parametrize("source", ["db", "{{.Service.Name}}"])
def test_newer_record_finds_the_service_of_its_collection(story, source):
    """Another collection's service with the same mount does not count."""
    set_id = story.deploy_volume("db", collection=SHOP, labels=DUMP)
    story.change(Service, "db", spec=build_spec("db", SHOP, source))
    story.put(Service(id="bank", spec=build_spec("bank", BANK)))
    state = story.view
    back_up_redeployed(story, set_id)
    recover(story, state)
    assert story.get(set_id).users == (VolumeUser("db", 1, "/data"),)
    assert find_replaying(story, set_id) == "db"


def test_record_without_a_set_in_the_state_follows_the_constraints_of_its_service(story):
    """Otherwise it would be restored where the service cannot run."""
    row = story.get(story.deploy_volume("db", constraints=("node.hostname==w1",)))
    story.run(lambda tx: tx.delete(BackupSet, row.id))
    state = story.view
    story.put(row)
    back_up_redeployed(story, row.id)
    recover(story, state)
    reason = "no active node meets the constraints of service db (node.hostname==w1)"
    assert place_awaited(story) == [("db", reason)]


def test_dump_is_restored_in_a_service_that_is_deployed_afterwards(story):
    """The state is from between the removal and the deployment."""
    set_id = story.deploy_volume("db", collection=SHOP, labels=DUMP)
    story.run(lambda tx: tx.delete(Service, "db"))
    state = story.view
    back_up_redeployed(story, set_id)
    recover(story, state)
    story.put(Service(id="bank", spec=build_spec("bank", BANK)))
    with pytest.raises(PreconditionError, match="deploy that service first"):
        find_replaying(story, set_id)
    story.put(Service(id="third", spec=build_spec("db", SHOP)))
    assert find_replaying(story, set_id) == "third"


@pytest.mark.parametrize(
    ("situation", "command"), [("running", "load"), ("stopped", "fixed"), ("awaited", "fixed")]
)
def test_restore_command_can_be_corrected_without_a_running_task(story, situation, command):
    """While a task runs, the volume's own label is the newer one."""
    set_id = story.deploy_volume("db", collection=SHOP, labels=DUMP)
    story.add_backup(set_id, method="dump")
    if situation == "stopped":
        for task in story.view.tasks.find("service_id", "db"):
            story.put(replace(task, desired_state=TaskState.SHUTDOWN))
    elif situation == "awaited":
        recover(story, story.view)
    labels = DUMP | {"swarm.backup.restore": "fixed"}
    mounts = (Mount(source="db", target="/data", volume_labels=labels),)
    spec = spec_of("db", task={"ownership": Ownership(collection=SHOP)}, mounts=mounts)
    story.change(Service, "db", spec=spec)
    job = BackupJob(id="job", kind="restore", node_id="new", name="db")
    assert tasks.choose_replay(story.view, job, story.get(set_id))[0].restore_command == command
