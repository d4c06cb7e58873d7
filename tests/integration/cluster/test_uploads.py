"""A restricted user's data goes through a manager to a worker, and into real containers."""

import json
import os
import random
import sys
from pathlib import Path

import pytest

from tests.integration.access import teams


@pytest.fixture(scope="module")
def lab(tmp_path_factory):
    """A manager and two workers."""
    with teams.cluster_with_teams("upload", 1, 2, tmp_path_factory.mktemp("image")) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def alice(lab):
    """Her `swarm`, which uses the API port."""
    command = teams.user(lab, "alice", "restricted-control", teams.SHOP).command
    lab.swarm("m1", "role", "create", "images", "--action", "image.use")
    teams.grant(lab, "alice", "images", "/")
    folder = lab.lab.data / "bundle-alice"
    program = [str(Path(sys.executable).with_name("swarm")), "-H", command[command.index("-H") + 1]]
    variables = ["env", f"DOCKER_CERT_PATH={folder}", "DOCKER_TLS_VERIFY=1"]
    return teams.Caller(lab, lab.lab.outside([*variables, *program]))


def write_project(folder, **services):
    """Write a compose file, and return the command that deploys it."""
    common = {"image": teams.IMAGE, "command": "sleep 9999", "init": True, "user": "1200:1300"}
    listed = {name: common | keys for name, keys in services.items()}
    (folder / "compose.yaml").write_text(json.dumps({"services": listed, "volumes": {"new": {}}}))
    return "up", "--resolve-image", "never", "-c", str(folder / "compose.yaml")


def test_data_arrives_whole_on_the_node_that_all_its_services_can_use(lab, alice, tmp_path):
    """With owners and modes, beyond the size of secrets, and only once."""
    for name in ("data/sub", "media", "logs"):
        (tmp_path / name).mkdir(parents=True)
    content = random.Random(0).randbytes(21 * 10**6)
    (tmp_path / "data/sub/big").write_bytes(content)
    (tmp_path / "data/sub/big").chmod(0o4600)
    (tmp_path / "data/link").symlink_to("/etc/passwd")
    (tmp_path / "media/php").write_text("x")
    (tmp_path / "acme.json").write_text("{}")
    os.chown(tmp_path / "media/php", 33, 34)
    (tmp_path / "logs").chmod(0o777)
    os.chown(tmp_path / "logs", 1000, 1000)
    mounts = ["./data:/data", "./media:/media", "./logs:/logs", "./acme.json:/acme", "new:/new"]
    place = {"placement": {"constraints": ["node.hostname==w2"]}}
    up = write_project(
        tmp_path,
        app={"volumes": mounts},
        reader={"volumes": ["./media:/media:ro"], "user": "1400", "deploy": place},
    )
    assert "with 2 files, 21MB" in alice.run(*up, "--dry-run", "shop").stdout
    assert not lab.swarm("w2", "volume", "ls", "-q").stdout
    assert "Uploading ./data (21MB) to node w2" in alice(*up, "shop")
    paths = "/data /data/sub/big /data/link /media /media/php /acme /new /logs"
    assert lab.swarm(
        "m1", "exec", "shop_app", "--", "stat", "-c", "%u:%g %a", *paths.split()
    ).stdout.strip().split("\n") == [
        *("1200:1300 755", "1200:1300 600", "1200:1300 777", "1200:1300 755", "33:34 644"),
        *("1200:1300 644", "1200:1300 755", "1000:1000 777"),
    ]
    (stored,) = lab.host("w2").state.glob("**/volumes/shop_data-*/_data/sub/big")
    assert stored.read_bytes() == content
    assert json.loads((stored.parents[2] / "volume.json").read_text())["collection"] == teams.SHOP
    assert not list(stored.parents[3].glob(".uploads/*"))
    alice(*up, "--dry-run", "shop")
    alice("stack", "rm", "--wait", "shop")
    (tmp_path / "data/sub/big").write_text("newer")
    assert "Uploading" not in alice(*up, "shop")
    assert stored.read_bytes() == content


def test_empty_volume_of_a_removed_stack_is_filled(lab, tmp_path):
    """The upload goes to its node."""
    up = *write_project(tmp_path, app={"volumes": ["./data:/data"]}), "again"
    lab.swarm("m1", *up)
    lab.swarm("m1", "stack", "rm", "--wait", "again")
    (tmp_path / "data").mkdir()
    (tmp_path / "data/rows").write_text("laptop")
    lab.swarm("m1", *up)
    assert lab.swarm("m1", "exec", "again_app", "cat", "/data/rows").stdout == "laptop"


def test_nothing_is_uploaded_beyond_a_users_rights_or_for_no_node(lab, alice, tmp_path):
    """Nor is the stack deployed."""
    (tmp_path / "data").mkdir()
    (tmp_path / "data/rows").write_text("laptop")
    place = {"placement": {"constraints": ["node.hostname==none"]}}
    up = write_project(tmp_path, app={"volumes": ["./data:/data"], "deploy": place})
    assert "no node can take the data" in alice.error(*up, "none")
    assert "none_app" not in lab.swarm("m1", "service", "ls").stdout
    bob = teams.user(lab, "bob", "restricted-control", teams.BANK)
    for query in (f"node=w1&collection={teams.SHOP}", "collection=/Shared/bank"):
        answer = bob.api("POST", f"/volumes/v1/x/upload?{query}", {"Size": 1})
        assert "access denied" in answer["message"]
