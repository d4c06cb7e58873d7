"""Each harm is refused for each client, and is accepted in the way that the error names."""

import json
import re
from collections.abc import Callable
from typing import NamedTuple

import pytest

from lab.engine import EngineRefusedError
from tests.support.gitcluster import run_git_lab

pytestmark = pytest.mark.long

COLLECTION = "/Shared/harms"
DATABASE = "/var/lib/postgresql/data"
ROUTE = "NAME.example.com:80"
EVERYTHING = "--accept=leave-data,two-writers,change-password,unset-variable,stop-tasks"


class Case(NamedTuple):
    """A change of the service `app`: in a file, by flags, and in the API's JSON."""

    harm: str
    before: dict
    after: dict
    flags: str = ""
    change_spec: Callable[[dict], None] | None = None


def container_of(spec):
    """Return a spec's container."""
    return spec["TaskTemplate"]["ContainerSpec"]


CASES = {
    "volume": Case(
        "leave-data",
        {"volumes": ["rows:/data"]},
        {"volumes": ["other:/data"]},
        "--mount-add=source=NAME_other,target=/data",
        lambda spec: container_of(spec)["Mounts"][0].update(Source="other"),
    ),
    "dropped": Case("leave-data", {"volumes": ["rows:/data"]}, {"volumes": []}),
    "replicas": Case(
        "two-writers",
        {"volumes": [f"rows:{DATABASE}"]},
        {"deploy": {"replicas": 2}},
        "--replicas=2",
        lambda spec: spec["Mode"]["Replicated"].update(Replicas=2),
    ),
    "password": Case(
        "change-password",
        {"volumes": [f"rows:{DATABASE}"], "environment": {"POSTGRES_PASSWORD": "old"}},
        {"environment": {"POSTGRES_PASSWORD": "new"}},
        "--env-add=POSTGRES_PASSWORD=new",
        lambda spec: container_of(spec).update(Env=["POSTGRES_PASSWORD=new"]),
    ),
    "route": Case(
        "open-route",
        {"deploy": {"labels": {"swarm.route": f"{ROUTE},allow=192.0.2.0/24"}}},
        {"deploy": {"labels": {"swarm.route": ROUTE}}},
        f"--label-add=swarm.route={ROUTE}",
        lambda spec: spec["Labels"].update({"swarm.route": "route.example.com:80"}),
    ),
    "global": Case(
        "stop-tasks",
        {"volumes": ["rows:/data"], "deploy": {"mode": "global"}},
        {"deploy": {"mode": "global", "placement": {"constraints": ["node.hostname==none"]}}},
        "--constraint-add=node.hostname==none",
        lambda spec: spec["TaskTemplate"].update(Placement={"Constraints": ["node.hostname==no"]}),
    ),
    "unset": Case("unset-variable", {}, {"environment": {"ADMIN_PASSWORD": "${ADMIN_PASSWORD}"}}),
    "foreign": Case("two-writers", {}, {"volumes": ["production:/data"]}),
}


@pytest.fixture(scope="module")
def cluster(rootfs):
    """One server, on which a stack has the volume `production`."""
    with run_git_lab("harms", 1, 0) as made:
        made.swarm("m1", "collection", "create", COLLECTION)
        made.docker("m1", "import", "-c", 'CMD ["httpd", "-f"]', str(rootfs), "web:1")
        made.swarm("m1", "image", "move", "--collection", COLLECTION, "web:1")
        made.swarm("m1", "image", "publish", "web:1")
        text = format_file("owner", {"volumes": ["production:/data"]})
        made.stack("deploy", "-d", "--collection", COLLECTION, "-c", "-", "owner", data=text)
        yield made


def format_file(name, keys, word=""):
    """Return a compose file, whose label accepts a harm if there is a `word`."""
    deploy = {"update_config": {"monitor": "1ms"}, **keys.get("deploy", {})}
    deploy["labels"] = deploy.get("labels", {}) | ({"swarm.accept": word} if word else {})
    service = {"image": "web:1", "stop_signal": "SIGKILL", **keys, "deploy": deploy}
    volumes = {"rows": {}, "other": {}, "production": {"name": "production"}}
    return json.dumps({"services": {"app": service}, "volumes": volumes}).replace("NAME", name)


class Stack:
    """A case's stack. Each client's method makes the change, and returns its error or ""."""

    def __init__(self, cluster, name, folder):
        self.cluster, self.name, self.case = cluster, name, CASES[name]
        self.service, self.file = f"{name}_app", folder / "compose.yml"
        self.repository = cluster.server.create(name, "")
        self.repository.commit({"compose.yml": format_file(name, self.case.before)})
        options = ("--git", self.repository.url, "--collection", COLLECTION, "--interval", "1h")
        cluster.stack("follow", name, *options)
        for mount in self.case.before.get("volumes", ()):
            cluster.swarm("m1", "exec", self.service, "touch", f"{mount.split(':')[1]}/row")

    def reset(self):
        """Deploy the former file again."""
        text = format_file(self.name, self.case.before)
        self.cluster.stack("deploy", "--wait", EVERYTHING, "-c", "-", self.name, data=text)

    def convert(self):
        """Deploy the former file in Compose mode."""
        self.file.write_text(format_file(self.name, self.case.before))
        self.cluster.swarm("m1", "up", "--yes", "-c", str(self.file), self.name)

    def inspect(self):
        """Return the service."""
        return self.cluster.api("m1", "GET", f"/services/{self.service}")

    def _write(self, word=""):
        self.file.write_text(format_file(self.name, self.case.before | self.case.after, word))
        return "-c", str(self.file), self.name

    def _swarm(self, refusal, *arguments):
        flags = re.search(r"--accept [\w,-]+", refusal)[0].split() if refusal else ()
        done = self.cluster.swarm("m1", *arguments, *flags, check=False)
        return done.stderr if done.returncode else ""

    def _docker(self, *arguments):
        done = self.cluster.docker("m1", *arguments, check=False)
        return done.stderr if done.returncode else ""

    def _list_flags(self):
        return "--detach", *self.case.flags.replace("NAME", self.name).split(), self.service

    def up(self, refusal):
        """`--yes` accepts no harm."""
        return self._swarm(refusal, "up", "--detach", "--yes", *self._write())

    def deploy(self, refusal):
        """`swarm stack deploy`."""
        return self._swarm(refusal, "stack", "deploy", "--detach", *self._write())

    def update(self, refusal):
        """`swarm service update`."""
        return self._swarm(refusal, "service", "update", *self._list_flags())

    def docker_deploy(self, refusal):
        """`docker stack deploy`."""
        arguments = self._write(read_word(refusal))
        return self._docker("stack", "deploy", "--resolve-image=never", *arguments)

    def docker_update(self, refusal):
        """`docker service update`."""
        label = [f"--label-add=swarm.accept={read_word(refusal)}"] if refusal else []
        return self._docker("service", "update", *label, *self._list_flags())

    def api(self, refusal):
        """The Engine API, with its parameter."""
        service = self.inspect()
        self.case.change_spec(service["Spec"])
        query = f"version={service['Version']['Index']}&accept={self.case.harm * bool(refusal)}"
        try:
            self.cluster.api(
                "m1", "POST", f"/services/{self.service}/update?{query}", service["Spec"]
            )
        except EngineRefusedError as error:
            return str(error)
        return ""

    def commit(self, refusal):
        """A commit has no flags, so it takes the label."""
        assert "run the swarm command" not in refusal
        self._write(read_word(refusal))
        commit = self.repository.commit({"compose.yml": self.file.read_text()})
        self.cluster.swarm("m1", "stack", "redeploy", "--detach", self.name)
        return self.cluster.await_commit(self.name, commit)["Error"]


def read_word(refusal):
    """Return the value of the label that an error asks for; "" without an error."""
    return re.search(r"label swarm\.accept=([\w:-]+)", refusal)[1] if refusal else ""


@pytest.mark.parametrize(
    "name",
    [
        pytest.param(name, marks=[pytest.mark.capability("consequences")] * (name == "volume"))
        for name in CASES
    ],
)
def test_harm_needs_consent_from_each_client(cluster, name, tmp_path):
    """A refusal changes nothing."""
    stack = Stack(cluster, name, tmp_path)
    clients = [stack.commit, stack.deploy, stack.docker_deploy]
    clients += [stack.update, stack.docker_update, stack.api] if stack.case.flags else []
    for client in (*clients, stack.up):
        if client == stack.up:
            stack.convert()
        before = stack.inspect()["Spec"]
        refusal = client("")
        assert stack.case.harm in refusal, client.__name__
        assert stack.inspect()["Spec"] == before, client.__name__
        assert client(refusal) == "", client.__name__
        assert stack.inspect()["Spec"] != before, client.__name__
        stack.reset()


@pytest.mark.parametrize("program", ["swarm", "docker"])
def test_removing_a_mount_alone_needs_no_consent(cluster, program):
    """With another change in the same request, it does. The node is asked for its newest data."""
    name, run = f"unmount-{program}", getattr(cluster, program)
    create = ("service", "create", "--name", name, "--stop-signal=KILL", "--update-monitor=1ms")
    cluster.swarm("m1", *create, f"--mount=source={name},target=/data", "web:1")
    cluster.swarm("m1", "exec", name, "touch", "/data/row")
    update = ("service", "update", "--detach", "--mount-rm=/data", name)
    assert "leave-data" in run("m1", *update, "--env-add=A=b", check=False).stderr
    run("m1", *update)


def test_password_that_was_accepted_with_its_variable_is_deployed(cluster):
    """Only the next deployment has that consent."""
    keys = {"volumes": [f"rows:{DATABASE}"], "environment": {"POSTGRES_PASSWORD": "${PW}"}}
    repository = cluster.server.create("rotation", "")
    repository.commit({"compose.yml": format_file("rotation", keys)})
    cluster.stack("env", "set", "--collection", COLLECTION, "rotation", "PW=old")
    cluster.stack("follow", "rotation", "--git", repository.url, "--collection", COLLECTION)
    cluster.swarm("m1", "exec", "rotation_app", "touch", f"{DATABASE}/row")
    cluster.stack("env", "set", "rotation", "PW=second", "--accept=change-password")
    cluster.stack("redeploy", "rotation")
    cluster.stack("env", "set", "rotation", "PW=third")
    assert "change-password" in cluster.stack("redeploy", "rotation", check=False)
    cluster.stack("env", "set", "rotation", "PW", "--secret", "--accept=change-password", data="4")
    cluster.stack("redeploy", "rotation")
    assert (
        cluster.swarm("m1", "exec", "rotation_app", "sh", "-c", "echo $POSTGRES_PASSWORD").stdout
        == "4\n"
    )
