"""Signing in at real managers, with `swarm`, the stock client and curl on another machine."""

import json
import subprocess
import time
import zipfile

import pytest

from lab.image import make_rootfs_tar
from lab.lab import Lab
from tests.support.labnames import own_name

pytestmark = pytest.mark.integration
PASSWORD = "correct horse battery"


class Site:
    """Two managers and a worker, with the HTTPS port open."""

    def __init__(self, lab):
        self.lab = lab
        self.home = lab.data / "home"
        self.home.mkdir()

    def sh(self, host, script, *, data="", check=True):
        """Run a script on a host as its administrator, in a shared directory."""
        found = self.lab.host(host)
        done = subprocess.run(
            found.enter(["sh", "-ec", f"cd {self.home}\n{script}"]),
            env={**found.environment, "DOCKER_CONFIG": str(self.home / "docker")},
            input=data,
            capture_output=True,
            text=True,
            timeout=120,
            check=False,
        )
        assert not check or done.returncode == 0, f"{script}: {done.stdout}{done.stderr}"
        return done

    def remote(self, script, **options):
        """Run a script on the worker's machine, without access to a daemon's socket."""
        return self.sh("w1", f"unset DOCKER_HOST\n{script}", **options)

    def succeeded(self, script):
        """Return the result of `remote`; None if the script has failed."""
        done = self.remote(script, check=False)
        return None if done.returncode else done

    def web(self, manager="m1"):
        """Return what `web inspect` says."""
        return json.loads(self.sh(manager, "swarm web inspect --format '{{json .}}'").stdout)

    def log_in(self, user, manager="m2", **more):
        """Create a context with the user's name."""
        fingerprint = self.web(manager)["Fingerprint"]
        options = f"--name {user} -u {user} --password-stdin --fingerprint {fingerprint}"
        return self.remote(
            f"swarm context login https://{manager}:8443 {options}", data=PASSWORD, **more
        )

    def add_user(self, name):
        """Create a user with the password."""
        self.sh("m1", f"swarm user create {name} --password-stdin", data=PASSWORD)

    def is_open(self, host):
        """Tell whether a host answers on the port."""
        script = f"curl -fsk --noproxy '*' -m 20 https://{host}:8443/signin/v1"
        return self.sh(host, script, check=False).returncode == 0


def eventually(condition):
    """Wait until a condition holds."""
    deadline = time.monotonic() + 90
    while not (result := condition()):
        assert time.monotonic() < deadline
        time.sleep(0.1)
    return result


@pytest.fixture(scope="module")
def site():
    """One lab for all tests."""
    lab = Lab(own_name("si"))
    try:
        lab.up(2, 1, is_formed=True)
        site = Site(lab)
        # On a busy machine, no node may count as down.
        site.sh("m1", "swarm update --dispatcher-heartbeat 20s")
        assert not site.is_open("m1")
        eventually(
            lambda: site.sh("m2", "swarm web enable --port 8443", check=False).returncode == 0
        )
        eventually(lambda: site.is_open("m1") and site.is_open("m2"))
        yield site
    finally:
        Lab(lab.name).down()


@pytest.mark.capability("signing in")
def test_login_gives_a_context_for_docker_with_the_users_rights(site):
    """The sign-in goes through a follower; logging out revokes the certificate."""
    site.add_user("alice")
    login = "swarm context login https://m2:8443 -u alice --password-stdin"
    untrusted = site.remote(login, data=PASSWORD, check=False)
    assert "is not trusted: specify its fingerprint" in untrusted.stderr
    wrong = site.remote(f"{login} --fingerprint sha256:{'0' * 64}", data=PASSWORD, check=False)
    assert "another swarm" in wrong.stderr
    assert "session.create" not in site.sh("m1", "swarm audit --user alice").stdout

    site.log_in("alice")
    site.remote("echo word | docker --context alice secret create alices -")
    site.sh("m1", "echo word | swarm secret create hidden -")
    assert site.remote("swarm -c alice secret ls --format '{{.Name}}'").stdout == "alices\n"
    denied = site.remote("docker --context alice swarm update --task-history-limit 1", check=False)
    assert "alice lacks the permission swarm.update" in denied.stderr

    # The second sign-in remembers the CA, and replaces the first certificate.
    site.remote(f"{login} --name alice", data=PASSWORD)
    assert len(site.remote("swarm -c alice client ls -q").stdout.split()) == 1
    eventually(lambda: "session.create" in site.sh("m1", "swarm audit --user alice").stdout)
    audit = site.sh("m1", "swarm audit --format json").stdout
    site.remote("swarm context logout alice")
    assert "alice" not in site.sh("m1", "swarm client ls; swarm token ls; swarm context ls").stdout
    for name in ("m1", "m2"):
        assert PASSWORD not in site.lab.host(name).log.read_text() + audit


def test_token_and_bundles_reach_a_task_on_a_worker(site):
    """Builds, exec and logs pass the port, by a token and by a downloaded certificate."""
    site.add_user("bob")
    make_rootfs_tar(site.home / "rootfs.tar")
    (site.home / "app").mkdir()
    (site.home / "app/Dockerfile").write_text("FROM scratch\nADD rootfs.tar /\n")
    (site.home / "rootfs.tar").rename(site.home / "app/rootfs.tar")
    site.sh("m1", "swarm grant create --subject bob --role full-control --collection /")
    site.sh("m1", "swarm client create bob-laptop --user bob -o laptop")
    token = site.remote(". laptop/env.sh; swarm token create ci").stdout
    (site.home / "ci").mkdir()
    (site.home / "ci/ca.pem").write_bytes((site.home / "laptop/ca.pem").read_bytes())
    (site.home / "token").write_text(token)
    with_token = "export SWARM_HOST=https://m2:8443 SWARM_CERT_PATH=ci SWARM_TOKEN=$(cat token)\n"
    site.remote(f"""{with_token}
        swarm build -q -t bobs:1 app
        swarm service create -q --name bobs --constraint node.role==worker --stop-grace-period 0s \\
            bobs:1 sh -c 'echo started; exec sleep 3600'""")
    assert site.remote(f"{with_token} echo hello | swarm exec -i bobs -- cat").stdout == "hello\n"

    site.remote("""curl -fsS --noproxy '*' --cacert ci/ca.pem -X POST -o bundle.zip \\
        -H "Authorization: Bearer $(cat token)" https://m2:8443/clients/v1/bundle""")
    with zipfile.ZipFile(site.home / "bundle.zip") as archive:
        assert sorted(archive.namelist()) == ["ca.pem", "cert.pem", "env.sh", "key.pem"]
        archive.extractall(site.home / "a bundle")
    logs = "cd 'a bundle'; . ./env.sh; echo $DOCKER_HOST; docker service logs --raw bobs"
    expected = f"tcp://{site.lab.host('m2').address}:8443\nstarted\n"
    eventually(lambda: site.remote(logs).stdout == expected)

    site.remote(f"{with_token} swarm service rm bobs; swarm token rm ci")
    eventually(lambda: "was revoked" in site.remote(logs, check=False).stderr)


def test_nothing_else_can_take_the_port(site):
    """Nor can the port move to that of a service, a container or the cluster."""
    make_rootfs_tar(site.home / "plain.tar")
    for name in ("m1", "m2"):  # Either may lead.
        site.sh(name, "docker import plain.tar plain:1; docker run -dp 9444:80 plain:1 sleep 999")
    create = "swarm service create -d --replicas 0 --no-resolve-image"
    site.sh("m1", f"{create} --name shop -p 9443:80 plain:1")
    for script, message in {
        f"{create} -p 8443:80 plain:1": "reserved for the managers' HTTPS port",
        "docker run -p 8443:80 plain:1 true": "8443",
        "swarm web enable --port 9443": "published by service shop",
        "swarm web enable --port 9444": "published by a standalone container",
        "swarm web enable --port 2378": "reserved for the swarm managers",
    }.items():
        done = site.sh("m1", script, check=False)
        assert (done.returncode != 0, message in done.stderr) == (True, True), done.stderr
    assert site.web()["Port"] == 8443


def test_firewall_that_blocks_the_port_is_reported(site):
    """`web enable` on another manager and the doctor say so, until the printed rule is added."""
    rules = "iif lo accept; ct state established accept; tcp dport 2377-2378 accept"
    chain = f"chain input {{ type filter hook input priority 0; policy drop; {rules}; }}"
    script = "swarm doctor --node || true"
    site.sh("m2", "nft -f -", data=f"table inet host {{\n{chain}\n}}\n")
    try:
        remedy = "Add tcp dport { 8443 } accept"
        eventually(lambda: remedy in site.sh("m1", "swarm web enable").stdout)
        assert [bool(row["Warning"]) for row in site.web()["Managers"]] == [False, True]
        assert "blocks TCP port 8443" in site.sh("m2", script).stdout
        site.sh("m2", "nft add rule inet host input tcp dport 8443 accept")
        eventually(lambda: "Warning" not in site.sh("m1", "swarm web inspect").stdout)
        assert "blocks TCP port" not in site.sh("m2", script).stdout
    finally:
        site.sh("m2", "nft delete table inet host")


def test_port_follows_roles_restarts_and_ca_rotation(site):
    """A manager whose port is in use says so, and opens it once it is free."""
    site.add_user("carol")
    make_rootfs_tar(site.home / "busy.tar")
    site.sh(
        "w1", "docker import busy.tar busy:1; docker run -d --name busy -p 8443:80 busy:1 sleep 999"
    )
    site.sh("m1", "swarm node promote w1")
    eventually(lambda: "standalone container" in json.dumps(site.web()["Managers"]))
    assert "HTTPS port is not open" in site.sh("w1", "docker info").stderr
    site.sh("w1", "docker rm -f busy")
    eventually(lambda: site.is_open("w1"))

    site.lab.host("m2").kill_daemon("TERM")
    site.lab.host("m2").start_daemon()
    eventually(lambda: site.is_open("m2"))
    # The port opens before the leader counts m2 as reachable again, which the demotion needs.
    eventually(lambda: site.sh("m1", "swarm node demote w1", check=False).returncode == 0)
    eventually(lambda: not site.is_open("w1"))

    before = site.web()["Fingerprint"]
    site.sh("m1", "swarm ca --rotate --quiet")
    eventually(lambda: site.web()["Fingerprint"] != before)
    # Each manager renews its certificate by itself, and then drops the former root.
    eventually(lambda: site.log_in("carol", "m1", check=False).returncode == 0)
    secrets = "docker --context carol secret ls -q"
    assert eventually(lambda: site.succeeded(secrets)).stdout == ""


def test_restored_swarm_has_the_port_and_passwords_but_no_tokens(site):
    """A token may have been revoked after the backup. This test ends the lab, so it is the last."""
    site.add_user("dora")
    site.sh("m1", "swarm token create old --user dora")
    site.sh("m1", "swarm backup --passphrase-file - dora.backup", data=PASSWORD)
    eventually(lambda: site.sh("w1", "swarm leave --force", check=False).returncode == 0)
    for name in ("m1", "m2"):
        site.lab.host(name).kill_daemon()
    site.sh("w1", "swarm restore --passphrase-file - dora.backup", data=PASSWORD)
    eventually(lambda: site.is_open("w1"))
    assert site.sh("w1", "swarm token ls -q").stdout == ""
    site.log_in("dora", "w1")
