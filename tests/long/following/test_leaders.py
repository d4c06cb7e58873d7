"""A followed stack on three managers, whose leader dies."""

import pytest

from tests.integration.cluster.conftest import _eventually as eventually
from tests.support.gitcluster import DOCKERFILE, run_git_lab

pytestmark = pytest.mark.integration

HOST = "app.example.com"
SLOW = f"{DOCKERFILE}RUN echo building && sleep 5\n"


@pytest.fixture(scope="module")
def cluster():
    """The lab."""
    with run_git_lab("gitl", 3, 0) as made:
        yield made


@pytest.fixture(scope="module")
def repository(cluster):
    """That of the stack `app`, which is polled each second."""
    made = cluster.create_repository("app")
    made.commit({"Dockerfile": DOCKERFILE, "page": "first", ".dockerignore": "README"})
    cluster.stack("follow", "app", "--git", made.url, "--host", HOST, "--interval", "1s")
    return made


def kill_leader(cluster):
    """Kill the leader's daemon, ask another manager from now on, and return the leader's name."""
    nodes = cluster.nodes(cluster.manager)
    leader = next(name for name, node in nodes.items() if node["ManagerStatus"].get("Leader"))
    cluster.manager = min(nodes.keys() - {leader})
    cluster.lab.kill_daemon(leader)
    return leader


def await_build(cluster, commit):
    """Wait until the slow step of a commit runs."""

    def is_building():
        row = cluster.deployments("app")[0]
        log = cluster.api(cluster.manager, "GET", f"/stacks/v1/app/deployments/{row['ID']}")["Log"]
        return row["Commit"] == commit and "sleep 5" in log

    eventually(is_building)


def count_revisions(cluster, commit):
    """Return how many revisions name a commit."""
    return cluster.stack("history", "app").count(commit[:12])


def test_newest_commit_wins(cluster, repository):
    """The slow one is cancelled."""
    slow = repository.commit({"Dockerfile": SLOW, "page": "slow"})
    await_build(cluster, slow)
    quick = repository.commit({"Dockerfile": DOCKERFILE, "page": "quick"})
    states = [cluster.await_commit("app", commit)["State"] for commit in (quick, slow)]
    assert (states, count_revisions(cluster, slow)) == (["deployed", "cancelled"], 0)
    cluster.await_page(HOST, "quick")


def test_next_leader_finishes_a_deployment_once(cluster, repository):
    """It is the same deployment, and gives one revision."""
    commit = repository.commit({"Dockerfile": SLOW, "page": "interrupted"})
    await_build(cluster, commit)
    dead = kill_leader(cluster)
    assert cluster.await_commit("app", commit)["State"] == "deployed"
    cluster.lab.start(dead)
    cluster.await_page(HOST, "interrupted")
    assert [row["Commit"] for row in cluster.deployments("app")].count(commit) == 1
    assert count_revisions(cluster, commit) == 1


def test_next_leader_keeps_a_rollback_and_builds_nothing_for_an_unrelated_commit(
    cluster, repository
):
    """It does not have the build cache of the former one."""
    cluster.await_commit("app", repository.commit({"Dockerfile": DOCKERFILE, "page": "good"}))
    cluster.await_commit("app", repository.commit({"page": "bad"}))
    cluster.stack("rollback", "-d", "app")
    dead = kill_leader(cluster)
    assert cluster.await_commit("app", repository.commit({"README": "x"}))["State"] == "unchanged"
    cluster.lab.start(dead)
    cluster.await_page(HOST, "good")
    assert cluster.source("app")["HasDrift"]


def test_webhook_reaches_the_leader_through_each_proxy(cluster, repository):
    """With GitLab's header."""
    cluster.stack("follow", "app", "--interval", "1h")
    source = cluster.source("app")
    header = f"X-Gitlab-Token: {source['WebhookSecret']}"
    for node in ("m1", "m2", "m3"):
        commit = repository.commit({"README": node})
        eventually(
            lambda n=node: cluster.get(n, source["WebhookURL"], "-H", header, "-d", "{}")[0] == 204
        )
        assert cluster.await_commit("app", commit)["Cause"] == "push"


def test_removal_by_dockers_client_is_not_undone(cluster, repository):
    """`redeploy` resumes."""
    cluster.stack("follow", "app", "--interval", "1s")
    cluster.docker(cluster.manager, "stack", "rm", "app")
    commit = repository.commit({"page": "again"})
    assert cluster.source("app")["State"] == "stopped"
    cluster.stack("redeploy", "app")
    assert cluster.await_commit("app", commit)["Cause"] == "redeploy"
    cluster.await_page(HOST, "again")
