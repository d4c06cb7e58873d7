"""A stack from git is handed to a team on one server, with real builds and containers."""

import pytest

from tests.support.gitcluster import DOCKERFILE, run_git_lab

pytestmark = pytest.mark.integration

HOST, TEAM = "shop.example.com", "/Shared/team"
COMPOSE = """
services:
  web:
    build: .
    environment: {KEY: "${KEY}"}
    volumes: ["data:/data"]
    deploy:
      labels: {swarm.route: "shop.example.com:8000"}
      update_config: {monitor: 1ms}
volumes: {data: }
x-generate: {KEY: }
"""


def test_team_builds_and_serves_a_moved_stack(tmp_path):
    """The builder still has the image's name in the former collection."""
    with run_git_lab("gitm", 1, 0) as cluster:

        def admin(*arguments):
            return cluster.swarm("m1", *arguments).stdout

        def alice(*arguments):
            done = cluster.as_user(tmp_path / "alice", *arguments)
            assert done.returncode == 0, done.stderr
            return done.stdout

        def read_data():
            return admin("exec", "shop_web", "sh", "-c", "cat /data/row; echo $KEY")

        repository = cluster.create_repository("shop")
        files = {"compose.yml": COMPOSE, "Dockerfile": f"{DOCKERFILE}VOLUME /cache\n"}
        repository.commit(files | {"page": "one"})
        follow = ("follow", "shop", "--git", repository.url, "--interval", "1h")
        cluster.stack(*follow)
        admin("exec", "shop_web", "sh", "-c", "echo tea > /data/row")
        admin("collection", "create", TEAM)
        admin("user", "create", "alice")
        admin(
            *f"grant create --subject alice --role restricted-control --collection {TEAM}".split()
        )
        admin("client", "create", "alice", "--user", "alice", "-o", str(tmp_path / "alice"))
        containers, data = admin("container", "ls", "-q"), read_data()

        assert "Gains access:  alice (restricted-control)" in cluster.stack("move", "shop", TEAM)
        assert admin("container", "ls", "-q") == containers
        volumes = alice("volume", "ls", "-q").split()
        assert (len(volumes), "shop_data" in volumes) == (2, True)
        assert cluster.get("m1", f"https://{HOST}/") == (200, "one")

        repository.commit({"page": "two"})
        alice("stack", "redeploy", "shop")
        cluster.await_page(HOST, "two")
        alice("stack", "rollback", "shop")
        cluster.await_page(HOST, "one")
        assert cluster.docker("m1", "service", "update", "--force", "shop_web").returncode == 0
        assert read_data() == data

        alice("stack", "rm", "--wait", "shop")
        alice("stack", *follow)
        assert (cluster.source("shop")["Collection"], read_data()) == (TEAM, data)
