"""The states of services and applications, and the remedies of their causes."""

from engine.observability.applications.facts import Signals, collect_facts
from engine.observability.applications.remedies import find_failed_migration, list_remedies
from proto.objects import Alert, RestartCondition, RestartPolicy
from proto.services.dependencies import DEPENDS_ON
from proto.services.states import (
    DeliveryFacts,
    ServiceState,
    decide_address_state,
    decide_application_state,
    decide_state,
)
from tests.unit.serving.conftest import app

ONCE = RestartPolicy(condition=RestartCondition.ON_FAILURE, max_attempts=1)
RUNNING, DONE = ServiceState("Running", "good"), ServiceState("Completed", "plain")


def _decide(world, name, **signals):
    return decide_state(
        collect_facts(world.view, world.service(name), Signals(**signals), world.now)[0]
    )


async def test_failing_requests_count_before_their_alert(world):
    """The address shows them too."""
    await world.deploy(app("web", "1"))
    state = _decide(world, "web", route_failures=["shop.test: most requests fail"])
    assert (state.label, state.cause) == ("Failing", "requests-failed")
    assert decide_address_state(state, "", 1, "valid").label == "Failing"


async def test_grants_hide_reasons_but_no_state(world):
    """Neither an alert's summary nor a task's error is told."""
    await world.deploy(app("web", "1"), app("worker", "crashes", restart=ONCE))
    alerts = [Alert(id="1", rule="route-down", severity="critical", summary="secret")]
    state = _decide(world, "web", alerts=alerts, shows_alerts=False)
    assert (state.label, state.reason) == ("Failing", "the alert route-down is open")
    assert "exit" in _decide(world, "worker").reason
    assert _decide(world, "worker", shows_tasks=False)[:3] == (
        "Failing",
        "bad",
        "a task has failed",
    )


async def test_a_failed_migration_is_never_just_resumed(world):
    """Whichever cause its dependent has."""
    labels = {DEPENDS_ON: "migrate=completed"}
    await world.deploy(app("migrate", "exits", restart=ONCE), app("web", "1", labels=labels))
    assert _decide(world, "migrate") == DONE
    await world.deploy(app("migrate", "crashes", restart=ONCE), app("web", "2", labels=labels))
    web = world.service("web")
    assert find_failed_migration(world.view, web) == world.service("migrate")
    for cause in ("migration-failed", "requests-failed", "alert"):
        kinds = [remedy.kind for remedy in list_remedies(web, cause, "migrate")]
        assert kinds == ["run-again", "roll-back", "skip-migration"]


def test_an_outage_comes_before_a_deployment_and_that_before_a_failed_run():
    """A missing volume explains the failures of others."""
    crash, run, lost = (
        ServiceState("Failing", "bad", "why", cause)
        for cause in ("task-failed", "run-failed", "volume-missing")
    )
    failed = DeliveryFacts(failure="no build")
    for services, delivery, expected in (
        ({"migrate": DONE, "web": RUNNING}, DeliveryFacts(), ("Running", "")),
        ({"migrate": run, "web": RUNNING}, failed, ("Deploy failed", "no build")),
        ({"cron": run, "web": RUNNING}, DeliveryFacts(), ("Failing", "cron: why")),
        ({"a": run, "web": crash}, DeliveryFacts("Building"), ("Failing", "web: why")),
        ({"api": crash, "db": lost}, failed, ("Failing", "db: why")),
    ):
        state = decide_application_state(services, delivery)
        assert (state.label, state.reason) == expected
