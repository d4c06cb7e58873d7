"""`swarm up` with real containers. `tests/long/peers` compares many more projects with Compose."""

import json

import pytest

from lab.image import make_web_archive
from lab.lab import Lab
from tests.integration.cluster.conftest import Cluster, _eventually
from tests.support.labnames import own_name, remove_leftovers


@pytest.fixture(scope="module")
def lab(tmp_path_factory):
    """A single server."""
    remove_leftovers()
    cluster = Cluster(own_name("up"), 1, 0, is_formed=True)
    make_web_archive(archive := tmp_path_factory.mktemp("image") / "web.tar")
    cluster.docker("m1", "load", "-i", archive)
    yield cluster
    Lab(cluster.lab.name).down()


def write_project(folder, **services):
    """Write a compose file, and return the options that deploy it."""
    common = {"image": "web:1", "deploy": {"update_config": {"monitor": "1ms"}}}
    folder.mkdir(exist_ok=True)
    listed = {name: common | keys for name, keys in services.items()}
    (folder / "compose.yaml").write_text(json.dumps({"services": listed}))
    return "--resolve-image", "never", "-c", str(folder / "compose.yaml")


def await_text(lab, service, *paths, text):
    """Wait until a task of a service has a text in some files."""
    command = ("m1", "exec", service, "cat", *paths)
    _eventually(lambda: lab.swarm(*command, check=False).stdout == text, what=text)


def test_files_follow_the_revision_and_data_stays(lab, tmp_path):
    """Through an edit, a rollback and a removal; the stack is named after its folder."""
    folder, mounts = tmp_path / "My Shop", ["./page:/page", "./data:/data"]
    options = write_project(folder, web={"volumes": mounts, "ports": ["8090:80"]})
    (folder / "data").mkdir()
    (folder / "data/rows").write_text("seed")
    (folder / "page").write_text("one ")
    plan = lab.swarm("m1", "up", "--dry-run", *options, check=False)
    assert (plan.returncode, "mount ./page: writable files" in plan.stdout) == (2, True)
    assert f"available at {lab.host('m1').address}:8090" in lab.swarm("m1", "up", *options).stdout
    lab.swarm("m1", "exec", "myshop_web", "sh", "-c", "printf +row >> /data/rows")
    lab.swarm("m1", "up", "--dry-run", *options)
    (folder / "page").write_text("two ")
    lab.swarm("m1", "stack", "deploy", "-d", *options, "myshop")
    await_text(lab, "myshop_web", "/page", "/data/rows", text="two seed+row")
    lab.swarm("m1", "stack", "rollback", "-d", "myshop")
    await_text(lab, "myshop_web", "/page", "/data/rows", text="one seed+row")
    lab.swarm("m1", "stack", "rm", "--wait", "myshop")
    lab.swarm("m1", "up", "-d", *options)
    await_text(lab, "myshop_web", "/page", "/data/rows", text="two seed+row")
    lab.swarm("m1", "stack", "rm", "--wait", "myshop")
    (volume,) = lab.swarm("m1", "volume", "ls", "-q", "-f", "name=data").stdout.split()
    _eventually(lambda: not lab.swarm("m1", "volume", "rm", volume, check=False).returncode)
    lab.swarm("m1", "up", "-d", *options)
    await_text(lab, "myshop_web", "/data/rows", text="seed")


def test_stack_of_the_other_meaning_needs_a_confirmation_and_keeps_its_data(lab, tmp_path):
    """Its data folder is on the node."""
    options = *write_project(tmp_path, web={"volumes": ["./data:/data"]}), "old"
    (tmp_path / "data").mkdir()
    lab.swarm("m1", "stack", "deploy", "--wait", *options)
    refused = lab.swarm("m1", "up", *options, check=False)
    assert (refused.returncode, "confirm with --yes" in refused.stderr) == (1, True)
    assert "stays a bind mount" in lab.swarm("m1", "up", *options, data="y\n").stdout
    lab.swarm("m1", "exec", "old_web", "touch", "/data/row")
    assert (tmp_path / "data/row").exists()


def test_all_problems_come_in_one_answer_before_a_build(lab, tmp_path):
    """Those of the file, of its mounts and of the cluster."""
    options = write_project(
        tmp_path,
        app={"build": ".", "image": "unbuilt:1", "ports": ["2377:80"]},
        side={"network_mode": "service:app", "volumes": ["./none.conf:/a.conf"]},
    )
    done = lab.swarm("m1", "up", "--build", *options, "bad", check=False)
    causes = ("network_mode", "none.conf: the project has no such file", "2377/tcp is reserved")
    assert [cause for cause in causes if cause not in done.stderr] == []
    assert (done.returncode, "Dockerfile" in done.stderr) == (1, False)
