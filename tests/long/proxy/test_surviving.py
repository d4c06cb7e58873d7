"""A visitor who resolves the name for each request survives the loss of any of three servers."""

import json
import subprocess
import sys
import time

import pytest

from tests.integration.cluster.conftest import _eventually as until
from tests.integration.cluster.conftest import make_cluster, rootfs  # noqa: F401 -- fixtures
from tests.long.application.images import make_image
from tests.long.proxy.test_dns_names import MANAGERS, cluster, pytestmark  # noqa: F401 -- fixtures
from tests.support.databases.images import POSTGRES_15, write_image

# ruff: noqa: F811 -- imported fixtures

_APP = """
import ctypes.util, os, pathlib
ctypes.util.find_library = lambda _name: "libpq.so.5"
import psycopg, redis

def app(environ, respond):
    name, cache = environ["QUERY_STRING"], redis.Redis("cache", socket_timeout=2)
    with psycopg.connect(host="db", user="postgres", password="pw", connect_timeout=2) as db:
        db.execute("CREATE TABLE IF NOT EXISTS notes (name text)")
        if name:
            db.execute("INSERT INTO notes VALUES (%s)", [name])
            cache.sadd("notes", name)
            pathlib.Path("/uploads", name).write_text(name)
        rows = {name for name, in db.execute("SELECT name FROM notes")}
    kept = rows & {name.decode() for name in cache.smembers("notes")} & set(os.listdir("/uploads"))
    respond("200 OK", [])
    return [" ".join(sorted(kept)).encode()]
"""
_COMPOSE = """
services:
  web:
    build: .
    volumes: ["./uploads:/uploads"]
    depends_on: [db, cache]
    deploy:
      replicas: 2
      labels: {swarm.route: "shop.example.com:8000"}
  db:
    image: postgres:15-alpine
    environment: {POSTGRES_PASSWORD: pw}
    volumes: ["db:/var/lib/postgresql/data"]
    healthcheck: {test: pg_isready -h 127.0.0.1 -U postgres, interval: 2s, start_period: 1m}
  cache:
    image: redis:7
    command: redis-server --appendonly yes --protected-mode no --dir /data
volumes:
  db:
"""
_DOCKERFILE = """
FROM gunicorn:20
COPY app.py /
CMD ["python3", "-m", "gunicorn", "--bind=0.0.0.0:8000", "app:app"]
"""
_VISIT = """
import ssl, sys, urllib.request
context = ssl.create_default_context()
context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
opener = urllib.request.build_opener(
    urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=context)
)
print(opener.open("https://shop.example.com/?" + sys.argv[1], timeout=3).read().decode())
"""


def _visit(cluster, note=""):
    command = cluster.host("w2").enter([sys.executable, "-c", _VISIT, note])
    began, done = time.monotonic(), subprocess.run(command, capture_output=True, check=False)
    # A client that has waited for a dead address first was not served.
    return done.stdout.decode().split() if time.monotonic() - began < 3 else []


def _deploy_on_first_server(cluster, folder):
    (folder / "uploads").mkdir()
    (folder / "uploads/logo").write_text("logo")
    for name, text in (("app.py", _APP), ("compose.yml", _COMPOSE), ("Dockerfile", _DOCKERFILE)):
        (folder / name).write_text(text)
    archive, path = cluster.folder / "image.tar", "--change=ENV PATH=/usr/bin:/bin"
    importing = write_image(POSTGRES_15, archive)
    for name in MANAGERS:
        cluster.swarm(name, *importing)
    make_image(archive, ["redis-server"], programs={}, homes={"data": "root"})
    for name in MANAGERS:
        cluster.swarm(name, "image", "import", path, "--change=VOLUME /data", archive, "redis:7")
    packages = ["python3-gunicorn", "python3-psycopg", "libpq5", "python3-redis"]
    make_image(archive, packages, programs={})
    cluster.swarm("m1", "image", "import", path, archive, "gunicorn:20")
    for name in ("m2", "m3"):
        cluster.swarm("m1", "node", "update", "--availability=pause", name)
    up = ("up", "-p", "shop", "-c", f"{folder}/compose.yml", "--resolve-image=never")
    cluster.swarm("m1", *up)
    for name in ("m2", "m3"):
        cluster.swarm("m1", "node", "update", "--availability=active", name)
    return up


def _ask(cluster):
    return {f["Node"]: f for f in cluster.api("m1", "GET", "/applications/v1/survival?stack=shop")}


@pytest.mark.parametrize("is_third_small", [False, True], ids=["three", "two-and-a-voter"])
def test_visitor_survives_each_server(cluster, tmp_path, is_third_small):
    """The application begins on one server, with a folder, a named and an anonymous volume."""
    folder = cluster.folder
    cluster.swarm(
        "m1",
        *("proxy", "enable", "--dns-provider=powerdns", f"--dns-credentials={folder}/right"),
        *("--dns-name=*.example.com", "--dns-ttl=10s", "--dns-wait=0s"),
        *(f"--acme-ca={folder}/ca.pem", "--acme-directory=https://ns.example.com:14000/dir"),
    )
    up = _deploy_on_first_server(cluster, tmp_path)
    if is_third_small:
        cluster.swarm("m1", "node", "drain", "m3")
    until(lambda: _visit(cluster, "first") == ["first"], within=120)
    warned = " ".join(cluster.swarm("m1", "doctor", check=False).stdout.split())
    assert "If node m1 dies, shop stops: the volume /data of shop_cache is only on" in warned
    print(cluster.swarm("m1", "stack", "replicate", "--yes", "shop").stdout)
    assert "is up to date" in cluster.swarm("m1", *up).stdout
    assert "Each route survives" in cluster.swarm("m1", "doctor", check=False).stdout
    notes = ["first"]
    for name in MANAGERS:
        notes.append(name)
        until(lambda name=name: _visit(cluster, name) == notes, within=120)
        time.sleep(12)  # The note is then older than what a fail-over loses here.
        fate, tasks = _ask(cluster)[name], cluster.api("m1", "GET", "/tasks")
        node_id = cluster.api(name, "GET", "/info")["Swarm"]["NodeID"]
        has_data = any(t["NodeID"] == node_id and t["DesiredState"] == "running" for t in tasks)
        assert (fate["Effect"], fate["LossSeconds"]) == ("fails-over", 30 * has_data)
        began = time.monotonic()
        cluster.lab.kill(name)
        until(lambda: all(_visit(cluster) == notes for _ in range(8)), within=120)
        print(f"{name}: served again after {time.monotonic() - began:.0f} s;", json.dumps(fate))
        cluster.lab.start(name)
        cluster.use_cache(name)
        until(lambda name=name: name in cluster.swarm("m1", "node", "ls", check=False).stdout)
        until(lambda: len(_ask(cluster)) == 3, within=120)
        until(lambda: all(f["Effect"] != "stops" for f in _ask(cluster).values()), within=120)
