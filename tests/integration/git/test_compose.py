"""Stacks from git with Compose's meaning, and the review of a repository."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.integration.cluster.conftest import _eventually
from tests.support.gitcluster import DOCKERFILE, run_git_lab

pytestmark = pytest.mark.integration

SITE = """\
services:
  web:
    build: .
    ports: ["80:8000"]
    environment: {URL: "db://${KEY}@db"}
    volumes: ["./site:/www:ro", "${PWD}/data:/data", /cache]
    deploy: {update_config: {monitor: 1ms}}
"""
FAULTY = """\
services:
  web: {build: ., ports: ["80:8000"], environment: {A: "a${NEEDED}", B: "${SPARE:-1}"}}
  agent: {build: ., volumes: ["/etc:/host"]}
  conf: {build: ., volumes: ["./link.conf:/a.conf:ro"]}
  lost: {build: nowhere}
  typo: {image: "db:${TAG:?}", portz: []}
"""


@pytest.fixture(scope="module")
def cluster():
    """A single server."""
    with run_git_lab("gitc", 1, 0) as made:
        yield made


def test_review_and_deployment_list_the_same_problems_before_any_build(cluster):
    """An administrator's review has the rights of the stack's account, and leaves nothing."""
    repository = cluster.create_repository("faulty", "sesame")
    files = {"compose.yml": FAULTY, "compose.override.yml": "services: {}", "page": ""}
    files |= {"Dockerfile": DOCKERFILE, "link.conf": Path("../x"), ".env.example": "MODE=fast"}
    commit = repository.commit(files)
    source = {"URL": repository.url, "Token": "sesame", "Compose": True}
    asked = {"Source": source, "Variables": [{"Name": "OTHER", "Value": "1"}]}
    review = cluster.api("m1", "POST", "/stacks/v1/faulty/review", asked)
    assert (review["Commit"], review["DevelopmentFiles"]) == (commit, ["compose.override.yml"])
    needed = {row["Name"]: row["Required"] for row in review["Variables"]}
    assert needed == {"NEEDED": True, "TAG": True, "SPARE": False, "MODE": False}
    assert [port for row in review["Services"] for port in row["Ports"]] == ["*:80->8000/tcp"]
    for text in ("portz", "TAG", "outside the repository", "nowhere", "git.faulty lacks", "proxy"):
        assert text in "\n".join(review["Problems"])
    assert "faulty" not in cluster.stack("source") + cluster.swarm("m1", "collection", "ls").stdout
    assert "OTHER" not in cluster.stack("env", "ls", "faulty")

    options = ("--git", repository.url, "--token-stdin", "--compose")
    said = cluster.stack("follow", "faulty", *options, data="sesame", check=False)
    assert "ADD rootfs.tar" not in said
    assert sorted(cluster.deployments("faulty")[0]["Error"].splitlines()) == sorted(
        review["Problems"]
    )
    cluster.stack("unfollow", "faulty")


@pytest.mark.long
def test_switch_needs_force_and_mounted_files_deploy(cluster):
    """The preview's name is longer than the prefix of its secrets, and its volume has a seed."""
    repository = cluster.create_repository("shop")
    plain = "services: {web: {build: .}}"
    repository.commit({"Dockerfile": DOCKERFILE, "page": "built", "compose.yml": plain})
    cluster.stack("follow", "shop", "--git", repository.url, "--host", "shop.test")
    for options in ((), ("--previews",)):
        cluster.stack("env", "set", "shop", *options, "KEY", "--secret", data="sesame")
    files = {"compose.yml": SITE, "site/index.html": "one", "data/rows.db": "seed"}
    repository.commit(files | {".dockerignore": "site\nREADME"})
    said = cluster.stack("follow", "shop", "--compose", "--interval=1s", check=False)
    assert "swarm stack redeploy --force shop" in said
    said = cluster.stack("redeploy", "--force", "shop")
    for text in ("Compose file: compose.yml", "Mount: ./site: read-only", "Mount: ./data: new vol"):
        assert text in said
    cluster.await_page("shop.test", "one")
    unrelated = repository.commit({"README": ""})
    assert cluster.await_commit("shop", unrelated)["State"] == "unchanged"
    repository.commit({"site/index.html": "two"})
    cluster.await_page("shop.test", "two")

    branch = "feature/a-branch-with-a-long-name"
    cluster.stack("follow", "shop", "--compose=false", "--previews", "feature/*")
    for text in ("draft", "second draft"):
        commit = repository.commit({"site/index.html": text}, branch)
        (preview,) = _eventually(lambda: cluster.source("shop")["PreviewStacks"])
        assert cluster.await_commit(preview["Stack"], commit)["Error"] == ""
        cluster.await_page(preview["Host"], text)
    task = cluster.api("m1", "GET", f"/services/{preview['Stack']}_web")["Spec"]["TaskTemplate"]
    mounts = task["ContainerSpec"]["Mounts"]
    assert [mount["VolumeOptions"]["Labels"]["swarm.backup"] for mount in mounts] == ["false"] * 2
    repository.git("branch", "-D", branch)
    _eventually(lambda: not cluster.source("shop")["PreviewStacks"])
    names = cluster.list_names("secret") + cluster.list_names("volume")
    assert [name for name in names if "feature" in name] == []


def test_lone_dockerfile_gets_secret_variables_only_as_build_secrets(cluster):
    """Its container has both kinds in its environment."""
    repository = cluster.create_repository("blog")
    steps = """ARG TITLE
ARG KEY
RUN --mount=type=secret,id=KEY echo -n "$TITLE [$KEY] $(wc -c </run/secrets/KEY)" >/www/index.html
"""
    repository.commit({"Dockerfile": DOCKERFILE + steps, "page": ""})
    cluster.stack("env", "set", "blog", "TITLE=a$b")
    cluster.stack("env", "set", "blog", "KEY", "--secret", data="sesame")
    said = cluster.stack("follow", "blog", "--git", repository.url, "--host=blog.test", "--compose")
    assert "ARG KEY does not get the secret variable" in said
    cluster.await_page("blog.test", "a$b [] 6")
    assert "KEY=sesame" in cluster.swarm("m1", "exec", "blog_app.1", "env").stdout.split()
    assert "sesame" not in cluster.swarm("m1", "service", "inspect", "blog_app").stdout


def test_static_site_needs_no_dockerfile(cluster, tmp_path):
    """From a repository and from a folder. Neither serves its `.env`."""
    repository, files = cluster.create_repository("page"), {"index.html": "static", ".env": "KEY=1"}
    (base := tmp_path / "nginx").mkdir()
    (repository.path / "rootfs.tar").rename(base / "rootfs.tar")
    start = 'STOPSIGNAL KILL\nCMD ["httpd", "-f", "-h", "/usr/share/nginx/html"]'
    (base / "Dockerfile").write_text(f"FROM scratch\nADD rootfs.tar /\n{start}")
    cluster.swarm("m1", "collection", "create", "/Shared/page")
    where = "--collection=/Shared/page"
    cluster.swarm("m1", "build", where, "--tag=nginx:alpine", str(base))
    repository.commit(files)
    said = cluster.stack("follow", "page", where, "--git", repository.url, "--host=page.test")
    assert "FROM nginx:alpine" in said
    (folder := tmp_path / "leaf").mkdir()
    for name, text in files.items():
        (folder / name).write_text(text)

    def up(*options):
        host = f"--host=unix://{cluster.host('m1').socket}"
        command = [Path(sys.executable).with_name("swarm"), host, "up", *options]
        return subprocess.run(command, cwd=folder, input=b"", capture_output=True, check=False)

    assert (up().returncode, len(list(folder.iterdir()))) == (1, 2)
    done = up("--yes", "--route=leaf.test")
    assert done.returncode == 0, done.stderr
    for name in ("page", "leaf"):
        cluster.await_page(f"{name}.test", "static")
        served = cluster.swarm("m1", "exec", f"{name}_app.1", "ls", "-A", "/usr/share/nginx/html")
        assert served.stdout.split() == ["index.html"]
    (folder / "compose.yaml").unlink()
    assert b"stack leaf exists" in up().stderr
    cluster.stack("rm", "page", "leaf")
