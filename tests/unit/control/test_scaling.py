"""Services that are scaled by themselves: what users may ask, and what the leader stores."""

from __future__ import annotations

import asyncio
from contextlib import suppress

import msgspec
import pytest

from manager.orchestrator.scaling import scaler
from manager.orchestrator.scaling.scaler import Autoscaler
from proto.errors import InvalidError
from proto.ids import TaskID
from proto.monitoring.usage import LatestUsage, TaskUsage
from proto.objects import NANOSECONDS, GlobalMode, ReplicatedMode
from proto.services.autoscaling import AUTOSCALE
from proto.services.choices import STOPPED

from .test_balance import with_tasks


class Moving:
    """A clock that goes on by five seconds whenever it is read."""

    def __init__(self) -> None:
        self.now = 0.0

    def wall(self) -> float:
        """Read the time of day, which says nothing here."""
        return 0.0

    def monotonic(self) -> float:
        """Read the time."""
        self.now += 5.0
        return self.now


def scaled(spec, replicas, rule="min=2,max=5,cpu=50%"):
    """Give a spec a rule."""
    return msgspec.structs.replace(
        spec, labels={AUTOSCALE: rule}, mode=ReplicatedMode(replicas=replicas)
    )


async def test_a_busy_service_gets_more_tasks_and_no_new_version(
    store, control, make_spec, monkeypatch
):
    """Its users read why; a rollback keeps the number."""
    monkeypatch.setattr(scaler, "MEASURED_SECONDS", 0.0)
    web = await with_tasks(store, control, scaled(make_spec(), 2), "ab")
    before = control.services.get(web)
    usage, verdicts = LatestUsage(), {}
    busy = [TaskUsage(TaskID(f"{web}{slot}"), NANOSECONDS) for slot in (1, 2)]
    usage.note(busy, 15.0)

    running = asyncio.create_task(Autoscaler(store, usage, verdicts, Moving()).run())
    for _ in range(1000):
        if control.services.get(web).spec.mode.replicas == 4:
            break
        await asyncio.sleep(0)
    running.cancel()
    with suppress(asyncio.CancelledError):
        await running

    service = control.services.get(web)
    assert service.spec == msgspec.structs.replace(before.spec, mode=ReplicatedMode(replicas=4))
    assert service.spec_version == before.spec_version
    assert "its tasks use" in verdicts[web]


async def test_a_rule_that_means_nothing_keeps_no_other_service_from_being_scaled(
    store, control, make_spec, monkeypatch
):
    """The label may be older than its meaning; its users read what is wrong with it."""
    monkeypatch.setattr(scaler, "MEASURED_SECONDS", 0.0)
    for name in ("a", "b"):
        await control.services.create(msgspec.structs.replace(scaled(make_spec(), 2), name=name))
    first, second = (service.id for service in store.view().services.find(*scaler.AUTOSCALED))

    def spoil(tx):
        for service_id, rule in ((first, "soon"), (second, "min=3,max=5,cpu=50%")):
            service = tx.services.get(service_id)
            spec = msgspec.structs.replace(service.spec, labels={AUTOSCALE: rule})
            tx.update(msgspec.structs.replace(service, spec=spec))

    await store.update(spoil)
    verdicts = {}
    running = asyncio.create_task(Autoscaler(store, LatestUsage(), verdicts, Moving()).run())
    for _ in range(1000):
        if control.services.get(second).spec.mode.replicas == 3:
            break
        await asyncio.sleep(0)
    running.cancel()
    with suppress(asyncio.CancelledError):
        await running
    assert control.services.get(second).spec.mode.replicas == 3
    assert "swarm.autoscale" in verdicts[first]


async def test_a_person_may_not_leave_the_limits(control, make_spec):
    """At creation and when the service is scaled; it may be stopped, though."""
    with pytest.raises(InvalidError, match="between 2 and 5 replicas, and cannot have 1"):
        await control.services.create(scaled(make_spec(), 1))
    web = await control.services.create(scaled(make_spec(), 2))
    version = control.services.get(web).version
    with pytest.raises(InvalidError, match="and cannot have 9: choose a number in that range"):
        await control.services.update(web, version, scaled(make_spec(), 9))
    spec = scaled(make_spec(), 0)
    stopped = msgspec.structs.replace(spec, labels={**spec.labels, STOPPED.label: "2"})
    await control.services.update(web, version, stopped)


async def test_only_what_can_be_scaled_may_have_a_rule(control, make_spec):
    """Not a global service, and by memory only one that has some."""
    spec = scaled(make_spec(), 2)
    with pytest.raises(InvalidError, match="not replicated"):
        await control.services.create(msgspec.structs.replace(spec, mode=GlobalMode()))
    with pytest.raises(InvalidError, match="is 100001: a service can have at most 100000 tasks"):
        await control.services.create(scaled(make_spec(), 2, "max=100001,cpu=50%"))
    with pytest.raises(InvalidError, match="--reserve-memory or --limit-memory"):
        await control.services.create(scaled(make_spec(), 2, "max=2,memory=50%"))
