"""Commits that a person would have stopped, and previews beside production, on real nodes."""

import pytest

from tests.integration.cluster.conftest import _eventually
from tests.support.gitcluster import DOCKERFILE, run_git_lab

pytestmark = pytest.mark.long

FIXED = """
services:
  web:
    build: .
    networks: {%s}
networks:
  front: {ipam: {config: [{subnet: 172.29.0.0/24}]}}
  back: {ipam: {config: [{subnet: %s}]}}
"""


@pytest.fixture(scope="module")
def cluster():
    """A manager, which builds, and a worker, which runs the tasks."""
    with run_git_lab("commits", 1, 1) as found:
        yield found


def test_force_deploys_a_refused_commit_and_lists_what_it_did(cluster):
    """The lists are above the log, and the next commit needs no force."""
    repository = cluster.create_repository("shop")
    text = "services: {db: {build: ., ports: ['81:80'], volumes: ['db:/d']}}\nvolumes: {db: {}}"
    repository.commit({"Dockerfile": DOCKERFILE, "page": "one", "compose.yml": text})
    output = cluster.stack("follow", "shop", "--git", repository.url, "--interval=1s")
    assert "Opened port: *:81->80/tcp (shop_db)" in output
    repository.git("mv", "compose.yml", "production.yml")
    assert "--compose-file" in cluster.await_commit("shop", repository.commit({}))["Error"]
    cluster.stack("redeploy", "shop", check=False)
    cluster.stack("redeploy", "--force", "shop")
    above = cluster.stack("deployments", "shop", "--logs=4").partition("Fetching")[0]
    assert "Warning: the stack was deployed from compose.yml" in above
    assert "Removed service: shop_db\nVolume left behind: shop_db\n" in above
    row = cluster.await_commit("shop", repository.commit({"page": "two"}))
    assert (row["State"], row["Warnings"]) == ("deployed", [])


def test_preview_leaves_subnets_to_production_and_takes_its_images(cluster):
    """It runs from a file with production's subnet, and gives up the one from the pool."""
    repository = cluster.create_repository("blog")
    text = FIXED % ("front: {ipv4_address: 172.29.0.9}", "172.29.1.0/24")
    repository.commit({"Dockerfile": DOCKERFILE, "page": "one", "compose.yml": text})
    repository.commit({"page": "draft"}, branch="draft")
    options = ("--host=blog.example.com", "--previews=draft", "--interval=1s")
    cluster.stack("follow", "blog", "--git", repository.url, *options)
    (preview,) = _eventually(lambda: cluster.source("blog")["PreviewStacks"])
    cluster.await_page(preview["Host"], "draft")
    network = cluster.api("m1", "GET", f"/networks/{preview['Stack']}_front")
    text = FIXED % ("back: {}", network["IPAM"]["Config"][0]["Subnet"])
    assert cluster.await_commit("blog", repository.commit({"compose.yml": text}))["Error"] == ""
    assert "production needs its subnet" in cluster.deployments(preview["Stack"])[0]["Error"]
    cluster.stack("redeploy", preview["Stack"])
    cluster.await_page(preview["Host"], "draft")

    def list_holders():
        images = {node: cluster.api(node, "GET", "/images/json?all=1") for node in ("m1", "w1")}
        return [node for node, found in images.items() if preview["Stack"] in str(found)]

    assert list_holders() == ["m1", "w1"]
    repository.git("update-ref", "-d", "refs/heads/draft")
    _eventually(lambda: not list_holders(), within=400)


def test_preview_takes_its_replicated_volume_with_it(cluster):
    """Production keeps its own."""
    repository = cluster.create_repository("wiki")
    text = (
        'services: {web: {build: ., volumes: ["data:/data"]}}\n'
        "volumes: {data: {driver: replicated, driver_opts: {size: 256M}}}\n"
    )
    repository.commit({"Dockerfile": DOCKERFILE, "page": "one", "compose.yml": text})
    repository.commit({"page": "draft"}, branch="draft")
    options = ("--host=wiki.example.com", "--previews=draft", "--interval=1s")
    cluster.stack("follow", "wiki", "--git", repository.url, *options)
    (preview,) = _eventually(lambda: cluster.source("wiki")["PreviewStacks"])
    cluster.await_page(preview["Host"], "draft")
    repository.git("update-ref", "-d", "refs/heads/draft")
    _eventually(lambda: not cluster.source("wiki")["PreviewStacks"], within=200)
    names = cluster.swarm("m1", "volume", "ls", "--all-nodes", "-qf", "name=wiki").stdout.split()
    assert set(names) == {"wiki_data"}


def test_revert_of_a_crash_is_a_revision_of_its_own(cluster):
    """The service has gone back by itself. The revert ends the alert, and a rollback avoids it."""
    repository = cluster.create_repository("diary")
    text = "services: {web: {build: ., restart: always, deploy: {labels: {swarm.route: '%s'}}}}"
    host = "diary.example.com"
    files = {"Dockerfile": DOCKERFILE, "page": "one", "compose.yml": text % f"{host}:8000"}
    repository.commit(files)
    cluster.stack("follow", "diary", "--git", repository.url, "--interval=1s", "--compose")

    def await_outcome(commit):
        def read():
            rows = [row for row in cluster.deployments("diary") if row["Commit"] == commit]
            return rows and rows[0]["Outcome"] in {"succeeded", "unchanged", "failed"} and rows[0]

        return _eventually(read, what=f"the outcome of {commit}")

    def list_alerts():
        return [rule for rule, subject in cluster.list_alerts() if "diary" in subject]

    assert await_outcome(repository.commit({"page": "two"}))["Outcome"] == "succeeded"
    crash = await_outcome(repository.commit({"Dockerfile": f'{DOCKERFILE}CMD ["false"]'}))
    assert crash["Outcome"] == "failed"
    _eventually(list_alerts, what="an alert")
    repository.git("revert", "--no-commit", "HEAD")
    revert = await_outcome(repository.commit({}))
    assert (revert["Outcome"], revert["Revision"] > crash["Revision"]) == ("succeeded", True)
    _eventually(lambda: not list_alerts(), what="the end of the alert")
    cluster.await_page(host, "two")
    cluster.stack("rollback", "--wait", "diary")
    cluster.await_page(host, "two")
