"""A project's writable files: edits arrive, and what tasks write is kept."""

import json
import os
from pathlib import Path

import pytest

from tests.integration.cluster.conftest import _eventually as until


@pytest.fixture(scope="module")
def cluster(make_cluster, rootfs):
    """Two servers, with the image plain:1."""
    cluster = make_cluster("copies", 1, 1, is_formed=True)
    for host in ("m1", "w1"):
        cluster.docker(host, "import", str(rootfs), "plain:1")
    return cluster


class _Project:
    """A folder, and its stack."""

    def __init__(self, cluster, folder, name, **services):
        self.cluster, self.folder, self.name, self.services = cluster, folder, name, services

    def write(self, files):
        for name, text in files.items():
            (self.folder / name).parent.mkdir(parents=True, exist_ok=True)
            (self.folder / name).write_text(text)

    def up(self, *, check=True, **top):
        common = {"image": "plain:1", "init": True, "command": "sleep 1000"}
        common["deploy"] = {"update_config": {"monitor": "100ms"}}
        services = {key: common | keys for key, keys in self.services.items()}
        (path := self.folder / "compose.yaml").write_text(json.dumps({"services": services, **top}))
        options = ("-q", "--resolve-image=never", f"-c{path}")
        ran = self.cluster.swarm("m1", "up", *options, self.name, check=check)
        assert check or ran.returncode == 1
        return ran.stdout + ran.stderr

    def run(self, script, service="web"):
        return self.cluster.swarm("m1", "exec", f"{self.name}_{service}", "sh", "-c", script).stdout

    def list_tasks(self, field="ID", service="web"):
        options = ("--filter=desired-state=running", f"--format={{{{.{field}}}}}")
        shown = self.cluster.swarm("m1", "service", "ps", *options, f"{self.name}_{service}")
        return shown.stdout.split()


def test_edits_arrive_and_never_overwrite_data(cluster, tmp_path):
    """The whole life of a folder and a file, with a reader beside the writer."""
    project = _Project(
        *(cluster, tmp_path, "life"),
        web={"volumes": ["./site:/site", "./app.ini:/etc/app.ini"], "user": "33:33"},
        proxy={"volumes": ["./site:/www:ro"]},
    )
    project.write({"site/index": "1", "site/old": "o", "site/options": "a", "app.ini": "x"})
    project.up()
    project.write({"site/index": "2"})
    project.up()
    assert project.run("cat /www/index", "proxy") == "2"
    cluster.swarm("m1", "stack", "rollback", "--wait", "life")
    assert project.run("cat /site/index") == "1"
    project.up()

    project.run("echo -n up > /site/upload; echo -n task > /site/options; echo -n y >/etc/app.ini")
    tasks = project.list_tasks()
    project.up()
    assert project.list_tasks() == tasks
    assert "outside a deployment" not in cluster.swarm("m1", "stack", "history", "life").stdout
    (tmp_path / "site/old").unlink()
    project.write({"site/index": "3", "site/laptop": "l"})
    assert "{./site/laptop: replace}" in project.up(check=False)
    assert "left out: ./site/laptop" in project.up(**{"x-mounts": {"./site/laptop": "keep"}})
    (tmp_path / "site/laptop").unlink()
    look = "cd /site; cat index options upload /etc/app.ini; echo; ls"
    assert project.run(look).split() == ["3taskupy", "index", "options", "upload"]
    assert project.run("cat /www/upload", "proxy") == "up"
    cluster.swarm("m1", "stack", "rollback", "--wait", "life")
    assert project.run(look).split() == ["2taskupy", "index", "old", "options", "upload"]

    project.write({"site/options": "b", "app.ini": "z"})
    refusal = project.up(check=False)
    assert "both the project and a task have changed ./site/options" in refusal
    project.up(**{"x-mounts": {"./site/options": "keep", "./app.ini": "replace"}})
    assert project.run(look).split()[0] == "3taskupz"

    project.services["web"]["volumes"][0] += ":ro"
    project.up(**{"x-mounts": {"./site/options": "keep"}})
    assert project.run(look).split()[0] == "3taskupz"
    project.services["web"]["volumes"][0] = "./site:/site"
    cluster.swarm("m1", "stack", "rm", "--detach=false", "life")
    assert "have changed ./site/options" in project.up(check=False)
    project.up(**{"x-mounts": {"./site/options": "replace"}})
    assert project.run(look).split()[0] == "3bupz"


def test_entrypoints_owners_and_keys(cluster, tmp_path):
    """Neither a `chown` nor a mount point is data, so the service leaves a drained node."""
    command = [
        "sh",
        "-c",
        "chown -R 7:7 /conf/sub /conf/a /conf/*.key /conf/.env; touch /conf/a; exec sleep 1000",
    ]
    volumes = ["./conf:/conf", "./conf/.env:/conf/.env", "./later:/later", "./x:/conf/deep/x:ro"]
    project = _Project(cluster, tmp_path, "entry", web={"volumes": volumes, "command": command})
    project.write({"conf/a": "1", "conf/sub/b": "2", "conf/own": "3", "x": "x"})
    project.write({"conf/tls.key": "PRIVATE-1", "conf/.env": "PRIVATE-2"})
    os.chown(tmp_path / "conf/own", 999, 998)
    project.up()
    script = "cd /conf; stat -c %u:%g own a tls.key .env; cat tls.key .env deep/x"
    assert project.run(script).split() == ["999:998", *["7:7"] * 3, "PRIVATE-1PRIVATE-2x"]
    (node,) = project.list_tasks("Node")
    names = cluster.docker(node, "volume", "ls", "-q", "-f", "name=entry_conf").stdout.split()
    path = cluster.docker(node, "volume", "inspect", "-f", "{{.Mountpoint}}", *names).stdout.strip()
    assert [Path(path, "folder", name).read_text() for name in ("tls.key", ".env")] == ["", ""]

    project.write({"later/mail": "hello"})
    said = project.up()
    assert ("merged" in said, "wait for it" in said) == (False, False)
    assert project.run("cat /later/mail") == "hello"
    (node,) = project.list_tasks("Node")
    cluster.swarm(
        "m1", "service", "rm", *[f"life_{name}" for name in ("web", "proxy")], check=False
    )
    cluster.swarm("m1", "node", "update", "--availability=drain", node)
    until(
        lambda: (
            project.list_tasks("CurrentState")[:1] == ["Running"]
            and project.list_tasks("Node") != [node]
        )
    )
    assert project.run("cat /later/mail /conf/a") == "hello1"
    cluster.swarm("m1", "node", "update", "--availability=active", node)


def test_a_failed_update_leaves_the_running_task_its_files(cluster, tmp_path):
    """Before a task has written, by a new copy; afterwards, by undoing the merge."""
    update = {"order": "start-first", "failure_action": "rollback", "monitor": "2s"}
    command = ["sh", "-c", "grep -q good /site/index && exec sleep 1000"]
    web = {"volumes": ["./site:/site"], "command": command, "deploy": {"update_config": update}}
    project = _Project(cluster, tmp_path, "fails", web=web | {"restart": "always"})
    for write in ("true", "touch /site/upload"):
        project.write({"site/index": "good"})
        project.up()
        project.run(write)
        project.write({"site/index": "bad"})
        project.up(check=False)
        until(lambda: project.list_tasks("CurrentState")[:1] == ["Running"])
        assert project.run("cat /site/index") == "good"
    assert project.run("ls /site").split() == ["index", "upload"]


def test_what_a_program_writes_as_it_stops_is_kept(cluster, tmp_path):
    """Its copy has had no data when the edit was deployed."""
    script = "trap 'echo -n saved >> /app/state; exit' TERM; sleep 1000 & wait"
    web = {"volumes": ["./app:/app"], "command": ["sh", "-c", script], "restart": "always"}
    project = _Project(cluster, tmp_path, "stops", web=web, reader={"volumes": ["./app:/app:ro"]})
    for edition in "12":
        project.write({"app/code": edition})
        project.up()
    assert project.run("cat /app/code /app/state", "reader") == "2saved"


def test_a_conflict_while_the_old_task_stops_fails_the_deployment(cluster, tmp_path):
    """The old version runs again with its files, and the user's choice then delivers the edit."""
    script = "trap 'echo -n saved >> /app/ini; exit' TERM; touch /app/log; sleep 1000 & wait"
    web = {"volumes": ["./app:/app"], "command": ["sh", "-c", script], "restart": "always"}
    project = _Project(cluster, tmp_path, "late", web=web)
    project.write({"app/ini": "1", "app/code": "1"})
    project.up()
    until(lambda: "log" in project.run("ls /app"))
    project.write({"app/ini": "2", "app/code": "2"})
    assert "a task have changed /app/ini" in project.up(check=False)
    until(lambda: project.list_tasks("CurrentState")[:1] == ["Running"])
    assert project.run("cat /app/code /app/ini") == "11saved"
    assert "{./app/ini: replace}" in project.up(check=False)
    web["user"] = "7:7"
    project.up(**{"x-mounts": {"./app/ini": "replace"}})
    assert project.run("cd /app; touch new log ini && cat code ini") == "22"


def test_an_edit_reaches_a_file_that_is_mounted_from_a_copy(cluster, tmp_path):
    """Its container has it mounted before the edit is delivered."""
    project = _Project(cluster, tmp_path, "part", web={"volumes": ["./site:/site"]})
    project.write({"site/ini": "1"})
    project.up()
    project.run("touch /site/upload.png")
    project.services["reader"] = {"volumes": ["./site/ini:/ini:ro"]}
    for edition in "12":
        project.write({"site/ini": edition})
        project.up()
        assert project.run("cat /ini", "reader") == project.run("cat /site/ini") == edition
