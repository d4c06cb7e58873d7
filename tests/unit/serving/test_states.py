"""The states of services and applications, and the remedies of their causes."""

from engine.observability.applications.facts import Signals, collect_facts
from engine.observability.applications.remedies import find_failed_migration, list_remedies
from proto.objects import Alert, RestartCondition, RestartPolicy
from proto.routing.outcomes import Counts, RouteTask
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
    """A few errors among answers do not, and neither do those of a task that is gone."""
    await world.deploy(app("web", "1"))
    own = RouteTask("shop.test", world.list_tasks("web")[0].id)
    state = _decide(world, "web", counts={own: Counts(1, 9)})
    assert (state.label, state.cause) == ("Failing", "requests-failed")
    assert decide_address_state(state, "", 1, "valid").label == "Failing"
    for counts in ({own: Counts(90, 9)}, {own._replace(task_id="gone"): Counts(0, 9)}):
        assert _decide(world, "web", counts=counts) == RUNNING


async def test_a_problem_that_is_gone_is_not_shown_as_present(world):
    """Its alert stays open for minutes if it came back before."""
    await world.deploy(app("web", "1"))
    outage = Alert("a", severity="critical", summary="It is down", has_recovered=True)
    assert _decide(world, "web", alerts=[outage])[:3] == (
        *("Warning", "warn"),
        "Recovered for now: It is down",
    )
    assert _decide(world, "web", alerts=[Alert("b", has_recovered=True)]) == RUNNING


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
