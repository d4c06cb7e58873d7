"""Secrets and configs: from a file of the user to the files of containers, and nowhere else."""

import subprocess

import pytest

SECRET = "correct horse battery staple"


@pytest.fixture(scope="module")
def cluster(shared_lab):
    """A manager and two workers that have the image."""
    return shared_lab


@pytest.fixture
def keep(cluster, tmp_path):
    """Keep a file in the cluster by the stock client."""

    def make(kind, name, content, *options):
        path = tmp_path / f"{kind}-{name}"
        path.write_text(content)
        return cluster.docker("m1", kind, "create", *options, name, str(path)).stdout.strip()

    return make


def run(cluster, eventually, *options):
    """Run the one task of a new service on the worker; return what runs commands in it."""
    place = ("--constraint", "node.hostname==w1", "--stop-grace-period", "1s")
    service = cluster.docker(
        *("m1", "service", "create", "-d", *place, *options, "bb:1", "sleep", "1000")
    ).stdout.strip()

    def pid():
        return next(
            (
                task["Status"]["ContainerStatus"]["PID"]
                for task in cluster.api("m1", "GET", "/tasks")
                if task["ServiceID"] == service and task["Status"]["State"] == "running"
            ),
            None,
        )

    found = eventually(pid, what="the task runs")

    def enter(*command):
        enter = ["nsenter", "-t", str(found), "-a", *command]
        return subprocess.run(
            cluster.host("w1").enter(enter), capture_output=True, text=True, check=False, timeout=30
        )

    return service, enter


def test_a_container_has_the_files_that_its_service_names(cluster, keep, eventually):
    """With their places, owners and modes; the secret is on no disk and in no answer."""
    keep("secret", "password", SECRET)
    keep("config", "settings", "level: {{ .Service.Name }}", "--template-driver", "golang")
    service, enter = run(
        cluster,
        eventually,
        *("--name", "app", "--secret", "password"),
        *("--secret", "source=password,target=/etc/app/key,uid=7,gid=8,mode=0400"),
        *("--config", "source=settings,target=/etc/app/settings.yml"),
    )
    assert enter("cat", "/run/secrets/password").stdout == SECRET
    assert enter("cat", "/etc/app/settings.yml").stdout == "level: app"
    assert enter("stat", "-c", "%u %g %a", "/etc/app/key").stdout.split() == ["7", "8", "400"]
    assert enter("stat", "-c", "%u %g %a", "/run/secrets/password").stdout.split() == [
        *("0", "0", "444"),
    ]
    assert enter("sh", "-c", "echo x > /run/secrets/password").returncode != 0
    assert "tmpfs" in enter("df", "-T", "/run/secrets/password").stdout

    answers = [cluster.api("m1", "GET", f"/services/{service}")]
    answers += [cluster.api("m1", "GET", path) for path in ("/secrets", "/secrets/password")]
    assert SECRET not in str(answers)
    for name in ("m1", "w1"):
        found = subprocess.run(
            ["grep", "-rl", SECRET, str(cluster.host(name).state), str(cluster.host(name).log)],
            capture_output=True,
            text=True,
            check=False,
        )
        assert found.stdout == ""

    refused = cluster.docker("m1", "secret", "rm", "password", check=False)
    assert "secret 'password' is in use by the following service: app" in refused.stderr
    cluster.docker("m1", "service", "rm", "app")
    eventually(
        lambda: cluster.docker("m1", "secret", "rm", "password", check=False).returncode == 0,
        what="the secret can be removed",
    )


@pytest.mark.usefixtures("long_heartbeat_period")
def test_a_running_container_keeps_its_files(cluster, keep, eventually):
    """Its daemon is started anew, and the next task has them too, though nothing was stored."""
    keep("secret", "kept", SECRET)
    service, enter = run(cluster, eventually, "--name", "keeper", "--secret", "kept")
    cluster.lab.kill_daemon("w1")
    cluster.lab.start("w1")
    eventually(lambda: cluster.state("w1") == "active", what="the worker is back")
    assert enter("cat", "/run/secrets/kept").stdout == SECRET
    cluster.docker("m1", "service", "update", "-d", "--force", service)

    def has_two_tasks():
        tasks = [t for t in cluster.api("m1", "GET", "/tasks") if t["ServiceID"] == service]
        return [t["Status"]["State"] for t in tasks if t["DesiredState"] == "running"] == [
            "running"
        ] and len(tasks) > 1

    eventually(has_two_tasks, what="the next task runs")
    cluster.docker("m1", "service", "rm", "keeper")


def test_a_new_content_reaches_the_containers(cluster, keep, eventually, tmp_path):
    """Its service is updated, and rolled back with the content."""
    keep("config", "level", "one")
    _, enter = run(cluster, eventually, "--name", "levelled", "--config", "level")
    assert enter("cat", "/level").stdout == "one"
    (tmp_path / "new").write_text("two")
    host = cluster.host("m1")

    def has(text):
        # Asked once: a task that runs now may have been replaced at the next question.
        pids = list(cluster.pids("m1").values())
        if len(pids) != 1:
            return False
        command = ["nsenter", "-t", str(pids[0]), "-a", "cat", "/level"]
        done = subprocess.run(
            cluster.host("w1").enter(command), capture_output=True, text=True, check=False
        )
        return done.stdout == text

    host.exec("swarm", "config", "update", "level", str(tmp_path / "new"))
    eventually(lambda: has("two"), what="the new content is there")
    host.exec("swarm", "config", "rollback", "level")
    eventually(lambda: has("one"), what="the old one is back")
    cluster.docker("m1", "service", "rm", "levelled")
    eventually(lambda: not cluster.pids("m1"), what="no task runs")


@pytest.mark.capability("secrets and configs")
def test_a_new_content_is_swapped_into_running_containers(cluster, keep, eventually, tmp_path):
    """By the stock client's labels; a worker that was away makes up for what it has missed."""
    keep("secret", "swapped", "one")
    labels = ("--label", "swarm.file.update=swap", "--label", "swarm.file.signal=HUP")
    program = 'trap "echo hangup" HUP; while :; do sleep 0.1; done'
    keep("config", "template", '{{secret "swapped"}}', "--template-driver", "golang")
    places = ("--secret", "swapped", "--secret", "source=swapped,target=/etc/key")
    places += ("--config", "source=template,target=/etc/expanded")
    service = cluster.docker(
        *("m1", "service", "create", "-d", "--constraint", "node.hostname==w1"),
        *(*labels, *places, "--name", "swapper", "bb:1", "sh", "-c", program),
    ).stdout.strip()

    def tasks():
        found = [t for t in cluster.api("m1", "GET", "/tasks") if t["ServiceID"] == service]
        return [task for task in found if task["Status"]["State"] == "running"]

    (before,) = eventually(tasks, what="the task runs")

    def has(text):
        pid = before["Status"]["ContainerStatus"]["PID"]
        files = ("/run/secrets/swapped", "/etc/key", "/etc/expanded")
        command = ["nsenter", "-t", str(pid), "-a", "cat", *files]
        done = subprocess.run(
            cluster.host("w1").enter(command), capture_output=True, text=True, check=False
        )
        return done.stdout == text * len(files)

    def update(text):
        (tmp_path / "new").write_text(text)
        cluster.host("m1").exec("swarm", "secret", "update", "swapped", str(tmp_path / "new"))

    assert has("one")
    update("two")
    eventually(lambda: has("two"), what="the new content is there")

    def hangups():
        return cluster.docker("m1", "service", "logs", "--raw", "swapper").stdout.split()

    eventually(lambda: hangups() == ["hangup"], what="the process has got a signal")
    with cluster.patience():
        cluster.lab.kill_daemon("w1")
        update("three")
        update("four")
        assert has("two")
        cluster.lab.start("w1")
        eventually(lambda: has("four"), what="the content that it has missed is there")
    cluster.host("m1").exec("swarm", "secret", "rollback", "swapped")
    eventually(lambda: has("three"), what="the former content is back")
    assert [task["ID"] for task in tasks()] == [before["ID"]]
    cluster.docker("m1", "service", "rm", "swapper")


@pytest.mark.parametrize("choice", ["swap", "roll"])
def test_a_new_content_while_an_update_is_paused(cluster, keep, eventually, tmp_path, choice):
    """It is swapped into tasks of the former version too; others say that they wait, and for what.

    The broken version does not go on because of it.
    """
    name = f"paused-{choice}"
    keep("secret", name, "one")
    place = ("--constraint", "node.hostname==w1", "--label", f"swarm.file.update={choice}")
    service = cluster.docker(
        *("m1", "service", "create", "-d", "--name", name, "--secret", name, "--replicas", "2"),
        *(*place, "--stop-grace-period", "1s", "--restart-delay", "1h", "bb:1", "sleep", "1000"),
    ).stdout.strip()

    def running():
        found = [t for t in cluster.api("m1", "GET", "/tasks") if t["ServiceID"] == service]
        return [task["Status"] for task in found if task["Status"]["State"] == "running"]

    def state():
        return cluster.api("m1", "GET", f"/services/{name}").get("UpdateStatus", {}).get("State")

    eventually(lambda: len(running()) == 2, what="both tasks run")
    cluster.docker("m1", "service", "update", "-d", "--args", "false", name)
    eventually(lambda: state() == "paused", what="the update is paused")
    (tmp_path / "new").write_text("two")
    cluster.host("m1").exec("swarm", "secret", "update", name, str(tmp_path / "new"))

    def content():
        (status,) = running()
        pid = status["ContainerStatus"]["PID"]
        command = ["nsenter", "-t", str(pid), "-a", "cat", f"/run/secrets/{name}"]
        done = subprocess.run(
            cluster.host("w1").enter(command), capture_output=True, text=True, check=False
        )
        return done.stdout, status.get("Err", "")

    if choice == "swap":
        eventually(lambda: content() == ("two", ""), what="the new content is there")
    else:
        text, error = content()
        assert text == "one"
        assert error.startswith(f"still has version 1 of {name} because the update of {name} is")
    assert state() == "paused"
    cluster.docker("m1", "service", "rollback", "-d", name)

    def is_back():
        return state() == "rollback_completed" and len(running()) == 2

    eventually(is_back, what="the former version is back")
    assert {one["SecretVersions"][name] for one in running()} == {2}
    cluster.docker("m1", "service", "rm", name)


STACK = """
version: "3.8"
services:
  web:
    image: bb:1
    command: [httpd, -f, -p, "80", -h, /www]
    ports: ["8080:80"]
    networks: [front, back]
    configs: [{source: settings, target: /etc/settings}]
    deploy: {replicas: 2}
  db:
    image: bb:1
    command: sleep 1000
    networks: [back]
    secrets: [password]
    volumes: ["data:/data"]
networks: {front: {}, back: {internal: true}}
volumes: {data: {}}
secrets: {password: {file: ./text}}
configs: {settings: {file: ./text}}
"""


@pytest.mark.capability("stacks")
def test_the_stock_client_deploys_a_stack_again_and_again(cluster, tmp_path, eventually):
    """Right after its removal too: nothing is "in use" or "not found"."""
    (tmp_path / "text").write_text("level: 3")
    (tmp_path / "stack.yml").write_text(STACK)
    deploy = ("stack", "deploy", "--detach=true", "-c", str(tmp_path / "stack.yml"), "app")
    for _ in range(5):
        cluster.docker("m1", *deploy)
        cluster.docker("m1", "stack", "rm", "app")
    cluster.docker("m1", *deploy)

    def is_up():
        said = cluster.docker(
            "m1", "stack", "services", "--format", "{{.Name}} {{.Replicas}}", "app"
        )
        return sorted(said.stdout.splitlines()) == ["app_db 1/1", "app_web 2/2"]

    eventually(is_up, what="all services run")
    before = cluster.pids("m1")
    cluster.docker("m1", *deploy)
    # Our client goes on with it, and the other one with what ours left.
    ours = cluster.host("m1").exec(
        *("swarm", "stack", "deploy", "-d", "-c", str(tmp_path / "stack.yml"), "app")
    )
    assert "Updating service app_web" in ours.stdout
    again = ("swarm", "stack", "deploy", "--dry-run", "-c", str(tmp_path / "stack.yml"), "app")
    assert cluster.host("m1").exec(*again).stdout == ""
    (tmp_path / "text").write_text("level: 4")
    said = cluster.host("m1").exec(*again, check=False).stdout
    (tmp_path / "text").write_text("level: 3")
    assert "secret app_password: will be updated" in said
    assert "service app_db: will get the new content, its tasks will be replaced" in said
    cluster.docker("m1", *deploy)
    assert cluster.pids("m1") == before
    cluster.docker("m1", "stack", "rm", "app")
