"""What a restore needs beside the state, and what it must not repeat."""

import random
import time

import pytest

from engine.interfaces.backend import RestoreRequest
from manager.orchestrator.jobs.runs import next_due
from manager.store import Store
from manager.store.backup_file import Backup, open_backup, seal_backup
from node.managers.restoring import refuse_living, restore
from pki.identity import read_identity
from proto.clock import SystemClock
from proto.errors import ConflictError
from proto.objects import (
    ExternalCA,
    JobSchedule,
    ManagerStatus,
    Node,
    NodeRole,
    ReplicatedJobMode,
    RunOutcome,
    Service,
    ServiceSpec,
)
from tests.integration.authority.conftest import MemoryLog
from tests.integration.authority.test_external import use

pytestmark = pytest.mark.integration
KEY = bytes(32)


async def saved(store, manager):
    """Return a backup as it is read again."""
    backup = Backup(time.time(), store.view(), manager)
    return open_backup(await seal_backup(backup, KEY, random.Random(1)), KEY)


async def restored(backup):
    """Return the state and the credentials of the new manager."""
    store, node = Store.open(MemoryLog(), SystemClock()), Node(id="new", role=NodeRole.MANAGER)
    request = RestoreRequest(backup.view, backup.credentials)
    own = await restore(store, request, node, clock=SystemClock(), rng=random.Random(2))
    return store.view(), own


async def test_an_external_authority_signs_for_the_new_manager(store, manager, cfssl):
    """It serves only callers with a certificate. Other clusters' backups have no node's key."""
    assert (await saved(store, manager)).credentials is None
    await use(store, ExternalCA(url=cfssl.url))
    _, own = await restored(await saved(store, manager))
    assert read_identity(own.certificate_pem).node_id == "new"
    assert [caller for caller, _ in cfssl.requests] == ["manager1"]


async def test_a_run_that_was_due_after_the_backup_is_not_repeated(store, manager):
    """The job goes on with its next run, and its history says why one is missing."""
    now, line = time.time(), "0 3 * * *"
    job = Service(
        id="s",
        spec=ServiceSpec(
            name="bills", mode=ReplicatedJobMode(), labels={"swarm.job.schedule": line}
        ),
        job_schedule=JobSchedule(done_until=now - 2 * 86_400),
    )
    await store.update(lambda tx: tx.create(job))
    view, _ = await restored(await saved(store, manager))
    (after,) = view.services
    assert next_due(job) < now < next_due(after)
    assert [run.outcome for run in after.job_schedule.runs] == [RunOutcome.LEFT_OUT]


async def test_a_stranger_at_a_lost_nodes_address_can_be_ignored(store, cfssl):
    """Its certificate says as little as that of a locked manager."""
    address = cfssl.url.split("/")[2]
    node = Node(id="lost", manager_status=ManagerStatus(addr=address))
    await store.update(lambda tx: tx.create(node))
    with pytest.raises(ConflictError, match="--ignore"):
        await refuse_living(RestoreRequest(store.view(), ignored=frozenset({"192.0.2.1:2377"})))
    await refuse_living(RestoreRequest(store.view(), ignored=frozenset({address})))
