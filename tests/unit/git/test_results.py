"""What the result of a deployment lists, and how long `--force` holds."""

import msgspec
import pytest

from cli.commands.git.deployments import format_notes
from cli.errors import CommandError, DaemonError, UnreachableError
from engine.git.convert import convert_deployment
from manager.control.deployments.request import WantedService
from manager.git import deployments, jobs, settings
from manager.git.results import shorten_list
from node.git.main import _is_temporary
from proto.deployments.gitwire import JobOutcome
from proto.objects import EndpointSpec, Mount, NodeState, NodeStatus, PortConfig
from tests.unit.access.conftest import replace
from tests.unit.access.test_stacks import deployment


async def test_result_lists_what_a_commit_has_changed(leader, world):
    """The next commit does not list it again."""
    first = deployment("app", secret="app_key", mounts=(Mount("volume", "app_data", "/data"),))
    await leader.poll("a")
    await leader.apply(wanted=replace(first, variables=("KEY",), compose_files={"c.yml": "x"}))
    job = jobs.create_job(world.view, leader.source(), "/checkout", "/socket")
    assert (job.last_files, job.last_variables) == ({"c.yml": "x"}, ("KEY",))
    spec = deployment("app", secret="app_key").services[0].spec
    ports = EndpointSpec(ports=(PortConfig(target_port=80, published_port=8080),))
    renamed = WantedService(replace(spec, name="app_new", endpoint=ports))
    second = replace(first, services=(renamed,), prunes=True)
    await leader.poll("b")
    await leader.apply(wanted=second)
    outcome = JobOutcome(warnings=("take\ncare\n",))
    await world.store.update(lambda tx: deployments.finish(tx, leader.rows()[0].id, outcome))

    def read_notes():
        return format_notes(msgspec.to_builtins(convert_deployment(leader.rows()[0], frozenset())))

    assert read_notes().splitlines() == [
        "Warning: take care",
        f"Removed service: {spec.name}",
        "Volume left behind: app_data",
        "Opened port: *:8080->80/tcp (app_new)",
    ]
    await leader.poll("c")
    await leader.apply(wanted=second)
    assert read_notes() == ""


def test_long_list_counts_what_it_omits():
    """So that a row stays small."""
    assert shorten_list(map(str, range(60)))[-2:] == ("49", "and 10 more")


async def test_force_holds_for_one_deployment(leader, world):
    """It does not outlast an outage of the repository."""

    def force(tx):
        settings.redeploy(tx, "app", is_forced=True)

    await leader.push("a")
    await world.as_("alice").transact(force)
    await leader.push("a")
    await leader.push("b")
    await world.as_("alice").transact(force)
    await leader.poll(error="cannot connect")
    await leader.push("c")
    assert [row.cause for row in leader.rows()] == ["redeploy", "push", "force", "follow"]


async def test_failure_while_a_node_leaves_is_temporary(leader, world):
    """A node that was down before explains nothing, and the alert waits for the retries."""
    await leader.poll("a")
    (row,) = leader.rows()
    assert not deployments.is_disturbed(world.view, row)
    for seconds in (-60, 1):
        down = {"status": NodeStatus(state=NodeState.DOWN), "down_since": row.created_at + seconds}
        await world.store.update(lambda tx, d=down: tx.update(replace(tx.nodes.get("w1"), **d)))
        assert deployments.is_disturbed(world.view, row) == (seconds > 0)
    holds = []
    for is_temporary in (True, False):
        await leader.finish("the build has failed", is_temporary=is_temporary)
        await leader.poll("a")
        holds += [alert.hold_seconds for alert in leader.list_alerts()]
    assert holds == [600, 0]


@pytest.mark.parametrize(
    ("cause", "expected"),
    [
        (UnreachableError("gone"), True),
        (DaemonError(503, "no leader"), True),
        (DaemonError(400, "lost the connection"), False),
        (None, False),
    ],
)
def test_failure_is_temporary_if_the_daemon_is_away(cause, expected):
    """Builds wrap the error in their own."""
    error = CommandError("service web: it has failed")
    error.__cause__ = cause
    assert _is_temporary(error) == expected
