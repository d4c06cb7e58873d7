"""Compose's verbs in a project's folder, on real nodes."""

import contextlib
import json
import os
import pty
import re
import subprocess
import sys
import termios
from pathlib import Path

import pytest

from tests.integration.backups.conftest import set_directory_target
from tests.integration.cluster.conftest import _eventually as until

_PROGRAM = str(Path(sys.executable).with_name("swarm"))


@pytest.fixture(scope="module")
def cluster(make_cluster, rootfs):
    """Two servers, with the image plain:1."""
    cluster = make_cluster("verbs", 1, 1, is_formed=True)
    for host in ("m1", "w1"):
        cluster.docker(host, "import", str(rootfs), "plain:1")
    return cluster


class _Folder:
    """A project's folder, in which an administrator or the owner of a certificate types."""

    def __init__(self, cluster, path, services, certificate=None, **top):
        self.cluster, self.path = cluster, path
        self.variables = {"SWARM_HOST": f"unix://{cluster.host('m1').socket}"}
        if certificate:
            self.variables = {"SWARM_HOST": "tcp://m1:2377", "SWARM_CERT_PATH": str(certificate)}
        common = {"image": "plain:1", "init": True, "command": _say("hello")}
        common["deploy"] = {"update_config": {"monitor": "100ms"}}
        listed = {name: common | keys for name, keys in services.items()}
        path.mkdir(parents=True)
        (path / "compose.yaml").write_text(json.dumps({"services": listed, **top}))

    def begin(self, *words):
        command = ["env", "-C", str(self.path), _PROGRAM, *words]
        is_remote = "SWARM_CERT_PATH" in self.variables
        return subprocess.Popen(
            self.cluster.host("w1").enter(command) if is_remote else command,
            env=os.environ | self.variables,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )

    def __call__(self, *words, code=0, data=""):
        with self.begin(*words) as process:
            try:
                output = process.communicate(data, timeout=120)[0]
            finally:
                process.kill()
        assert process.returncode == code, output
        return output

    def up(self, *words):
        return self("up", "-q", "--resolve-image=never", *words)

    def sh(self, service, script):
        return self("exec", "-T", service, "sh", "-c", script)

    def ps(self, field="State"):
        rows = (json.loads(x) for x in self("ps", "--format=json").splitlines() if x[0] == "{")
        return {row["Service"]: row[field] for row in rows}


def _say(word):
    return ["sh", "-c", f"echo {word}; exec sleep 1000"]


def test_ps_logs_exec_and_the_life_of_services(cluster, tmp_path):
    """A completed migration runs again only when it is named."""
    migrate = {"restart": "no", "command": "echo migrated"}
    web = {"ports": ["8093:80"], "depends_on": {"db": {"condition": "service_started"}}}
    web["depends_on"]["migrate"] = {"condition": "service_completed_successfully"}
    services = {"web": web, "db": {"tty": True, "command": _say("ready")}, "migrate": migrate}
    shop = _Folder(cluster, tmp_path / "shop", services)
    shop.up()
    running = {"db": "Running", "migrate": "Completed", "web": "Running"}
    assert shop.ps() == running
    assert shop.ps("Address")["web"] == f"{cluster.host('m1').address}:8093"
    lines = ["db-1       | ready", "migrate-1  | migrated", "web-1      | hello"]
    assert sorted(shop("logs").splitlines()) == lines
    assert shop("logs", "--no-log-prefix", "-t", "web").split()[1:] == ["hello"]
    with shop.begin("logs", "-f") as follower:
        try:
            assert sorted(follower.stdout.readline().rstrip() for _ in lines) == lines
        finally:
            follower.kill()
    assert "did you mean web?" in shop("logs", "web2", code=1)
    assert shop("exec", "--index=1", "web", "sh", "-c", "cat; exit 3", data="in", code=3) == "in"

    first = shop.sh("shop_web", "hostname")
    stopped = [name for name in shop("stop").split() if name.startswith("shop_")]
    assert stopped == ["shop_web", "shop_db"]
    assert shop.ps() == running | {"db": "Stopped", "web": "Stopped"}
    shop("start")
    assert shop.ps() == running
    assert "No service needs" in shop("start")
    second = shop.sh("web", "hostname")
    shop("restart")
    assert len({first, second, shop.sh("web", "hostname")}) == 3
    assert shop("logs", "migrate").count("migrated") == 1
    shop("start", "migrate")
    assert shop("logs", "migrate").count("migrated") == 2
    shop("stop", "db")
    assert "ready" in shop("logs", "db")
    shop.up()
    assert shop.ps() == running

    create = ("service", "create", "-q", "--name=web", "--no-resolve-image", "--hostname=namesake")
    shop(*create, "--update-monitor=100ms", "--init", "plain:1", "sleep", "1000")
    warning, name = shop.sh("web", "hostname").splitlines()
    assert (name, "add -p shop" in warning) == ("namesake", True)
    assert "namesake" not in shop("exec", "-p", "shop", "web", "hostname")
    (shop.path / "compose.yaml").write_text("services: [")
    assert shop.ps() == running  # A file without a name is not parsed.
    (shop.path / "compose.yaml").write_text("name: [")
    assert shop.sh("web", "hostname") == "namesake\n"
    shop("service", "rm", "web")
    shop("down", "-p", "shop", "--yes")


def test_ps_says_why_and_another_project_is_refused(cluster, tmp_path):
    """A copy of the folder is the same project, and so is the folder once it has a remote."""
    services = {
        "crash": {"command": ["sh", "-c", "exit 7"], "restart": "always"},
        "stuck": {"deploy": {"placement": {"constraints": ["node.hostname==none"]}}},
    }
    site = _Folder(cluster, tmp_path / "a/site", services)
    assert "no suitable node" in site("up", "-d", "--resolve-image=never", code=1)
    until(lambda: site.ps() == {"crash": "Failing", "stuck": "Waiting"})
    until(lambda: "(7)" in site.ps("Reason")["crash"])
    assert "no suitable node" in site.ps("Reason")["stuck"]
    assert _Folder(cluster, tmp_path / "b/site", services).ps().keys() == services.keys()
    script = "git init -q; git remote add origin git.test:site; echo >> compose.yaml"
    subprocess.run(["sh", "-ec", script], cwd=site.path, check=True)
    assert site.ps().keys() == services.keys()
    site.up("-d")
    other = _Folder(cluster, tmp_path / "c/site", {"crash": {}})
    for words in ("ps", "logs", "stop", "start", "restart", "down -vy", "exec crash true"):
        assert "belongs to another project" in other(*words.split(), code=1)
    other.up("-p", "second")
    assert other("ps", "-p", "second", "--services") == "crash\n"
    for name in ("site", "second"):
        other("down", "-y", "-p", name)


def test_down_keeps_data_and_with_volumes_starts_afresh(cluster, tmp_path):
    """Named, anonymous and seeded volumes and working copies go; external and shared ones stay."""
    mounts = ["named:/named", "/anonymous", "./data:/data", "./site:/site"]
    web = {"volumes": [*mounts, "outer:/outer", "common:/common"]}
    place = {"constraints": ["node.hostname==w1"]}
    web["deploy"] = {"placement": place, "update_config": {"monitor": "100ms"}}
    volumes = {"named": {}, "common": {}, "outer": {"external": True}}
    blog = _Folder(cluster, tmp_path / "blog", {"web": web}, volumes=volumes)
    for name in ("data", "site"):
        (blog.path / name).mkdir()
        (blog.path / name / "seed").write_text(name)
    blog("volume", "create", "--node=w1", "--label=com.docker.stack.namespace=blog", "outer")
    blog.up()
    folders = "named anonymous data site outer common"
    blog.sh("web", f"for d in {folders}; do echo $d > /$d/row; done")
    look = f"for d in {folders}; do cat /$d/row 2>/dev/null; done; true"
    reader = ("--name=reader", "--mount=src=blog_common,dst=/c", "--replicas=0", "plain:1")
    blog("service", "create", "-d", "--no-resolve-image", *reader)

    question = blog("down", "-v", code=1, data="n\n")
    assert cluster.host("m1").socket.name in question
    assert "blog_common is kept: it is shared" in question
    blog("update", "--volume-trash=0s")
    assert "deleted for good" in blog("down", "-vy", code=1)
    blog("update", "--volume-trash=48h")
    blog("down", data="y\n")
    assert blog.ps() == {}
    blog.up()
    assert blog.sh("web", look).split() == folders.split()

    assert "which only --reset-folders removes" in blog("down", "-vy")
    assert len(blog("volume", "trash", "ls", "-q").split()) == 2
    blog("down", "--reset-folders", "-y")
    assert len(blog("volume", "trash", "ls", "-q").split()) == 4
    blog.up()
    assert blog.sh("web", f"{look}; cat /data/seed /site/seed") == "outer\ncommon\ndatasite"
    blog.sh("web", "touch /named/row")
    blog("down", "-y")
    said = blog("down", "-vy")
    assert ("Removing volume blog_named" in said, "outer is kept" in said) == (True, True)


def test_plan_knows_a_volume_that_has_just_left_the_trash(cluster, tmp_path):
    """The dry run tells the cluster of the removal, and the node reports the return only later."""
    wiki = _Folder(cluster, tmp_path / "returned", {"web": {"volumes": ["./data:/data"]}})
    name = re.search(r"new volume (\S+), empty", wiki("up", "--resolve-image=never"))[1]
    wiki.sh("web", "echo kept > /data/row")
    wiki("down", "--reset-folders", "-y")
    assert "new volume" in wiki("up", "--dry-run", "--resolve-image=never", code=2)
    wiki("volume", "trash", "restore", name)
    assert "new volume" not in wiki("up", "--resolve-image=never")
    assert wiki.sh("web", "cat /data/row") == "kept\n"
    wiki("down", "--yes")


def _list_runs(cluster):
    names = cluster.swarm("m1", "service", "ls", "--format={{.Name}}", check=False).stdout.split()
    return [name for name in names if "-run-" in name]


@contextlib.contextmanager
def _running(folder, service, script="exec sleep 1000"):
    with folder.begin("run", service, "sh", "-c", f"echo ready; {script}") as process:
        try:
            while (line := process.stdout.readline()) != "ready\n":
                assert line.startswith(f"{folder.path.name}_{service}: "), line
            yield process
        finally:
            process.kill()


def test_run_has_what_the_service_has_and_ends_with_its_client(cluster, tmp_path):
    """The data is on the worker, which the client reaches through the manager."""
    place = {"constraints": ["node.hostname==w1"]}
    deploy = {"placement": place, "update_config": {"monitor": "100ms"}}
    web = {"volumes": ["rows:/rows"], "environment": {"A": "a", "B": "b"}, "secrets": ["key"]}
    services = {
        "web": web | {"depends_on": ["db"], "ports": ["8097:80"]},
        "db": {"volumes": ["db:/var/lib/mysql"], "deploy": deploy},
    }
    (tmp_path / "key").write_text("hidden")
    top = {"volumes": {"rows": {}, "db": {}}, "secrets": {"key": {"file": str(tmp_path / "key")}}}
    shop = _Folder(cluster, tmp_path / "store", services, **top)
    shop.up()
    shop.sh("web", "echo row > /rows/row")
    script = "echo $A $B $PWD $(id -u) $(cat /rows/row /run/secrets/key); cat; exit 7"
    flags = ("--rm", "-e", "B={{x}}", "-w", "/rows", "-u", "5")
    said = shop("run", *flags, "web", "sh", "-c", script, data="input", code=7)
    assert said.endswith("a {{x}} /rows 5 row hidden\ninput")
    data = "0123456789" * 500_000
    assert shop("run", "-T", "--entrypoint=cat -", "web", data=data).endswith(data)
    assert "nothing" in shop("run", "-u", "nothing", "web", "true", code=1)
    assert "publishes no port" in shop("run", "-p", "80:80", "web", code=1)
    assert "store_db allows one writer" in shop("run", "db", "true", code=1)
    assert _list_runs(cluster) == []

    ours, theirs = pty.openpty()
    termios.tcsetwinsize(ours, (31, 97))
    command = [_PROGRAM, "run", "-p", "store", "web", "sh", "-c", "stty size; exit 3"]
    streams = dict.fromkeys(("stdin", "stdout", "stderr"), theirs)
    ended = subprocess.run(command, env=os.environ | shop.variables, check=False, **streams)
    assert (ended.returncode, os.read(ours, 1000)[-7:]) == (3, b"31 97\r\n")
    os.close(ours)
    os.close(theirs)

    with _running(shop, "web") as process:
        (name,) = _list_runs(cluster)
        lookup = "nslookup -type=a {}. | grep -c 'Address.* 10[.]'; true".format
        assert [shop.sh("db", lookup(host)) for host in ("tasks.web", name)] == ["1\n", "0\n"]
        shop.up()
        assert shop.ps() == {"db": "Running", "web": "Running"}
        assert process.poll() is None
    shop("stop")
    assert shop("run", "web", "sh", "-c", lookup("db")).endswith("\n1\n")
    assert shop.ps() == {"db": "Running", "web": "Stopped"}
    shop("stop")
    with _running(shop, "db", "trap 'echo last > /var/lib/mysql/row; exit' TERM; sleep 99 & wait"):
        assert "another command of swarm run" in shop("run", "db", "true", code=1)
        shop("start", "-d", "db")
        until(lambda: "swarm run" in shop.ps("Reason")["db"])
    until(lambda: shop.ps()["db"] == "Running")
    assert shop.sh("db", "cat /var/lib/mysql/row") == "last\n"
    with _running(shop, "web") as process:
        assert "Removing volume store_rows" in shop("down", "-vy")
        assert process.wait(10) == 143
    assert _list_runs(cluster) == []


@pytest.mark.long
def test_run_beside_backups_a_rollback_and_a_restore(make_cluster, rootfs, tmp_path):
    """It outlasts a backup and a rollback, and no volume is replaced under it."""
    cluster = make_cluster("beside", 1, 0, is_formed=True)
    cluster.docker("m1", "import", str(rootfs), "plain:1")
    web = {"volumes": ["rows:/rows"], "environment": {"VERSION": "${VERSION}"}}
    shop = _Folder(cluster, tmp_path / "kiosk", {"web": web}, volumes={"rows": {}})
    for version in "12":
        shop.variables["VERSION"] = version
        shop.up()
    set_directory_target(cluster, tmp_path)
    with _running(shop, "web", "while sleep 0.1; do echo >> /rows/ticks; done") as process:
        shop.sh("web", "echo old > /rows/row")
        assert "volume kiosk_rows on m1: backup" in shop("backup-target", "run")
        shop("stack", "rollback", "--wait", "kiosk")
        assert (shop.sh("web", "echo $VERSION"), process.poll()) == ("1\n", None)
        shop.sh("web", "echo new > /rows/row")
        assert "wait for its end" in shop("volume", "restore", "kiosk_rows", code=1)
    until(lambda: _list_runs(cluster) == [])
    shop("volume", "restore", "kiosk_rows")
    assert shop.sh("web", "cat /rows/row") == "old\n"


@pytest.mark.long
def test_run_outlasts_its_leader_but_not_a_cut_link(make_cluster, rootfs, tmp_path):
    """Its node ends it without a manager."""
    cluster = make_cluster("runs", 3, 1, is_formed=True)
    cluster.docker("w1", "import", str(rootfs), "plain:1")
    deploy = {"placement": {"constraints": ["node.hostname==w1"]}}
    shop = _Folder(cluster, tmp_path / "cut", {"web": {"deploy": deploy}})
    shop.up()
    shop.variables = {"SWARM_HOST": f"unix://{cluster.host('m2').socket}"}
    with _running(shop, "web", "read word; echo $word; exec sleep 1000") as process:
        cluster.lab.kill_daemon("m1")
        until(lambda: any(n["ManagerStatus"].get("Leader") for n in _list_managers(cluster)))
        process.stdin.write("still\n")
        process.stdin.flush()
        assert process.stdout.readline() == "still\n"
        cluster.lab.start("m1")
        cluster.lab.cut("w1")
        assert process.wait(60) == 1
        assert "lost the connection" in process.stdout.read()
    until(lambda: "-run-" not in cluster.docker("w1", "ps", "--format={{.Names}}").stdout)
    until(lambda: not _list_runs(cluster))


def _list_managers(cluster):
    return [cluster.nodes("m2")[name] for name in ("m2", "m3")]


def test_a_restricted_user_has_all_verbs_and_only_her_stacks(cluster, tmp_path):
    """From a client with a certificate."""
    cluster.swarm("m1", "user", "create", "alice", "--password-stdin", data="correct horse battery")
    cluster.swarm("m1", "collection", "create", "/Shared/team")
    role = ("--role=restricted-control", "--collection=/Shared/team")
    cluster.swarm("m1", "grant", "create", "--subject=alice", *role)
    cluster.swarm("m1", "role", "create", "use-images", "--action=image.use")
    cluster.swarm("m1", "grant", "create", "--subject=alice", "--role=use-images", "--collection=/")
    bundle = cluster.lab.data / "alice"
    cluster.swarm("m1", "client", "create", "laptop", "--user=alice", "-o", str(bundle))
    services = {"web": {"volumes": ["rows:/rows"]}}
    hidden = _Folder(cluster, tmp_path / "hidden", services, volumes={"rows": {}})
    hidden.up()
    team = _Folder(cluster, cluster.lab.data / "team", services, bundle, volumes={"rows": {}})
    team.up("--collection=/Shared/team")
    assert team("ps").split()[5:] == ["web", "Running", "1/1"]
    assert team("logs") == "web-1  | hello\n"
    assert "container.exec" in team("exec", "web", "true", code=1)
    assert "container.exec" in team("run", "web", "true", code=1)
    cluster.swarm("m1", "role", "create", "debug", "--action=container.exec")
    cluster.swarm("m1", "grant", "create", "--subject=alice", "--role=debug", role[1])
    team.sh("web", "touch /rows/row")
    assert team("run", "web", "sh", "-c", "ls /rows; cat", data="input").endswith("row\ninput")
    assert "hidden" in team("run", "-p", "hidden", "web", "true", code=1)
    records = cluster.swarm("m1", "audit", "--format=json").stdout.splitlines()
    assert any(all(word in line for word in ('"run"', "alice", "team_web")) for line in records)
    cluster.swarm("m1", "collection", "update", "/Shared/team", "--quota-tasks=1")
    assert "quota exceeded" in team("run", "web", "true", code=1)
    for verb in ("stop", "start", "restart"):
        team(verb)
    assert team.sh("web", "ls /rows") == "row\n"
    assert "nothing to remove" in team("down", "-vy", "-p", "hidden")
    assert hidden.ps() == {"web": "Running"}
    assert "Volume team_rows stays in the trash" in team("down", "-vy")
    team.up("--collection=/Shared/team")
    assert team.sh("web", "ls /rows") == ""


@pytest.mark.capability("kept logs")
def test_logs_outlive_their_tasks(cluster, tmp_path):
    """They are searched on both nodes, after `down` and after the next `up`."""
    script = "echo begin $$WORD; echo failure >&2; exec sleep 1000"
    everywhere = {"mode": "global", "update_config": {"monitor": "100ms"}}
    web = {"command": ["sh", "-c", script], "environment": {"WORD": "one"}, "deploy": everywhere}
    mute = {"logging": {"driver": "none"}}
    wiki = _Folder(cluster, tmp_path / "wiki", {"web": web, "mute": mute, "db": {"tty": True}})
    wiki.up()
    assert "does not support reading" in wiki("logs", "--grep=.", "mute", code=1)
    first = cluster.api("m1", "GET", "/logs/v1/tasks?service=wiki_web")["Tasks"]
    assert [(task["Removed"], task["FinishedAt"]) for task in first] == [(False, "")] * 2
    wiki("down", "--yes")
    until(lambda: not cluster.docker("w1", "ps", "-aqf", "name=wiki").stdout)
    found = [line.split() for line in wiki("logs", "-t", "--grep", "^beg|hello").splitlines()]
    assert sorted(words[0] for words in found) == ["db-1", "web", "web"]
    assert found == sorted(found, key=lambda words: words[2])
    assert wiki("logs", "web").count("failure") == 2
    assert "no such task or service" in wiki("service", "logs", "wiki_web", code=1)
    assert wiki("service", "logs", "--all", "wiki_web").count("wiki_web.0.") == 4

    file = wiki.path / "compose.yaml"
    file.write_text(file.read_text().replace('"one"', '"two"'))
    wiki.up()
    bare = ("logs", "--no-log-prefix", "--grep=begin")
    assert wiki(*bare, "web").split()[1::2] == ["one", "one", "two", "two"]
    assert wiki(*bare, "--tail=3", "web").split()[1::2] == ["one", "two", "two"]
    begun = wiki(*bare, "-t", "web").split()[::3]
    assert wiki(*bare, f"--until={begun[1]}", "web").split()[1::2] == ["one", "one"]
    assert wiki(*bare, f"--since={begun[2]}", "web").split()[1::2] == ["two", "two"]
    last = wiki("logs", "--tail=1", "web", "db").splitlines()
    assert sorted(line.split()[0] for line in last) == ["db-1", "web"]
    assert "one" not in wiki("logs", "web") + wiki("service", "logs", "--grep=begin", "wiki_web")
    assert "invalid pattern" in wiki("logs", "--grep=(", "web", code=1)
    with wiki.begin("logs", "--no-log-prefix", "--grep=^b.gin", "-f", "web") as follower:
        try:
            assert [follower.stdout.readline().split()[1] for _ in begun][1:3] == ["one", "two"]
            wiki("service", "update", "-d", "--env-add=WORD=three", "wiki_web")
            assert [follower.stdout.readline() for _ in first] == ["begin three\n"] * 2
        finally:
            follower.kill()
    runs = cluster.api("m1", "GET", "/logs/v1/tasks?stack=wiki")["Tasks"]
    assert {task["ServiceName"] for task in runs} == {"wiki_web", "wiki_db"}
    assert {task["ID"] for task in first} < {task["ID"] for task in runs if task["Removed"]}
    wiki("down", "--yes")


def test_down_with_volumes_spares_containers_and_needs_the_nodes(cluster, tmp_path):
    """With a node away, the next deployment would find old data."""
    place = {"constraints": ["node.hostname==w1"]}
    deploy = {"placement": place, "update_config": {"monitor": "100ms"}}
    services = {"web": {"volumes": ["own:/own", "lent:/lent"], "deploy": deploy}}
    away = _Folder(cluster, tmp_path / "away", services, volumes={"own": {}, "lent": {}})
    away.up()
    cluster.docker("w1", "create", "-v", "away_lent:/lent", "plain:1", "true")
    said = away("down", "-vy")
    assert ("Removing volume away_own" in said, "away_lent is kept" in said) == (True, True)
    away.up()
    cluster.lab.kill("w1")
    until(lambda: cluster.nodes("m1")["w1"]["Status"]["State"] == "down")
    assert away.ps()["web"] in {"Waiting", "Failing"}
    assert "is on node w1, which does not respond" in away("down", "-vy", code=1)
    assert away("ps", "--services") == "web\n"
