"""oras from conda-forge against the built-in registry."""

import json
import os
import shutil

import pytest

from tests.integration.registry.site import PASSWORD, registry_site, small_image
from tests.long.machines.environments import conda_program

pytestmark = pytest.mark.skipif(
    shutil.which("micromamba") is None, reason="micromamba is needed to install oras"
)


def test_oras_pushes_attaches_copies_and_deletes():
    """It signs in at one manager's token server, and uses the referrers API."""
    program = conda_program("oras")
    with registry_site("po", 1, 0) as site:
        data, host = site.cluster.lab.data, site.host()
        env = {"PATH": os.environ["PATH"], "HOME": str(data), "SSL_CERT_FILE": str(site.ca)}

        def oras(*arguments, stdin=None):
            done = site.run("env", "-C", data, program, *arguments, data=stdin, env=env)
            assert done.returncode == 0, done.stderr
            return done.stdout

        oras("login", host, "-u", "alice", "--password-stdin", stdin=PASSWORD)
        (data / "chart.tgz").write_bytes(content := os.urandom(3_000_000))
        (data / "note.txt").write_text("reviewed")
        oras("push", f"{host}/ops/chart:1,latest", "--artifact-type", "text/x-chart", "chart.tgz")
        oras("attach", f"{host}/ops/chart:1", "--artifact-type", "text/x-note", "note.txt")
        oras("cp", "--recursive", f"{host}/ops/chart:1", f"{host}/alice/chart:copy")
        found = json.loads(oras("discover", "--format", "json", f"{host}/alice/chart:copy"))
        entries = found.get("referrers") or found["manifests"]  # The key before version 1.3.
        assert [entry["artifactType"] for entry in entries] == ["text/x-note"]
        oras("pull", "-o", "out", f"{host}/alice/chart:copy")
        assert (data / "out/chart.tgz").read_bytes() == content
        site.alice.push("ops/chart", small_image("image"), "image")
        oras("tag", f"{host}/ops/chart:image", "other")
        assert oras("repo", "tags", f"{host}/ops/chart").split() == [
            "1",
            "image",
            "latest",
            "other",
        ]
        assert oras("repo", "ls", host).split() == ["alice/chart", "ops/chart"]
        oras("manifest", "delete", "--force", f"{host}/alice/chart:copy")
        assert site.alice.tags("alice/chart") == []
        refused = site.swarm("service", "create", "-d", "ops/chart:1", check=False)
        assert "not a container image" in refused.stderr
