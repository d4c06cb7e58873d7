"""Real Gitea and PostgreSQL come from a catalog, and the generated login outlasts everything."""

import shutil
import subprocess
import sys
import tarfile
from pathlib import Path

import pytest

from tests.integration.cluster.conftest import _eventually as until
from tests.long.application.images import make_image
from tests.long.machines.environments import conda_program
from tests.support.databases.images import POSTGRES_15, write_image
from tests.support.gitcluster import run_git_lab

pytestmark = pytest.mark.long

TEMPLATE = """\
# slogan: A forge
# port: 3000
services:
  gitea:
    image: gitea:1
    user: git
    command: [sh, /start.sh]
    environment:
      - SERVICE_URL_GITEA_3000
      - TITLE=first
      - DB_PASSWORD=$SERVICE_PASSWORD_DB
    volumes:
      - forge:/data
      - type: bind
        source: ./start.sh
        target: /start.sh
        read_only: true
        content: |
          set -e
          export HOME=/data GITEA_WORK_DIR=/data
          cat > /tmp/app.ini <<END
          APP_NAME = $TITLE
          RUN_USER = git
          [server]
          ROOT_URL = $SERVICE_URL_GITEA
          DISABLE_SSH = true
          [security]
          INSTALL_LOCK = true
          [cron.update_checker]
          ENABLED = false
          [database]
          DB_TYPE = postgres
          HOST = db
          NAME = postgres
          USER = postgres
          PASSWD = $DB_PASSWORD
          END
          gitea -c /tmp/app.ini migrate
          gitea -c /tmp/app.ini admin user list | busybox grep -q owner ||
            gitea -c /tmp/app.ini admin user create --admin --username owner \\
              --email owner@example.com --password "$SERVICE_PASSWORD_OWNER"
          exec gitea -c /tmp/app.ini web
    depends_on: {db: {condition: service_healthy}}
    healthcheck: {test: "wget -qO- 127.0.0.1:3000/api/healthz", interval: 2s, start_period: 3m}
    deploy: {placement: {constraints: [node.role==worker]}}
  db:
    image: postgres:15-alpine
    environment: [POSTGRES_PASSWORD=$SERVICE_PASSWORD_DB]
    volumes: ["db:/var/lib/postgresql/data"]
    healthcheck: {test: pg_isready -h 127.0.0.1 -U postgres, interval: 2s, start_period: 1m}
    deploy: {placement: {constraints: [node.role==worker]}}
"""


@pytest.fixture
def cluster(tmp_path):
    """Three managers, and a worker with both images."""
    with run_git_lab("forge", 3, 1) as cluster:
        cluster.swarm("w1", *write_image(POSTGRES_15, archive := tmp_path / "image.tar"))
        make_image(archive, ["git"], programs={}, users={"git": 1000}, homes={"data": "git"})
        with tarfile.open(archive, "a") as tar:
            tar.add(conda_program("gitea"), "./usr/bin/gitea")
        cluster.swarm(
            "w1", "image", "import", "--change=ENV PATH=/usr/bin:/bin", str(archive), "gitea:1"
        )
        yield cluster


def test_login_outlasts_an_update_a_rollback_a_leader_and_a_restore(cluster, tmp_path):
    """Three commands install it."""
    catalog, folder = cluster.server.create("catalog"), tmp_path / "forge"
    (catalog.path / "templates/compose").mkdir(parents=True)
    catalog.commit({"templates/compose/forge.yaml": TEMPLATE})

    def swarm(where, *words):
        host = f"--host=unix://{cluster.host(cluster.manager).socket}"
        program = Path(sys.executable).with_name("swarm")
        command = [
            "env",
            "-C",
            str(where),
            f"XDG_CACHE_HOME={tmp_path}",
            str(program),
            host,
            *words,
        ]
        enter = cluster.lab.switch().enter
        done = subprocess.run(enter(command), capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def sign_in(title):
        def get(path, *options):
            return cluster.get("w1", f"https://forge.test{path}", *options)

        until(lambda: f"<title>{title}" in str(get("/")[1]), within=180)
        assert get("/api/v1/user", "--user", f"owner:{password}")[0] == 200
        assert get("/api/v1/user", "--user", "owner:wrong")[0] == 401
        assert swarm(folder, *show).strip() == password

    swarm(tmp_path, "update", "--catalog", catalog.url)
    swarm(tmp_path, "template", "get", "forge", "--host=forge.test")
    swarm(folder, *(up := ("up", "--resolve-image=never")))
    password = swarm(folder, *(show := ("stack", "env", "show", "forge", "SERVICE_PASSWORD_OWNER")))
    password = password.strip()
    sign_in("first")
    catalog.commit({"templates/compose/forge.yaml": TEMPLATE.replace("=first", "=second")})
    swarm(folder, "template", "update")
    swarm(folder, *up)
    sign_in("second")
    swarm(folder, "stack", "rollback", "forge")
    sign_in("first")

    cluster.lab.kill("m1")
    cluster.manager = "m2"
    until(lambda: not cluster.swarm("m2", "node", "ls", check=False).returncode)
    swarm(folder, *up)
    sign_in("second")

    file, phrase = str(tmp_path / "backup"), "a long passphrase for the test"
    cluster.swarm("m2", "backup", "--passphrase-file=-", file, data=phrase)
    for name in ("m2", "m3"):
        cluster.lab.kill_daemon(name)
    shutil.rmtree(cluster.host("m2").state)
    cluster.lab.reboot("m2")
    address = cluster.host("m2").address
    cluster.swarm(
        "m2", "restore", "--passphrase-file=-", f"--advertise-addr={address}", file, data=phrase
    )
    cluster.swarm("w1", "rejoin", f"{address}:2377")
    swarm(folder, "restart")
    sign_in("second")
