"""An application keeps its data and variables when its source changes, and only for its owners."""

import json
from pathlib import Path

import pytest

from engine.observability.applications.facts import Signals, collect_facts
from engine.observability.applications.remedies import find_trashed_volume
from manager.control.files.contents import content_of
from manager.store import Transaction
from proto.objects import LocalVolume, StackSource, StackVariables, VolumeContent
from proto.services.states import decide_state

from .client import run_command
from .cluster import open_cluster
from .models.registry import DOMAIN
from .play import Player

TEAM = "/Shared/team"
FOLLOW = "stack follow docs --compose --git https://192.0.2.71/shop.git --token-stdin"
TOKEN = "token-of-git"


def write_file(version, volume="data", host="", **keys):
    """Return a compose file that needs both variables."""
    environment = {"KEY": "${KEY:?}", "TITLE": "${TITLE:?}", "VERSION": version}
    web = {
        "image": f"{DOMAIN}/git:good",
        "environment": environment,
        "volumes": [f"{volume}:/data"],
    }
    web |= {"deploy": {"labels": {"swarm.route": f"{host}:80"} if host else {}}}
    return json.dumps({"services": {"web": web | keys}, "volumes": {volume: {}}})


class Docs:
    """The stack `docs`. The user "" is an administrator, and Ann and Tom are a team."""

    def __init__(self, cluster):
        self.cluster = cluster
        self.repository = cluster.features["git"]._repository
        cluster.require("n1", "stack rm git")
        self.repository.files[self.repository.commit({})] = {
            "docker-compose.yml": write_file("git")
        }
        self.require("", f"collection create {TEAM}")
        for user in ("ann", "tom", "eve"):
            self.require("", f"user create {user}")
            self.require("", f"client create {user} --user {user} -o {cluster.root / user}")
        for user in ("ann", "tom"):
            self.grant(user, "restricted-control")

    def grant(self, user, role):
        """Give a user a role on the team's collection."""
        self.require("", f"grant create --subject {user} --role {role} --collection {TEAM}")

    def run(self, user, line, text=""):
        """Run a user's command."""
        cluster = self.cluster
        bundle = cluster.root / user if user else None
        return run_command(cluster.loop, cluster.hosts["n1"], line, bundle, text)

    def require(self, user, line, text=""):
        """Return all that a successful command has printed."""
        outcome = self.run(user, line, text)
        assert outcome.code == 0, outcome
        return outcome.output + outcome.errors

    def deploy(self, user, source, options=""):
        """Deploy from `git` or from a `file`."""
        if source == "git":
            return self.run(user, f"{FOLLOW} {options}", TOKEN)
        (file := self.cluster.root / "compose.yaml").write_text(write_file("file"))
        return self.run(user, f"up -p docs -c {file} {options}")

    def set_variables(self, user, options=""):
        """Store a plain and a secret variable."""
        self.require(user, f"stack env set {options} docs TITLE=Tea")
        self.require(user, f"stack env set {options} docs KEY --secret", "sesame")

    def create(self, user, source, options="", *, has_data=True):
        """Create the stack, and let it write."""
        self.set_variables(user, options)
        outcome = self.deploy(user, source, options)
        assert outcome.code == 0, outcome
        if has_data:
            self.find_data().write_text("data")
        self.cluster.wait(15)

    def find_data(self):
        """Return the file in the running task's volume."""
        (task,) = self.cluster.list_running("docs_web")
        return Path(next(m.source for m in task.config.mounts if m.target == "/data"), "row")

    def check(self, version):
        """A version runs with the data and the variables."""
        (task,) = self.cluster.list_running("docs_web")
        view = self.cluster.committed
        keys = [content_of(view, s.id, s.content) for s in view.secrets.find("stack", "docs")]
        assert (task.variables["VERSION"], task.variables["TITLE"]) == (version, "Tea")
        assert (keys, self.find_data().read_text()) == ([b"sesame"], "data")


@pytest.fixture
def docs():
    """On a single server."""
    with open_cluster(1) as cluster:
        Player(cluster).perform("cluster 1 0 git")
        yield Docs(cluster)


@pytest.mark.parametrize("is_removed", [False, True])
@pytest.mark.parametrize(("first", "second"), [("file", "git"), ("git", "file")])
@pytest.mark.parametrize(
    ("creator", "options", "successor"),
    [("", "", ""), ("ann", "", "ann"), ("ann", f"--collection {TEAM}", "tom")],
)
def test_data_and_variables_follow_a_new_source(  # noqa: PLR0917 -- its cases
    docs, creator, options, successor, first, second, is_removed
):
    """Nobody has to name the collection again, or to force anything."""
    docs.create(creator, first, options)
    if is_removed:
        docs.require(creator, "stack rm --wait docs")
    elif first == "git":
        docs.require(creator, "stack unfollow docs")
    outcome = docs.deploy(successor, second, "--yes" * (second == "file"))
    assert outcome.code == 0, outcome
    docs.check(second)
    said = outcome.output + outcome.errors
    assert not (is_removed and options) or f"goes to collection {TEAM}" in said


@pytest.mark.parametrize("source", ["file", "git"])
@pytest.mark.parametrize("has_data", [False, True])
def test_stranger_is_refused_and_learns_only_that_the_name_is_taken(docs, source, has_data):
    """No service is created that could not start."""
    docs.create("ann", "file", f"--collection {TEAM}", has_data=has_data)
    docs.require("ann", "stack rm --wait docs")
    docs.cluster.wait(30)
    assert "KEY" not in docs.require("eve", "stack env ls docs")
    docs.set_variables("eve")
    outcome = docs.deploy("eve", source)
    said = outcome.output + outcome.errors
    assert (outcome.code, "the volume name docs_data is taken" in said) == (1, True), said
    assert TEAM not in said
    assert not docs.cluster.committed.services.count("stack", "docs")


@pytest.mark.parametrize("source", ["file", "git"])
def test_variables_attract_no_stack_of_a_user_who_may_not_use_them(docs, source):
    """Eve may deploy in the collection, but not use its secrets."""
    docs.set_variables("ann", f"--collection {TEAM}")
    docs.require("", "role create deployer --action stack.*,service.*,network.*,task.*,volume.*")
    docs.grant("eve", "deployer")
    assert "KEY" not in docs.require("eve", "stack env ls docs")
    for options in ("", f"--collection {TEAM}"):
        assert docs.deploy("eve", source, options).code == 1
        assert not docs.cluster.committed.services.count("stack", "docs")
    (row,) = (row for row in docs.cluster.committed.table(StackVariables) if "docs" in row.id)
    assert row.collection == TEAM


def test_refused_commit_is_accepted_by_the_command_that_its_error_names(docs):
    """Neither another harm nor a later commit is accepted with it."""
    docs.create("ann", "git")

    def push(version, **keys):
        docs.repository.commit({"docker-compose.yml": write_file(version, **keys)})
        return docs.run("ann", "stack redeploy docs")

    refusal = push("bare", volumes=[])
    command = "stack redeploy --accept leave-data docs"
    assert (refusal.code, f"swarm {command}" in refusal.output + refusal.errors) == (1, True)
    line = "stack source docs --format '{{json .LastDeployment.Harms}}'"
    assert "docs_data" in json.loads(docs.require("ann", line))["leave-data"]
    assert docs.run("ann", "stack redeploy --accept open-port docs").code == 1
    assert docs.run("eve", command).code == 1

    docs.repository.commit({"docker-compose.yml": write_file("unseen", volumes=[])})
    assert docs.run("ann", command).code == 1
    docs.check("git")
    docs.require("ann", command)
    assert docs.cluster.list_running("docs_web")[0].variables["VERSION"] == "unseen"
    assert not docs.cluster.committed.table(StackSource).get("docs").accepted


def test_stack_that_returns_to_the_root_collection_gets_its_host(docs):
    """Only from the commit that follows an administrator's request."""
    docs.create("", "file")
    docs.require("", "stack rm --wait docs")
    docs.repository.commit({"docker-compose.yml": write_file("git", host="docs.test")})
    assert docs.deploy("", "git").code == 0
    docs.check("git")
    docs.repository.commit({"docker-compose.yml": write_file("git", host="other.test")})
    outcome = docs.run("", "stack redeploy docs")
    assert "other.test is not assigned" in outcome.output + outcome.errors


def test_drift_names_its_cause(docs):
    """Only a user's change of a service is one by hand."""

    def read_cause():
        docs.cluster.wait(30)
        return docs.require("", "stack source docs --format {{.DriftCause}}").strip()

    docs.set_variables("")
    for version, keys in (("1", {}), ("2", {}), ("3", {"image": f"{DOMAIN}/git:crashing"})):
        docs.repository.commit({"docker-compose.yml": write_file(version, volumes=[], **keys)})
        docs.deploy("", "git")
        docs.cluster.wait(90)
    assert read_cause() == "failure"
    docs.require("", "stack rollback docs 1")
    assert read_cause() == "rollback"


def test_a_service_is_stopping_until_its_task_has_ended(docs):
    """Its node may still serve visitors."""
    docs.create("", "file")
    view = docs.cluster.committed
    (service,) = view.services.find("stack", "docs")
    docs.require("", "stop -p docs")
    assert "Stopped" in docs.require("", "ps -p docs")
    stopped = docs.cluster.committed.services.get(service.id)
    signals = Signals((), (), (), shows_alerts=True, shows_tasks=True, explain=lambda task: task)
    assert decide_state(collect_facts(view, stopped, signals, 0)[0]).label == "Stopping"


def test_a_namesake_in_another_collection_hides_no_missing_volume(docs):
    """It is on another node, and the service could never use it."""
    docs.create("ann", "file")
    docs.require("ann", "stop -p docs")
    docs.cluster.wait(15)
    docs.require("ann", "volume rm docs_data")
    docs.cluster.wait(15)
    view = docs.cluster.committed
    (service,) = view.services.find("stack", "docs")
    tx = Transaction(view, 0)
    tx.create(LocalVolume("other/docs_data", name="docs_data", content=VolumeContent.UNKNOWN))
    assert "docs_data was removed" in find_trashed_volume(tx, service)[0]
