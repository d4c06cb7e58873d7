"""Stacks that follow repositories of `git http-backend`, on a manager and a worker."""

import hmac
import json

import pytest

from lab.image import make_rootfs_tar
from tests.integration.cluster.conftest import _eventually as eventually
from tests.support.gitcluster import DOCKERFILE, run_git_lab
from tests.support.registries import running_registry
from tests.support.relays import Relay

pytestmark = pytest.mark.integration

COMPOSE = """
services:
  web:
    build: {context: web, secrets: [password]}
    environment: {TITLE: "${TITLE}"}
    secrets: [password]
    ports: ["8081:8000"]
    volumes: ["data:/data"]
    deploy:
      labels: {swarm.route: "shop.example.com:8000"}
      update_config: {monitor: 1ms}
secrets:
  password: {environment: PASSWORD}
volumes: {data: }
"""
HOST = "shop.example.com"


@pytest.fixture(scope="module")
def cluster():
    """The lab."""
    with run_git_lab("gitf", 1, 1) as made:
        yield made


@pytest.fixture(scope="module")
def shop(cluster):
    """A private repository with a stack in a directory. Only webhooks start its polls."""
    repository = cluster.create_repository("shop", "opensesame")
    files = {"compose.yml": COMPOSE, "web/Dockerfile": DOCKERFILE, "web/page": "one"}
    (repository.path / "app/web").mkdir(parents=True)
    (repository.path / "rootfs.tar").rename(repository.path / "app/web/rootfs.tar")
    repository.commit({f"app/{name}": text for name, text in files.items()})
    cluster.stack("env", "set", "shop", "TITLE=Shop")
    cluster.stack("env", "set", "shop", "PASSWORD", "--secret", data="production\n")
    follow = ("follow", "shop", "--git", repository.url, "--directory", "app", "--interval", "1h")
    assert "asks for a valid token" in cluster.stack(*follow, check=False)
    assert "Deployed as revision 1" in cluster.stack(*follow, "--token-stdin", data="opensesame")
    cluster.await_page(HOST, "one")
    return repository


def notify(cluster, secret=None, suffix=""):
    """Send GitHub's webhook through the worker's proxy, and return the status."""
    source = cluster.source("shop")
    signature = hmac.digest((secret or source["WebhookSecret"]).encode(), b"{}", "sha256").hex()
    header = f"X-Hub-Signature-256: sha256={signature}"
    return cluster.get("w1", source["WebhookURL"] + suffix, "-H", header, "-d", "{}")[0]


def push(cluster, repository, files):
    """Commit, notify, and return the deployment."""
    commit = repository.commit(files)
    assert notify(cluster) == 204
    return cluster.await_commit("shop", commit)


def run_in(cluster, service, command):
    """Return the output of a command in a service's task."""
    return cluster.swarm("m1", "exec", service, "sh", "-c", command).stdout.strip()


@pytest.mark.capability("stacks from git")
def test_push_fail_roll_back_and_drift(cluster, shop):
    """A commit is live after its webhook; nothing undoes a rollback but a commit that matters."""
    assert run_in(cluster, "shop_web", "echo $TITLE; cat /run/secrets/*") == "Shop\nproduction"
    assert notify(cluster, "wrong") == notify(cluster, "wrong", suffix="/") == 401
    row = push(cluster, shop, {"app/web/page": "two"})
    assert (row["State"], row["Author"], row["Revision"]) == ("deployed", "Tester", 2)
    cluster.await_page(HOST, "two")
    assert f"commit {row['Commit'][:12]}" in cluster.stack("history", "shop")
    records = map(json.loads, cluster.swarm("m1", "audit", "--format", "json").stdout.splitlines())
    actions = {record["Action"] for record in records if record["User"] == "git.shop"}
    assert actions >= {"build.create", "stack.deploy"}

    cluster.stack("rollback", "-d", "shop")
    assert push(cluster, shop, {"README": "x"})["State"] == "unchanged"
    assert "service shop_web: updated" in cluster.stack("source", "shop")
    cluster.await_page(HOST, "one")

    broken = f"{DOCKERFILE}RUN --mount=type=secret,id=password cat /run/secrets/password; false"
    row = push(cluster, shop, {"app/web/Dockerfile": broken})
    log = cluster.stack("deployments", "shop", "--logs", str(row["ID"]))
    assert (row["State"], "***" in log, "production" in log) == ("failed", True, False)
    assert len(cluster.api("m1", "GET", "/stacks/v1/shop/revisions")) == 3
    eventually(lambda: ("git-deployment-failed", "stack/shop") in cluster.list_alerts())

    row = push(cluster, shop, {"app/web/Dockerfile": DOCKERFILE, "app/web/page": "three"})
    assert row["State"] == "deployed", row
    assert not cluster.source("shop")["HasDrift"]


@pytest.mark.usefixtures("shop")
def test_deployment_by_hand_is_told_of_the_repository(cluster):
    """The next commit would undo it. A commit gets no such warning."""
    options = ("--dry-run", "--resolve-image=never", "-c", "-", "shop")
    said = cluster.stack("deploy", *options, data="services: {extra: {image: x:1}}", check=False)
    assert "follows a git repository" in said
    assert "follows a git repository" not in json.dumps(cluster.deployments("shop"))


def test_preview_has_its_own_things_and_loses_them_with_its_branch(cluster, shop):
    """Production's host becomes the preview's, and its secrets stay out of reach."""
    cluster.stack("env", "set", "shop", "--previews", "PASSWORD", "--secret", data="throwaway")
    commit = shop.commit({"app/web/page": "new"}, "feature/new")
    cluster.stack("follow", "shop", "--previews", "feature/*")
    (preview,) = eventually(lambda: cluster.source("shop")["PreviewStacks"])
    name = preview["Stack"]
    assert cluster.await_commit(name, commit)["Error"] == ""
    cluster.await_page(preview["Host"], "new")
    assert run_in(cluster, f"{name}_web", "echo $TITLE; cat /run/secrets/*") == "throwaway"
    assert not cluster.api("m1", "GET", f"/services/{name}_web")["Endpoint"].get("Ports")

    external = COMPOSE.replace("{data: }", "{data: {name: shop_data}}")
    commit = shop.commit({"app/compose.yml": external}, "feature/new")
    assert notify(cluster) == 204
    assert "volume shop_data: a preview cannot" in cluster.await_commit(name, commit)["Error"]

    cluster.swarm("w1", "volume", "create", "--label", f"com.docker.stack.namespace={name}", "kept")
    shop.git("branch", "-D", "feature/new")
    assert notify(cluster) == 204
    eventually(lambda: not cluster.source("shop")["PreviewStacks"])
    volumes = cluster.api("w1", "GET", "/volumes")["Volumes"]
    assert sorted(volume["Name"] for volume in volumes) == ["kept", "shop_data"]
    # A collection cannot go while it has images.
    for kind in ("service", "secret", "network", "collection", "service-account"):
        assert name not in cluster.swarm("m1", kind, "ls").stdout


def test_member_deploys_a_dockerfile_with_no_more_than_her_rights(cluster, tmp_path):
    """She needs no administrator, apart from her domain; `stack rm` ends it all."""
    team = "/Shared/blog"
    for command in (
        ("collection", "create", team),
        ("user", "create", "alice", "--default-collection", team),
        ("grant", "create", "--subject=alice", "--role=restricted-control", "--collection", team),
        ("domain", "assign", "blog.example.com", team),
        ("client", "create", "laptop", "--user", "alice", "--output", str(tmp_path / "alice")),
    ):
        cluster.swarm("m1", *command)
    blog = cluster.create_repository("blog")
    blog.commit({"Dockerfile": DOCKERFILE, "page": "blog"})

    def stack(*arguments):
        done = cluster.as_user(tmp_path / "alice", "stack", *arguments)
        return done.returncode, done.stdout + done.stderr

    stack("env", "set", "blog", "GREETING=a $b")
    follow = ("follow", "blog", "--git", blog.url, "--host", "blog.example.com", "--interval", "1s")
    status, said = stack(*follow)
    assert status == 0, said
    cluster.await_page("blog.example.com", "blog")
    assert run_in(cluster, "blog_app", "echo $GREETING") == "a $b"
    assert "shop" not in stack("source")[1]

    commit = blog.commit({"compose.yml": "services: {app: {build: ., cap_add: [NET_ADMIN]}}"})
    assert "git.blog lacks the permission host" in cluster.await_commit("blog", commit)["Error"]
    assert stack("rm", "blog")[0] == 0
    assert "blog" not in cluster.stack("source") + cluster.stack("ls")
    assert "git.blog" not in cluster.swarm("m1", "service-account", "ls").stdout


def test_service_follows_a_tag_of_an_outside_registry(cluster, tmp_path):
    """The polls use HEAD."""
    (tmp_path / "Dockerfile").write_text(DOCKERFILE)
    make_rootfs_tar(tmp_path / "rootfs.tar")
    port, hosts = 5000, map(cluster.host, ("m1", "w1"))
    image = f"127.0.0.1:{port}/site:1"

    def publish(text):
        (tmp_path / "page").write_text(text)
        cluster.swarm("m1", "build", "--local", "-t", image, str(tmp_path))
        cluster.swarm("m1", "image", "push", image)

    with (
        running_registry(tmp_path / "registry") as registry,
        Relay(hosts, port, int(registry.address.partition(":")[2])),
    ):
        publish("old")
        options = ("--update-poll", "5s", "--route", "site.example.com:8000")
        cluster.swarm("m1", "service", "create", "-d", "--name", "site", *options, image)
        cluster.await_page("site.example.com", "old")
        before = len(registry.requests())
        publish("new")
        cluster.await_page("site.example.com", "new")
        asked = {line for line in registry.requests()[before:] if line.endswith("/manifests/1")}
        assert {line.split()[0] for line in asked} == {"PUT", "HEAD"}
        cluster.swarm("m1", "service", "rm", "site")


def test_an_administrator_reads_the_variables_of_a_named_collection(cluster):
    """The stack does not exist yet, so `--collection` says where they are, and then they do."""
    cluster.swarm("m1", "collection", "create", "/Shared/later")
    where = ("--collection", "/Shared/later", "later")
    cluster.stack("env", "set", *where, "TITLE=Later")
    assert "Later" in cluster.stack("env", "ls", *where)
    assert "Later" in cluster.stack("env", "ls", "later")
    assert "Later" not in cluster.stack("env", "ls", "--collection", "/", "later")
    compose = {"Compose": "services: {web: {image: 'web:1', hostname: '${TITLE:?}'}}"}
    url = "/stacks/v1/later/convert?collection=/Shared/later"
    assert cluster.api("m1", "POST", url, compose)["Problems"] == []


def test_log_names_only_the_services_that_change(cluster):
    """An "Updating" beside a database would alarm its owner at each commit."""
    idle = "{build: ., deploy: {replicas: 0}, environment: {N: '%d'}}"
    compose = f"services: {{db: {idle % 0}, web: {idle}}}"
    repository = cluster.create_repository("pair")
    repository.commit(
        {"compose.yml": compose % 1, "Dockerfile": "FROM scratch\nADD rootfs.tar /\n"}
    )
    cluster.stack("follow", "pair", "--git", repository.url, "--interval", "1h")
    repository.commit({"compose.yml": compose % 2})
    log = cluster.stack("redeploy", "pair")
    assert ("Updating service pair_web" in log, "service pair_db (" in log) == (True, False), log
