"""A context turns to another manager when its own is gone."""

import os
import shlex
import subprocess
import sys
from pathlib import Path

import pytest

from tests.integration.cluster.conftest import _eventually as until

_PROGRAM = str(Path(sys.executable).with_name("swarm"))


@pytest.fixture
def cluster(make_cluster):
    """Three managers that are not joined yet, and `w1` as a laptop outside the cluster."""
    return make_cluster("turning", 3, 1, is_formed=False)


@pytest.fixture
def laptop(cluster, tmp_path):
    """Runs `swarm`. Its `ssh` leads to the daemon of the host that `routes/ADDRESS` names."""
    (routes := tmp_path / "routes").mkdir()
    for name in ("m1", "m2", "m3"):
        (routes / cluster.host(name).address).write_text(str(cluster.host(name).socket))
    (ssh := tmp_path / "ssh").write_text(
        '#!/bin/sh\nwhile [ "$1" != -- ]; do shift; done\n'
        f"socket=$(cat {shlex.quote(str(routes))}/$2) || exit 255\n"
        f'exec {_PROGRAM} -H "unix://$socket" system dial-stdio\n'
    )
    ssh.chmod(0o755)
    config = cluster.lab.data / "laptop"
    variables = {"DOCKER_CONFIG": str(config), "PATH": f"{tmp_path}:{os.environ['PATH']}"}

    def run(*words, code=0):
        plain = ["env", "-u", "SWARM_HOST", "-u", "DOCKER_HOST", _PROGRAM, *words]
        done = subprocess.run(
            cluster.host("w1").enter(plain) if "tls" in words[1:2] else plain,
            env=os.environ | variables,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=120,
            check=False,
        )
        assert done.returncode == code, done.stdout
        return done.stdout

    run.routes = routes
    return run


def test_only_commands_for_the_cluster_turn(cluster, laptop):
    """Over TLS and SSH, to managers that have joined later, and never to another cluster."""
    first = cluster.host("m1")
    cluster.swarm("m1", "init", "--advertise-addr", first.address)
    laptop("-H", f"unix://{first.socket}", "client", "create", "ann", "--context", "tls")
    laptop("context", "create", "ssh", "--host", f"ssh://root@{first.address}")
    for name in ("m2", "m3"):
        cluster.join(name, "m1", cluster.tokens("m1")["Manager"])
    # A public address that leads to a stranger is tried first.
    cluster.swarm("w1", "init", "--advertise-addr", cluster.host("w1").address)
    stranger = f"--label-add=swarm.public-address={cluster.host('w1').address}"
    (laptop.routes / cluster.host("w1").address).write_text(str(cluster.host("w1").socket))
    cluster.swarm("m1", "node", "update", stranger, "m2")
    assert "IP addresses" in laptop("-c", "ssh", "node", "update", f"{stranger}x", "m2", code=1)
    for context in ("tls", "ssh"):
        assert "warning" not in laptop("-c", context, "node", "ls")

    cluster.lab.kill("m1")
    (laptop.routes / first.address).unlink()
    until(lambda: cluster.nodes("m2")["m1"]["Status"]["State"] == "down")
    for context in ("tls", "ssh"):
        said = laptop("-c", context, "secret", "create", context, __file__)
        assert "no manager answers at" in said
        assert "own node" in laptop("-c", context, "node", "inspect", "self", code=1)
        laptop("-c", context, "volume", "create", "--node=m3", context)
    assert "Cannot connect" in laptop("-c", "ssh", "volume", "create", "lost", code=1)
    assert cluster.swarm("m3", "secret", "ls", "--format={{.Name}}").stdout.split() == [
        "ssh",
        "tls",
    ]
    volumes = [cluster.swarm(name, "volume", "ls", "-q").stdout.split() for name in ("m2", "m3")]
    assert volumes == [[], ["ssh", "tls"]]
