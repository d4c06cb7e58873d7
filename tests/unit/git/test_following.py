"""Which commits are deployed, with whose rights, and who may choose them."""

import msgspec
import pytest

from manager.control.stacks.revisions import Origin
from manager.git import jobs, settings
from manager.git.deployments import RETRIES_MAX
from manager.store.backup_sets import KEYS_ID
from manager.store.git_sources import DEPLOYMENTS_KEPT, find_git_account
from manager.store.stacks.revisions import revisions_of
from proto.errors import DeniedError, InvalidError, NameConflictError, PreconditionError
from proto.objects import (
    BackupKeys,
    GitCredentials,
    UpdateCause,
    UpdateReport,
    UpdateState,
    UpdateStatus,
)
from proto.services.updatereports import with_report
from tests.unit.access.conftest import SHOP
from tests.unit.access.test_stacks import HOST_ROOT, deployment
from tests.unit.git.conftest import URL, Leader
from tests.unit.git.test_variables import read, set_variables


async def test_commit_is_deployed_once(leader, world):
    """A new leader that finds the row still open repeats nothing, and a poll writes nothing."""
    await leader.poll("a")
    await leader.apply()
    with pytest.raises(PreconditionError, match="has ended"):
        await leader.apply()
    await leader.finish("the process was killed")
    version = leader.source().version
    await leader.poll("a")
    assert (leader.states(), leader.source().version) == ([("a", "deployed")], version)
    assert [row.description for row in revisions_of(world.view, "app")] == ["commit a"]


async def test_newest_commit_wins(leader, world):
    """The older deployment loses its credential, and cannot be applied."""
    await leader.poll("a")
    (old,) = leader.rows()
    await leader.push("b")
    assert find_git_account(world.view, old.id) == ""
    with pytest.raises(PreconditionError):
        await leader.apply(old)
    assert leader.states() == [("a", "cancelled"), ("b", "deployed")]


async def test_rollback_cancels_a_running_deployment_and_stays(leader, world):
    """Only the next commit deploys again."""
    await leader.push("a")
    await leader.push("b")
    await leader.poll("c")
    await world.as_("alice").stacks.roll_back("app", 1, {}, Origin())
    await leader.poll("c")
    assert leader.states()[2:] == [("c", "cancelled")]


async def test_removing_the_last_service_stops_following(leader, world):
    """That is how Docker's client removes a stack."""
    await leader.push("a")
    await world.as_("alice").services.remove("app_web")
    await leader.poll("b")
    assert (leader.source().is_stopped, len(leader.rows())) == (True, 1)
    await world.as_("alice").transact(lambda tx: settings.redeploy(tx, "app"))
    await leader.poll("b")
    assert (leader.rows()[0].commit, leader.rows()[0].cause) == ("b", "redeploy")


async def test_unfollow_ends_the_deployment_and_the_account(leader, world):
    """The services stay."""
    await leader.push("a")
    await leader.poll("b")
    row = leader.rows()[0]
    await world.as_("alice").transact(lambda tx: settings.unfollow(tx, "app"))
    assert (find_git_account(world.view, row.id), leader.rows()) == ("", [])
    assert "git.app" not in {account.name for account in world.view.accounts}
    assert world.service("app_web")


async def test_failed_fetch_is_retried_a_few_times_and_a_failed_build_is_not(leader):
    """Both alert until a commit is deployed."""
    for _ in range(RETRIES_MAX + 3):
        await leader.poll("a")
        await leader.finish("cannot fetch", is_temporary=True)
    assert len(leader.rows()) == RETRIES_MAX + 1
    await leader.poll("b")
    await leader.finish("the build has failed")
    await leader.poll("b")
    assert leader.states()[RETRIES_MAX + 1 :] == [("b", "failed")]
    assert [alert.rule for alert in leader.list_alerts()] == ["git-deployment-failed"]
    await leader.push("c")
    assert leader.list_alerts() == []


@pytest.mark.parametrize("error", ["cannot connect", ""])
async def test_unreachable_repository_alerts_after_an_hour(leader, error):
    """So does a branch that is gone."""
    await leader.poll(error=error)
    (alert,) = leader.list_alerts()
    assert (alert.rule, alert.due_at - alert.since) == ("git-unreachable", 3600)
    await leader.push("a")
    assert leader.list_alerts() == []


async def test_restored_cluster_deploys_nothing_until_it_has_taken_over(leader, world):
    """Not even the deployment that was running when the backup was made."""
    await leader.poll("a")
    await world.store.update(lambda tx: tx.create(BackupKeys(KEYS_ID, is_restored=True)))
    await leader.poll("b")
    with pytest.raises(PreconditionError):
        await leader.apply()
    assert leader.states() == [("a", "running")]


async def test_history_is_bounded(leader):
    """The numbers go on."""
    for number in range(DEPLOYMENTS_KEPT + 2):
        await leader.poll(f"c{number}")
    assert (len(leader.rows()), leader.rows()[-1].number) == (DEPLOYMENTS_KEPT, 3)


async def test_commit_has_only_the_rights_of_the_account(world):
    """An administrator's stack gets its own collection, with the variables that were set before."""
    leader = Leader(world)
    await set_variables(world, "", TITLE="Shop")
    await leader.follow("", url=URL)
    assert read(world, "")[:2] == ("/Stacks/app", {"TITLE": "Shop"})
    await leader.poll("a")
    with pytest.raises(DeniedError, match=r"git\.app lacks the permission host\.access"):
        await leader.apply(wanted=deployment(mounts=HOST_ROOT))
    with pytest.raises(DeniedError, match="cannot deploy another stack"):
        await leader.apply(wanted=deployment("other"))
    assert not jobs.find_remote(world.view, leader.source(), 0.0).has_host_access


async def test_choosing_the_code_needs_all_rights_of_the_account(leader, world):
    """Alice can neither take a stronger account, nor steer a stack that has one."""
    await world.user("strong", is_service=True)
    await world.grant("strong", "full-control", SHOP)
    with pytest.raises(DeniedError, match="which service account strong has"):
        await leader.follow(account="strong")
    await leader.follow("", account="strong")
    for change in ({"url": "https://other.test/a"}, {"branch": "x"}, {"account": ""}):
        with pytest.raises(DeniedError, match="which service account strong has"):
            await leader.follow(**change)
    with pytest.raises(DeniedError, match="which service account strong has"):
        await set_variables(world, "alice", A="1")
    with pytest.raises(NameConflictError):
        await leader.follow("bob", branch="x")


async def test_changed_address_drops_the_credentials(leader):
    """Another branch keeps them."""
    await leader.follow(branch="next")
    assert leader.source().credentials.token == "sesame"
    await leader.follow(url="git@git.test:app.git")
    assert leader.source().credentials == GitCredentials("", "private", "public swarm-app")
    await leader.follow(url=URL)
    assert leader.source().credentials == GitCredentials()


@pytest.mark.parametrize(
    ("change", "message"),
    [
        ({"url": "/srv/app.git"}, "invalid git address"),
        ({"url": "file:///srv/app.git"}, "invalid git address"),
        ({"url": "-oOption@git.test:app"}, "invalid git address"),
        ({"url": "https://me:sesame@git.test/a"}, "must not contain credentials"),
        ({"branch": "--force"}, "not the name of a branch"),
        ({"branch": "feature/*"}, "only --previews takes a pattern"),
        ({"branch": "a", "tag": "b"}, "not both"),
        ({"directory": "a/../.."}, "inside the repository"),
        ({"files": ("/compose.yml",)}, "inside the repository"),
        ({"interval_seconds": 0.1}, "interval in seconds must be from 1"),
        ({"token": "a\nb"}, "one line"),
        ({"url": "git@git.test:a", "token": "t"}, "uses a deploy key"),
        ({"url": "git@git.test:a", "known_hosts": "nonsense"}, "invalid host keys"),
        ({"account": "alice"}, "service account .* not found"),
    ],
)
async def test_invalid_settings_change_nothing(leader, change, message):
    """No message repeats a password."""
    before = leader.source()
    with pytest.raises(InvalidError, match=message) as caught:
        await leader.follow(**change)
    assert (leader.source(), "sesame" in str(caught.value)) == (before, False)


async def test_redeployment_tries_a_failed_update_again(leader, world):
    """The specs are the same, so the update would otherwise stay paused."""
    await leader.push("a")
    await leader.push("b")
    paused = with_report(UpdateStatus(UpdateState.PAUSED), UpdateReport(UpdateCause.TASK_FAILED))
    failed = msgspec.structs.replace(world.service("app_web"), update_status=paused)
    await world.store.update(lambda tx: tx.update(failed))
    await world.as_("alice").transact(lambda tx: settings.redeploy(tx, "app"))
    await leader.push("b")
    assert world.service("app_web").update_status.state is UpdateState.UPDATING
    assert list(leader.rows()[0].rollout.versions) == [failed.id]
