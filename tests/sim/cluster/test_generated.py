"""A generated variable is made once, and never beside data that may need another value."""

import base64
import json
from pathlib import Path

import pytest

from .client import run_command
from .cluster import open_cluster
from .features import git
from .play import Player

RECIPES = {"PW": None, "KEY": {"bytes": 16, "encoding": "base64"}}


@pytest.fixture
def cluster():
    """Three managers with users."""
    with open_cluster(1) as cluster:
        Player(cluster).perform("cluster 3 0 grant")
        yield cluster


def write_project(cluster, stack="shop", recipes=RECIPES):
    """Return the command that deploys it. Its `.env` has a laptop's password."""
    (folder := cluster.root / "shop").mkdir(exist_ok=True)
    (folder / ".env").write_text("PW=laptop\nURL=db:${PW}\n")
    environment = {"PW": "${PW}", "KEY": "${KEY}", "URL": "${URL}"}
    db = {"image": "web:1", "environment": environment, "volumes": ["rows:/rows"]}
    file = {"services": {"db": db}, "volumes": {"rows": {}}, "x-generate": recipes}
    (folder / "compose.yaml").write_text(json.dumps(file))
    return f"up --resolve-image never -p {stack} -c {folder}/compose.yaml"


def show(cluster, stack="shop", name="PW", host="n2"):
    """Return a variable's value."""
    return cluster.require(host, f"stack env show {stack} {name}").strip()


def test_value_is_made_once_for_each_stack(cluster):
    """A dry run stores none, and a removal keeps it."""
    up = write_project(cluster)
    assert "KEY, PW: generated once" in cluster.run("n1", f"{up} --dry-run").errors
    assert cluster.list("n1", "stack env ls shop") == []
    first = cluster.run("n1", up)
    password, (task,) = show(cluster), cluster.list_running("shop")
    assert (first.code, len(password), password.isalnum()) == (0, 32, True)
    assert len(base64.b64decode(show(cluster, name="KEY"))) == 16
    spec = cluster.require("n1", "service inspect shop_db")
    assert password not in first.output + first.errors + spec
    assert "laptop" not in spec
    cluster.require("n1", up)
    assert cluster.list_running("shop") == [task]
    cluster.require("n1", "down --yes -p shop")
    cluster.require("n1", up)
    cluster.require("n1", write_project(cluster, "staging"))
    assert show(cluster) == password != show(cluster, "staging")


def test_missing_value_is_not_generated_beside_data(cluster):
    """Also after a removal. A value that a person has set is not shown."""
    cluster.require("n1", up := write_project(cluster))
    (task,) = cluster.list_running("shop")
    Path(task.config.mounts[0].source, "row").write_text("data")
    cluster.require("n1", "stack env rm shop KEY")
    for _ in range(2):
        assert "KEY would be generated, but shop_rows" in cluster.run("n1", up).errors
        cluster.require("n1", "down --yes -p shop")
    cluster.require("n1", f"{up} --accept change-password")
    cluster.require("n1", "stack env set shop KEY --secret", "chosen")
    assert "has no generated variable KEY" in cluster.run("n1", "stack env show shop KEY").errors


@pytest.mark.parametrize("write", [1, 2])
def test_leader_dies_during_the_first_deployment(cluster, write):
    """The variable and the services are stored together, so the next attempt is not refused."""
    Player(cluster).perform(f"at write {write} kill for 3")
    cluster.run("n2", up := write_project(cluster))
    cluster.wait(20)
    cluster.require("n2", up)
    assert len(show(cluster)) == 32


def test_only_a_deployer_reads_it(cluster):
    """The stack is that user's own."""
    cluster.require("n1", "access update --schedule-on-managers")
    cluster.require("n1", "collection create /Shared/store")
    where = "--collection /Shared/store"
    for user, role in (("owner", "restricted-control"), ("reader", "view-only")):
        cluster.require("n1", f"user create {user}")
        cluster.require("n1", f"grant create --subject {user} --role {role} {where}")
        cluster.require("n1", f"client create {user} --user {user} -o {cluster.root / user}")

    def run(user, line):
        return run_command(cluster.loop, cluster.hosts["n1"], line, cluster.root / user, "")

    deployed = run("owner", f"{write_project(cluster)} --no-start {where}")
    assert deployed.code == 0, deployed
    assert run("owner", "stack env show shop PW").output.strip() == show(cluster)
    assert "stack.deploy" in run("reader", "stack env show shop PW").errors


def test_bad_recipes_are_named(cluster):
    """Nothing is deployed."""
    for recipes in (
        {"PW": {"length": 4}},
        {"PW": {"lenght": 32}},
        {"PW": {"bytes": 32}},
        {"PW": "32"},
        {"P W": None},
        ["PW"],
    ):
        outcome = cluster.run("n1", write_project(cluster, recipes=recipes))
        assert (outcome.code, "x-generate" in outcome.errors) == (1, True), outcome
    assert cluster.list_running("shop") == []


def test_commits_and_previews_get_their_own(monkeypatch):
    """The stack of the feature `git` has a secret from the variable `KEY`."""
    write = git._Version.write
    added = {"x-generate": {"TOKEN": None}, "secrets": {"key": {"environment": "TOKEN"}}}
    monkeypatch.setattr(git._Version, "write", lambda v: json.dumps(json.loads(write(v)) | added))
    with open_cluster(1) as cluster:
        tell = Player(cluster).perform
        tell("cluster 1 2 git")
        cluster.wait(60)
        first = show(cluster, "git", "TOKEN", "n1")
        tell("git push main good n1")
        tell("git push feature/a good n1")
        cluster.wait(120)
        stacks = [row["Name"] for row in cluster.list("n1", "stack ls")]
        values = {show(cluster, name, "TOKEN", "n1") for name in stacks}
        assert (len(stacks), len(values), show(cluster, "git", "TOKEN", "n1")) == (2, 2, first)
