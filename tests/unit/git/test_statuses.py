"""Which statuses commits get, and how forges take them."""

import asyncio
import contextlib
import functools
from types import SimpleNamespace

import pytest
from aiohttp import web

from manager.controllers.git import forge as delivery
from manager.controllers.git import statuses as controller
from manager.controllers.git.statuses import keep_reporting
from manager.git import statuses
from manager.git.forges import State, Status, list_endpoints
from manager.git.jobs import Remote
from manager.store.git_sources import end_rollouts, list_previews
from proto.deployments.outcomes import DeploymentOutcome
from proto.errors import InvalidError
from proto.objects import GitCredentials, WebSettings
from proto.system.waiting import cancel_tasks
from tests.support.forges import TOKEN, run_forge

STATUS = Status("abc", "main", "swarm/app", State.PENDING, "x" * 200, "https://ui.test/")
SUCCESS = STATUS._replace(state=State.SUCCESS)
REQUEST, MERGE_REQUEST = "refs/merge-requests/1", "merge_request_event"
send_status = functools.partial(delivery.send_status, now=1000.0)


def reach(forge, token=TOKEN):
    """Return the forge's repository, for an account that may reach loopback."""
    return Remote(forge.url, "HEAD", GitCredentials(token=token), has_host_access=True)


def list_due(leader, source=None, later=0.0):
    """Return the statuses that are to be sent."""
    source = source or leader.source()
    due = statuses.list_due(leader.world.view, source, source.created_at + later)
    return [report.status for report in due]


async def end_rollout(leader, outcome, stack="app"):
    """Do what the controller of rollouts does."""
    await leader.world.store.update(lambda tx: end_rollouts(tx, stack, outcome))


@pytest.mark.parametrize(
    ("remote", "url"),
    [
        ("git@github.com:acme/app.git", "https://api.github.com/repos/acme/app"),
        ("https://acme.ghe.com/acme/app", "https://api.acme.ghe.com/repos/acme/app"),
        ("https://gitlab.com/a/b/c.git/", "https://gitlab.com/api/v4/projects/a%2Fb%2Fc"),
        ("ssh://git@git.test:2222/acme/app.git", "https://git.test/api/v1/repos/acme/app"),
        ("http://git.test:3000/git/acme/app", "http://git.test:3000/git/api/v1/repos/acme/app"),
        ("https://git.test/lab/acme/app", "https://git.test/lab/api/v4/projects/acme%2Fapp"),
        ("https://github.com.test/acme/app", "https://github.com.test/api/v3/repos/acme/app"),
    ],
)
def test_endpoints(remote, url):
    """All candidates are on one server."""
    urls = [endpoint.url for endpoint in list_endpoints(remote)]
    assert url in urls
    assert len({found.split("/")[2] for found in urls}) == 1


@pytest.mark.parametrize(
    ("kind", "words"),
    [
        ("github", "pending pending success failure error"),
        ("gitlab", "running success failed canceled"),
        ("forgejo", "pending pending success failure warning"),
    ],
)
async def test_each_forge_is_found_and_takes_all_states(kind, words):
    """Once it is known, a status is one POST."""
    async with run_forge(kind) as forge:
        known = (await send_status(reach(forge), STATUS)).endpoint
        forge.paths.clear()
        for state in State:
            attempt = await send_status(reach(forge), STATUS._replace(state=state), known)
            assert attempt.error == ""
        assert [row["state"] for row in forge.statuses] == words.split()
        assert len([path for path in forge.paths if "?" not in path]) == len(State)
        assert forge.statuses[0]["target_url"] == STATUS.link
        refused = await send_status(reach(forge, "user:wrong"), STATUS)
        assert refused.is_final
        assert "rejects the token (status 401)" in refused.error


@pytest.mark.parametrize(
    ("code", "headers", "is_final"),
    [(502, {}, False), (403, {"Retry-After": "60"}, False), (200, {}, True), (404, {}, True)],
)
async def test_other_responses(code, headers, is_final):
    """A page is no success, and its text is not passed on."""

    async def answer(_request):
        return web.Response(status=code, headers=headers, text="private")

    async with run_forge("github") as forge:
        forge.answer = answer
        attempt = await send_status(reach(forge), STATUS)
    assert attempt.is_final is is_final
    assert f"status {code}" in attempt.error
    assert "private" not in attempt.error


@pytest.mark.parametrize(
    ("code", "headers", "message", "seconds"),
    [
        (403, {"X-RateLimit-Remaining": "4000"}, "You have exceeded a secondary rate limit.", 60),
        (403, {"X-RateLimit-Remaining": "0", "X-RateLimit-Reset": "1900"}, "", 900),
        (429, {"Retry-After": "120"}, "", 120),
        (429, {"Retry-After": "9" * 12}, "", 3600),
        (403, {"X-RateLimit-Remaining": "4000"}, "Resource not accessible by token", 0),
    ],
)
async def test_rate_limit_is_named_and_awaited(code, headers, message, seconds):
    """Only a missing permission is blamed on the token."""

    async def answer(_request):
        return web.json_response({"message": message}, status=code, headers=headers)

    async with run_forge("github") as forge:
        forge.answer = answer
        attempt = await send_status(reach(forge), STATUS)
    assert (attempt.pause_seconds, attempt.is_final) == (seconds, not seconds)
    assert ("rate limit" if seconds else "rejects the token") in attempt.error
    assert len(forge.paths) == 1 or not seconds


async def test_renamed_gitlab_project_gets_its_status():
    """If it is renamed just before the POST, the error says so."""
    async with run_forge("gitlab") as forge:

        async def rename(request):
            forge.is_renamed |= request.method == "POST" and "/v4/" in request.path

        forge.answer = rename
        assert "has moved" in (await send_status(reach(forge), SUCCESS)).error
        assert (await send_status(reach(forge), SUCCESS)).error == ""
        assert len(forge.statuses) == 1


@pytest.mark.parametrize("result", ["failed", "canceled", "success"])
@pytest.mark.parametrize(
    ("sha", "ref", "source"),
    [
        ("abc", f"{REQUEST}/head", MERGE_REQUEST),
        ("merged", f"{REQUEST}/merge", MERGE_REQUEST),
        ("abc", "main", "push"),
        ("abc", "other", "push"),
    ],
)
async def test_status_joins_the_pipeline_and_keeps_its_result(sha, ref, source, result):
    """A newer pipeline of the branch, or a child pipeline, does not take its place."""
    async with run_forge("gitlab") as forge:
        forge.parents["merged"] = ["target", "abc"]
        tested = forge.add_pipeline(sha, ref, result, source)
        forge.add_pipeline("abc", "main", "success", "push" if "/" in ref else "parent_pipeline")
        assert (await send_status(reach(forge), STATUS)).error == ""
        assert tested["status"] == ("running" if result == "success" else result)
        assert (await send_status(reach(forge), SUCCESS)).error == ""
        assert (tested["status"], tested["jobs"]["swarm/app"]) == (result, "success")
        assert len(forge.pipelines) == 2


@pytest.mark.parametrize(
    ("sha", "kind", "result", "words"),
    [
        ("abc", "head", "failed", "would hide"),
        ("abc", "head", "skipped", "would hide"),
        ("earlier", "head", "failed", "no pipeline for this commit"),
        ("merged", "merge", "failed", "no pipeline for this commit"),
    ],
)
async def test_status_waits_for_a_pipeline_with_jobs(sha, kind, result, words):
    """Otherwise it would be the only job, and an untested commit could be merged."""
    async with run_forge("gitlab") as forge:
        forge.parents["merged"] = ["target", "earlier"]
        forge.add_pipeline(sha, f"{REQUEST}/{kind}", result, MERGE_REQUEST, jobs={})
        attempt = await send_status(reach(forge), SUCCESS)
        assert (words in attempt.error, attempt.is_final, forge.statuses) == (True, False, [])
        tested = forge.add_pipeline("abc", f"{REQUEST}/head", "running", MERGE_REQUEST)
        assert (await send_status(reach(forge), SUCCESS)).error == ""
        assert tested["jobs"] == {"test": "running", "swarm/app": "success"}


async def test_pending_status_does_not_precede_the_pipeline():
    """In a project with tests, it would create a pipeline that runs for ever."""
    async with run_forge("gitlab") as forge:
        forge.add_pipeline("earlier", "main", "success")
        assert (await send_status(reach(forge), STATUS)).error == ""
        assert forge.statuses == []


@pytest.mark.parametrize(
    ("ref", "source", "result"),
    [("main", "web", "canceled"), (f"{REQUEST}/head", MERGE_REQUEST, "running")],
)
async def test_status_ends_in_a_pipeline_that_a_newer_one_has_replaced(ref, source, result):
    """Not if the merge request would then take the branch's pipeline for its own."""
    async with run_forge("gitlab") as forge:
        older = forge.add_pipeline("abc", "main", "success")
        await send_status(reach(forge), STATUS)
        newer = forge.add_pipeline("abc", ref, "failed", source)
        assert (await send_status(reach(forge), SUCCESS)).error == ""
        assert (older["status"], newer["status"]) == (result, "failed")
        last = forge.statuses[-1]
        assert (last["pipeline_id"], last["state"]) == (newer["id"], "success")


async def test_success_replaces_the_own_failure():
    """The commit was deployed again."""
    async with run_forge("gitlab") as forge:
        tested = forge.add_pipeline("abc", "main", "success")
        for state, result in ((State.FAILURE, "failed"), (State.SUCCESS, "success")):
            await send_status(reach(forge), STATUS._replace(state=state))
            assert tested["status"] == result


async def test_rules_on_addresses_are_those_of_fetching():
    """Loopback takes host.access, and a redirect is followed only on the same server."""
    async with run_forge("forgejo") as forge, run_forge("forgejo") as other:
        denied = await send_status(reach(forge)._replace(has_host_access=False), STATUS)
        assert "host.access" in denied.error
        assert forge.paths == []
        origin = ""

        async def redirect(request):
            moved = origin + request.raw_path.replace("/old/", "/app/")
            is_old = "/old/" in request.raw_path
            return web.Response(status=307, headers={"Location": moved}) if is_old else None

        forge.answer, renamed = redirect, reach(forge)._replace(url=forge.url.replace("app", "old"))
        assert (await send_status(renamed, STATUS)).error == ""
        origin = other.url.removesuffix("/acme/app.git")
        assert "has moved or was renamed (status 307)" in (await send_status(renamed, STATUS)).error
        assert other.paths == []


async def test_token_is_required_also_beside_ssh(leader):
    """A new address drops it, so it cannot be sent to another server."""
    await leader.follow(report_status=True)
    with pytest.raises(InvalidError, match="needs a token"):
        await leader.follow(url="git@other.test:acme/app.git")
    await leader.follow(url="git@other.test:acme/app.git", token="new")
    assert leader.source().credentials.token == "new"


async def test_status_follows_the_rollout_and_has_no_error_text(leader, world):
    """A commit that was deployed twice has the status of its last deployment."""
    await leader.push("a")
    assert list_due(leader) == []
    await leader.follow(report_status=True)
    assert [status.state for status in list_due(leader)] == [State.PENDING]
    await end_rollout(leader, DeploymentOutcome.FAILED)
    await leader.poll("b")
    await leader.poll("c")
    await leader.finish("PASSWORD=secret")
    await world.store.update(lambda tx: tx.create(WebSettings(port=8443, hosts=("ui.test",))))
    assert [(status.commit, status.description) for status in list_due(leader)] == [
        ("c", "Failed before the rollout"),
        ("b", "Cancelled"),
        ("a", "The rollout has failed"),
    ]
    assert list_due(leader)[0].link == "https://ui.test:8443/ui/stacks/app/deployments?id=3"
    await leader.poll("a")
    assert [status.state for status in list_due(leader) if status.commit == "a"] == [State.PENDING]
    assert len(list_due(leader, later=2 * statuses.DUE_SECONDS_MAX)) == 1


async def test_preview_reports_with_its_parent(leader, world):
    """Turning that on deploys nothing again."""
    await leader.follow(previews="feature/*")
    await leader.push("a")
    await leader.poll("a", x="b")
    await leader.follow(report_status=True)
    await leader.poll("a", x="b")
    (preview,) = list_previews(world.view, "app")
    (status,) = list_due(leader, preview)
    assert status[:3] == ("b", "feature/x", f"swarm/{preview.id}")
    assert len(leader.rows(preview.id)) == len(leader.rows()) == 1


@contextlib.asynccontextmanager
async def lead(world):
    """Run the controller."""
    clock = SimpleNamespace(wall=lambda: 0.0)
    context = SimpleNamespace(clock=clock, manager=SimpleNamespace(store=world.store))
    task = asyncio.create_task(keep_reporting(context))
    try:
        yield
    finally:
        await cancel_tasks([task])


async def until(condition):
    """Wait for a condition."""
    async with asyncio.timeout(30):
        while not condition():  # noqa: ASYNC110 -- it depends on the store and on the forge
            await asyncio.sleep(0.01)


async def test_controller_outlasts_a_forge_that_hangs_and_a_wrong_token(leader, world, monkeypatch):
    """The deployment goes on meanwhile, and a new leader sends what is missing."""
    find_remote = controller.find_remote
    monkeypatch.setattr(
        controller, "find_remote", lambda *args: find_remote(*args)._replace(has_host_access=True)
    )
    monkeypatch.setattr(controller, "_PAUSE_SECONDS", 0.01)

    def find_error():
        return statuses.find_report_error(world.view, leader.source())

    async with run_forge("gitlab") as forge:
        await leader.follow(url=forge.url, token="wrong", report_status=True)
        forge.answer = lambda _request: asyncio.Event().wait()
        async with lead(world):
            await leader.poll("a")
            await until(lambda: forge.paths)
            await leader.apply()
            await leader.finish()
        forge.answer = None
        async with lead(world):
            await until(lambda: "scope api" in find_error())
            await leader.follow(token=TOKEN)
            await until(lambda: forge.statuses)
            await end_rollout(leader, DeploymentOutcome.SUCCEEDED)
            await until(lambda: leader.rows()[0].reported == "success")
        assert [row["state"] for row in forge.statuses] == ["running", "success"]
        assert (find_error(), list_due(leader)) == ("", [])
