"""Stacks from Gitea and from OpenSSH, on a manager and a worker."""

import base64
import json

import pytest

from lab.switch import CLIENT_ADDRESS
from tests.integration.cluster.conftest import _eventually as eventually
from tests.long.following.servers import GITEA_URL, GITEA_USER, SSHServer, run_gitea
from tests.support.gitcluster import DOCKERFILE, run_git_lab

pytestmark = pytest.mark.integration


@pytest.fixture(scope="module")
def cluster():
    """The lab."""
    with run_git_lab("gits", 1, 1) as made:
        yield made


def test_deploy_key_and_pinned_host_key(cluster, tmp_path):
    """A replaced host key stops the polls until the new one is given."""
    server = SSHServer(tmp_path, cluster.lab.switch().enter)
    repository = cluster.create_repository("wiki")
    repository.path = repository.path.rename(server.root / "srv/wiki")
    repository.commit({"Dockerfile": DOCKERFILE, "page": "one"})
    url = f"ssh://root@{CLIENT_ADDRESS}:{server.port}/srv/wiki"
    with server.run():
        said = cluster.stack("follow", "wiki", "--git", url, "--host", "wiki.example.com")
        assert "rejects the deploy key" in cluster.stack("redeploy", "wiki", check=False)
        (key,) = (line for line in said.splitlines() if line.startswith("ssh-ed25519 "))
        (server.root / "etc/authorized_keys").write_text(f"{key}\n")
        assert "Deployed as revision 1" in cluster.stack("redeploy", "wiki")
        cluster.await_page("wiki.example.com", "one")
        (pinned,) = cluster.source("wiki")["HostKeys"]
    repository.commit({"page": "two"})
    with server.run():
        assert "not the pinned one" in cluster.stack("redeploy", "wiki", check=False)
        cluster.stack("follow", "wiki", "--known-hosts", "-", data=server.scan())
        cluster.await_page("wiki.example.com", "two")
        assert pinned not in cluster.source("wiki")["HostKeys"]
    cluster.stack("rm", "wiki")


def test_key_of_a_review_fetches_submodules_and_lfs(cluster, tmp_path):
    """The stack then has that key. The SSH server grants the access to LFS."""
    server = SSHServer(tmp_path, cluster.lab.switch().enter)
    repository, theme = cluster.create_repository("art", "granted"), cluster.server.create("theme")
    repository.track_in_lfs("page")
    repository.commit({"Dockerfile": f"{DOCKERFILE}COPY theme/style /", "page": "picture"})
    repository.add_submodule("theme", "../theme", theme.commit({"style": ""}))
    for made in (repository, theme):
        made.git("clone", "-q", "--bare", ".", server.root / "srv" / made.path.name)
    header = {"Authorization": f"Basic {base64.b64encode(b'key:granted').decode()}"}
    grant = json.dumps({"href": f"{repository.url}/info/lfs", "header": header})
    program = server.root / "usr/bin/git-lfs-authenticate"
    program.write_text(f"#!/bin/sh\n[ \"$*\" = '/srv/art download' ] && echo '{grant}'\n")
    program.chmod(0o755)
    url = f"ssh://root@{CLIENT_ADDRESS}:{server.port}/srv/art"

    def review():
        return cluster.api("m1", "POST", "/stacks/v1/art/review", {"Source": {"URL": url}})

    with server.run():
        first = review()
        assert "rejects the deploy key" in first["Problems"][0]
        (server.root / "etc/authorized_keys").write_text(f"{first['DeployKey']}\n")
        assert review()["Problems"] == []
        cluster.stack("follow", "art", "--git", url, "--host", "art.example.com")
        cluster.await_page("art.example.com", "picture")
    cluster.stack("rm", "art")


def test_gitea_with_a_token_and_its_webhooks(cluster):
    """Only webhooks start polls here: for a push, a new branch and its deletion. It has LFS."""
    repository = cluster.create_repository("docs")
    repository.track_in_lfs("page")
    repository.commit({"Dockerfile": DOCKERFILE, "page": "one"})
    with run_gitea(cluster.lab.switch().enter) as gitea:
        assert gitea.call("/user/repos", {"name": "docs", "private": True})
        scopes = {"name": "swarm", "scopes": ["read:repository"]}
        token = gitea.call(f"/users/{GITEA_USER}/tokens", scopes)["sha1"]
        gitea.push(repository, "main")
        cluster.stack(
            *("follow", "docs", "--git", f"{GITEA_URL}/{GITEA_USER}/docs.git", "--token-stdin"),
            *("--host", "docs.example.com", "--interval", "1h", "--previews", "feature/*"),
            data=token,
        )
        cluster.await_page("docs.example.com", "one")
        source = cluster.source("docs")
        url = source["WebhookURL"].replace(
            "https://docs.example.com", f"http://{cluster.host('w1').address}"
        )
        config = {"url": url, "content_type": "json", "secret": source["WebhookSecret"]}
        hook = {"type": "gitea", "active": True, "events": ["push", "delete"], "config": config}
        assert gitea.call(f"/repos/{GITEA_USER}/docs/hooks", hook)

        repository.commit({"page": "two"})
        gitea.push(repository, "main")
        cluster.await_page("docs.example.com", "two")
        repository.commit({"page": "draft"}, "feature/draft")
        gitea.push(repository, "feature/draft")
        (preview,) = eventually(lambda: cluster.source("docs")["PreviewStacks"])
        cluster.await_page(preview["Host"], "draft")
        gitea.push(repository, ":feature/draft")
        eventually(lambda: not cluster.source("docs")["PreviewStacks"])
    cluster.stack("rm", "docs")


def test_gitea_shows_the_outcomes_of_commits(cluster):
    """A token that only reads is named as the cause; a commit that crashes fails in its rollout."""
    repository = cluster.create_repository("news")
    good = repository.commit({"Dockerfile": DOCKERFILE, "page": "one"})
    with run_gitea(cluster.lab.switch().enter) as gitea:

        def create_token(scope):
            asked = {"name": scope, "scopes": [f"{scope}:repository"]}
            return gitea.call(f"/users/{GITEA_USER}/tokens", asked)["sha1"]

        def await_status(commit, state):
            path = f"/repos/{GITEA_USER}/news/statuses/{commit}"
            eventually(lambda: state in [row["status"] for row in gitea.call(path)])
            return sorted(gitea.call(path), key=lambda row: row["id"])

        assert gitea.call("/user/repos", {"name": "news", "private": True})
        gitea.push(repository, "main")
        said = cluster.stack(
            *("follow", "news", "--git", f"{GITEA_URL}/{GITEA_USER}/news.git", "--token-stdin"),
            *("--host", "news.example.com", "--interval", "5s", "--previews", "feature/*"),
            "--report-status",
            data=create_token("read"),
        )
        assert "needs the scope write:repository" in said
        cluster.stack("follow", "news", "--token-stdin", data=create_token("write"))
        last = await_status(good, "success")[-1]
        assert (last["context"], last["target_url"]) == ("swarm/news", "https://news.example.com")

        cluster.swarm("m1", "web", "enable", "--port", "8443")
        draft = repository.commit({"page": "draft"}, "feature/draft")
        gitea.push(repository, "feature/draft")
        last = await_status(draft, "success")[-1]
        (preview,) = cluster.source("news")["PreviewStacks"]
        assert last["description"] == f"Preview at https://{preview['Host']}"

        crash = f'{DOCKERFILE}CMD ["sh", "-c", "echo private; exit 1"]\n'
        bad = repository.commit({"Dockerfile": crash})
        gitea.push(repository, "main")
        rows = await_status(bad, "failure")
        assert [row["status"] for row in rows] == ["pending", "failure"]
        assert rows[1]["description"].startswith("The rollout has failed: news_")
        assert rows[1]["target_url"].endswith(":8443/ui/stacks/news/deployments?id=2")
        assert "private" not in json.dumps(rows)
        assert cluster.source("news")["ReportError"] == ""
    cluster.stack("rm", "news")
