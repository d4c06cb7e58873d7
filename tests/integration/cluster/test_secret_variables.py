"""A secret variable reaches its task, and no answer, log or disk. So do a project's files."""

import base64
import json
import time

OLD, NEW, FILE = "first-sesame", "second-sesame", "file-sesame"
COMPOSE = """
services:
  app:
    image: volumes:1
    user: "1000"
    env_file: .env
    environment: {URL: "db://app:${KEY:?}@db", TEXT: "$${secret:KEY}"}
    entrypoint: [sh, -c, 'sleep 1000; true', "${KEY}"]
    healthcheck:
      test: [CMD, sh, -c, 'echo $$URL; test $$0 = $$KEY', "${KEY}"]
      interval: 300ms
    volumes: ["./site:/site:ro", "./data:/site/data"]
    stop_signal: KILL
    x-file-update: swap
    deploy:
      placement: {constraints: [node.hostname==w1]}
      update_config: {monitor: 1ms}
      rollback_config: {monitor: 1ms}
"""


def find_container(cluster):
    """Return the ID of the running container."""
    (container,) = cluster.api("w1", "GET", "/containers/json")
    return container["Id"]


def check_task(cluster, value):
    """Check the environment of commands, and the arguments and environment of the main process."""
    script = """echo $URL $TEXT; cat /site/page; touch /site/data/a; test -d /site/cache
    test ! -e /run/secrets && grep -q $KEY /proc/1/cmdline && grep -q $URL /proc/1/environ"""
    done = cluster.swarm("w1", "exec", find_container(cluster), "sh", "-ec", script)
    assert done.stdout.split() == [f"db://app:{value}@db", "${secret:KEY}", FILE]


def collect_answers(cluster):
    """Return what the daemons say about the stack."""
    container, events = find_container(cluster), ("--since", "1", "--until", str(int(time.time())))
    of_manager = ("/services", "/tasks", "/secrets", "/stacks/v1/shop/revisions/1")
    of_worker = ("json?all=1", f"{container}/json", f"{container}/top")
    return [
        *(cluster.api("m1", "GET", path) for path in of_manager),
        *(cluster.api("w1", "GET", f"/containers/{path}") for path in of_worker),
        *(cluster.swarm(name, "events", *events).stdout for name in ("m1", "w1")),
        cluster.host("w1").exec("ps", "-ww", "-o", "args", "-C", "conmon,crun,runc").stdout,
    ]


def test_values_reach_only_the_task(make_cluster, rootfs, eventually, tmp_path):
    """That holds through an update, a rollback, and a restart of the daemon without a manager."""
    cluster, shown = make_cluster("sv", 1, 1, is_formed=True), []
    cluster.docker("w1", "import", "-c", "VOLUME /site /site/cache", str(rootfs), "volumes:1")
    (tmp_path / "site").mkdir()
    (tmp_path / "site/page").write_text(FILE)
    (tmp_path / "compose.yml").write_text(COMPOSE)
    for value in (OLD, NEW):
        cluster.swarm("m1", "stack", "env", "set", "shop", "KEY", "--secret", data=value)
        up = ("up", "-c", str(tmp_path / "compose.yml"), "--resolve-image", "never", "shop")
        shown += (cluster.swarm("m1", *up, "--dry-run", check=False), cluster.swarm("m1", *up))
        check_task(cluster, value)
    shown.append(cluster.swarm("m1", "stack", "rollback", "--wait", "shop"))
    check_task(cluster, OLD)
    assert "sesame" not in json.dumps([*map(str, shown), *collect_answers(cluster)])

    container = find_container(cluster)
    cluster.host("m1").kill_daemon()
    cluster.host("w1").kill_daemon()
    cluster.host("w1").start_daemon()
    path = f"/containers/{container}/json"
    probes = eventually(lambda: cluster.api("w1", "GET", path)["State"]["Health"]["Log"])
    assert (probes[-1]["ExitCode"], probes[-1]["Output"].strip()) == (
        0,
        "db://app:${secret2:KEY}@db",
    )
    check_task(cluster, OLD)

    # From outside of the hosts, their disks are seen without any tmpfs.
    cluster.host("w1").kill_daemon()
    files = [p for name in ("m1", "w1") for p in cluster.host(name).root.rglob("*")]
    contents = {p: p.read_bytes() for p in files if not p.is_symlink() and p.is_file()}
    assert cluster.host("w1").log in contents
    assert any(b"${secret2:KEY}" in data for data in contents.values())
    for needle in (b"sesame", *(base64.b64encode(value.encode()) for value in (OLD, NEW))):
        assert [path for path, data in contents.items() if needle in data] == []
