"""Credentials go with a service: every node pulls with them, and nobody gets to see them."""

import base64
import subprocess

import pytest

from tests.support.registries import PASSWORD, USER, serving

pytestmark = pytest.mark.long

PORT = 5000
PAIR = base64.b64encode(f"{USER}:{PASSWORD}".encode()).decode()


@pytest.fixture(scope="module")
def cluster(make_cluster, eventually, tmp_path_factory):
    """A manager and a worker, and on the manager's host a registry that wants a password."""
    cluster = make_cluster("t2r", 1, 1, is_formed=True)
    files = tmp_path_factory.mktemp("registry")
    address = f"{cluster.host('m1').address}:{PORT}"
    plain = files / "registries.conf"
    plain.write_text(f'[[registry]]\nlocation = "{address}"\ninsecure = true\n')
    for name in ("m1", "w1"):
        # Only in the mount namespace of the host.
        cluster.host(name).exec("mount", "--bind", str(plain), "/etc/containers/registries.conf")
    command = serving(files / "locked", f"0.0.0.0:{PORT}", is_locked=True)
    network = ("nsenter", "-t", str(cluster.host("m1").init_pid), "--net")
    running = []

    def begin():
        quiet = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
        running.append(subprocess.Popen([*network, *command], **quiet))
        login = ("login", "--username", USER, "--password", PASSWORD, address)
        eventually(
            lambda: cluster.docker("m1", *login, check=False).returncode == 0,
            what="the registry answers",
        )

    def end():
        running[-1].terminate()
        running.pop().wait()

    begin()
    cluster.registry, cluster.begin_registry, cluster.end_registry = address, begin, end
    yield cluster
    end()


@pytest.fixture
def image(cluster, rootfs, request):
    """An image that only the registry has."""
    name = f"{cluster.registry}/{request.node.originalname.replace('_', '-')}:1"
    cluster.docker("m1", "import", str(rootfs), name)
    cluster.docker("m1", "push", name)
    cluster.docker("m1", "rmi", name)
    return name


def tasks_of(cluster, service, desired="running"):
    """Return the tasks of a service that are to run."""
    tasks = cluster.api("m1", "GET", f'/tasks?filters={{"service":["{service}"]}}')
    return [task for task in tasks if task["DesiredState"] == desired]


def refusal(cluster, service):
    """Return why the newest task of a service was rejected; "" if none was."""
    tasks = cluster.api("m1", "GET", f'/tasks?filters={{"service":["{service}"]}}')
    rejected = [task for task in tasks if task["Status"]["State"] == "rejected"]
    return rejected[0]["Status"]["Err"] if rejected else ""


def running_on(cluster, service):
    """Return the names of the nodes on which a service runs."""
    names = {node["ID"]: name for name, node in cluster.nodes("m1").items()}
    return sorted(
        names[task["NodeID"]]
        for task in tasks_of(cluster, service)
        if task["Status"]["State"] == "running"
    )


@pytest.mark.capability("registries")
def test_every_node_pulls_with_the_stored_credentials(cluster, image, eventually):
    """Also a node that gets its first task after both daemons were killed, by another's update."""
    cluster.docker(
        *("m1", "service", "create", "-d", "--with-registry-auth", "--name", "web"),
        *("--constraint", "node.hostname==m1", "--stop-grace-period", "1s"),
        *(image, "sleep", "1000"),
    )
    eventually(lambda: running_on(cluster, "web") == ["m1"], what="the manager has the image")
    for name in ("w1", "m1"):
        cluster.lab.kill_daemon(name)
        cluster.lab.start(name)
    eventually(lambda: cluster.state("w1") == "active", what="the worker is back")
    cluster.docker(
        *("m1", "service", "update", "-d", "--replicas", "2"),
        *("--constraint-rm", "node.hostname==m1", "--replicas-max-per-node", "1", "web"),
    )
    eventually(lambda: running_on(cluster, "web") == ["m1", "w1"], what="the worker has it, too")

    answers = [cluster.api("m1", "GET", path) for path in ("/services/web", "/tasks", "/services")]
    answers.append(cluster.docker("m1", "events", "--since", "1h", "--until", "0s").stdout)
    for secret in (PASSWORD, PAIR):
        assert secret not in str(answers)
        for name in ("m1", "w1"):
            places = [str(cluster.host(name).state), str(cluster.host(name).log)]
            found = subprocess.run(
                ["grep", "-rlaF", secret, *places], capture_output=True, text=True, check=False
            )
            assert found.stdout == ""
    cluster.docker("m1", "service", "rm", "web")


@pytest.mark.parametrize("client", ["docker", "swarm"])
def test_a_refusal_names_the_remedy_which_helps(cluster, image, eventually, client):
    """Without credentials the task is rejected; with them the service runs, by either client.

    No restart policy is needed for that: new credentials are a reason of their own.
    """
    cluster.docker(
        *("m1", "service", "create", "-d", "--name", "bare", "--restart-condition", "none"),
        *("--constraint", "node.hostname==w1", image, "sleep", "1000"),
    )
    sentence = eventually(lambda: refusal(cluster, "bare"), what="the task is rejected")
    assert f"registry {cluster.registry} requires credentials" in sentence
    remedy = "docker service update --with-registry-auth bare"
    assert remedy in sentence
    config = f"DOCKER_CONFIG={cluster.lab.data / 'docker-config'}"
    cluster.host("m1").exec("env", config, client, *remedy.split()[1:])
    assert running_on(cluster, "bare") == ["w1"]
    cluster.docker("m1", "service", "rm", "bare")
    eventually(
        lambda: cluster.docker("w1", "rmi", image, check=False).returncode == 0,
        what="the worker has no image",
    )


def test_a_registry_that_is_away_fails_no_task_of_a_node_with_the_image(
    cluster, image, rootfs, eventually
):
    """The same version starts without it; for the next one the task waits, and says for what."""
    create = ("service", "create", "-d", "--with-registry-auth", "--name", "stay")
    place = ("--constraint", "node.hostname==w1", "--stop-grace-period", "1s")
    cluster.docker("m1", *create, *place, image, "sleep", "1000")
    eventually(lambda: running_on(cluster, "stay") == ["w1"], what="the worker has the image")
    cluster.docker("m1", "import", "--change", "LABEL version=2", str(rootfs), image)
    pushed = cluster.docker("m1", "push", image).stdout
    digest = next(word for word in pushed.split() if word.startswith("sha256:"))
    before = {task["ID"] for task in tasks_of(cluster, "stay")}

    cluster.end_registry()
    try:
        cluster.docker("m1", "service", "update", "-d", "--force", "stay")
        eventually(
            lambda: (
                running_on(cluster, "stay") == ["w1"]
                and before.isdisjoint(task["ID"] for task in tasks_of(cluster, "stay"))
            ),
            what="another task of the same version",
        )
        newer = ("--no-resolve-image", "--image", f"{image}@{digest}")
        cluster.docker("m1", "service", "update", "-d", *newer, "stay")
        eventually(
            lambda: [
                task
                for task in tasks_of(cluster, "stay", "ready")
                if f"waiting for the registry {cluster.registry} to send"
                in task["Status"]["Message"]
                and "connection refused" in task["Status"]["Message"]
            ],
            what="a task that says what it waits for",
        )
        assert refusal(cluster, "stay") == ""
        assert running_on(cluster, "stay") == ["w1"]
        (new,) = tasks_of(cluster, "stay", "ready")
    finally:
        cluster.begin_registry()
    eventually(lambda: not tasks_of(cluster, "stay", "ready"), within=90, what="the image")
    assert [task["ID"] for task in tasks_of(cluster, "stay")] == [new["ID"]]
    eventually(lambda: running_on(cluster, "stay") == ["w1"], within=90, what="the new version")
    cluster.docker("m1", "service", "rm", "stay")


@pytest.mark.parametrize("mode", [(), ("--resolve-image", "changed")])
def test_a_stack_keeps_its_tasks_if_its_registry_tells_nothing(cluster, image, tmp_path, mode):
    """Deploying the same file again changes nothing, neither without credentials nor registry."""
    path = tmp_path / "stack.yml"
    path.write_text(f"services: {{web: {{image: '{image}', command: sleep 1000}}}}")
    config = f"DOCKER_CONFIG={cluster.lab.data / 'docker-config'}"
    deploy = ("env", config, "swarm", "stack", "deploy", "-d", *mode, "-c", str(path), "kept")
    host = cluster.host("m1")
    host.exec(*deploy, "--with-registry-auth", "--wait")
    before = [task["ID"] for task in tasks_of(cluster, "kept_web")]
    spec = cluster.api("m1", "GET", "/services/kept_web")["Spec"]
    assert "@sha256:" in spec["TaskTemplate"]["ContainerSpec"]["Image"]
    assert host.exec(*deploy, "--with-registry-auth", "--dry-run").stdout == ""

    said = host.exec(*deploy).stderr
    assert ("Service kept_web keeps its current version" in said) == (not mode)
    cluster.end_registry()
    try:
        assert host.exec(*deploy, "--dry-run").stdout == ""
        host.exec(*deploy)
    finally:
        cluster.begin_registry()

    assert cluster.api("m1", "GET", "/services/kept_web")["Spec"] == spec
    assert [task["ID"] for task in tasks_of(cluster, "kept_web")] == before
    cluster.docker("m1", "stack", "rm", "kept")


def test_a_dry_run_tells_of_a_new_version_of_an_image(cluster, image, rootfs, tmp_path):
    """It asks the registry, as the deployment will."""
    path = tmp_path / "stack.yml"
    path.write_text(f"services: {{web: {{image: '{image}', command: sleep 1000}}}}")
    config = f"DOCKER_CONFIG={cluster.lab.data / 'docker-config'}"
    deploy = (
        "env",
        config,
        "swarm",
        "stack",
        "deploy",
        "-d",
        "--with-registry-auth",
        "-c",
        str(path),
    )
    host = cluster.host("m1")
    host.exec(*deploy, "moved")
    cluster.docker("m1", "import", "--change", "LABEL version=2", str(rootfs), image)
    cluster.docker("m1", "push", image)

    said = host.exec(*deploy, "--dry-run", "moved", check=False).stdout

    assert "service moved_web: will be updated, its tasks will be replaced" in said
    assert "  image: " in said
    cluster.docker("m1", "stack", "rm", "moved")
