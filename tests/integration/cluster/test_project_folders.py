"""A project's folders outlast changes of its mounts, the cleaning of volumes, and a loss."""

import json

import pytest

from tests.integration.backups.conftest import set_directory_target
from tests.integration.cluster.test_project_commands import _Folder


@pytest.fixture(scope="module")
def cluster(make_cluster, rootfs):
    """Two servers, with the image plain:1."""
    cluster = make_cluster("folders", 1, 1, is_formed=True)
    for host in ("m1", "w1"):
        cluster.docker(host, "import", str(rootfs), "plain:1")
    return cluster


def _change(folder, **volumes):
    """Give services other mounts, and deploy."""
    text = json.loads((path := folder.path / "compose.yaml").read_text())
    for name, mounts in volumes.items():
        text["services"][name] = text["services"]["web"] | {"volumes": mounts}
    path.write_text(json.dumps(text))
    folder.up()


def test_written_folder_is_nested_narrowed_cleaned_and_restored(cluster, tmp_path):
    """The backup is of a working copy with another name than the present one."""
    shop = _Folder(cluster, tmp_path / "shop", {"web": {"volumes": ["./site:/site"], "user": "33"}})
    (shop.path / "site").mkdir()
    (shop.path / "site/index").write_text("1")
    shop.up()
    shop.sh("web", "mkdir /site/uploads; echo -n a > /site/uploads/one")
    _change(shop, files=["./site/uploads:/files:ro", "./site/later:/later:ro"])
    shop.sh("web", "echo -n b > /site/later/two")
    assert shop.sh("files", "cat /files/one /later/two") == "ab"

    shop("down", "-vy")
    for host in ("m1", "w1"):
        cluster.docker(host, "volume", "prune", "--all", "--force")
    _change(shop, web=["./site/uploads:/uploads"])
    shop("cp", "web:/uploads/one", "copied")
    assert (shop.path / "copied").read_text() == "a"

    _change(shop, web=["./site:/site"])
    set_directory_target(cluster, tmp_path)
    shop("backup-target", "run")
    shop("volume", "backup", "./site")
    assert len(shop("volume", "backups", "-q", "./site").split()) == 2
    assert "is a part of ./site" in shop("volume", "restore", "./site/uploads", code=1)
    shop("down", "--reset-folders", "-y")
    (shop.path / "site/index").write_text("2")
    shop.up()
    assert shop.sh("files", "ls /files") == ""
    shop("volume", "restore", "./site")
    assert shop.sh("web", "cat /site/index /site/uploads/one") == "2a"
    assert shop.sh("files", "cat /files/one /later/two") == "ab"
    shop("down", "-y")


def test_down_removes_a_volume_that_names_a_device_and_leaves_its_data(cluster, tmp_path):
    """So that other options can apply."""
    (share := tmp_path / "share").mkdir()
    volumes = {"share": {"driver_opts": {"type": "none", "o": "bind", "device": str(share)}}}
    nfs = _Folder(cluster, tmp_path / "nfs", {"web": {"volumes": ["share:/x"]}}, volumes=volumes)
    nfs.up()
    nfs.sh("web", "echo -n kept > /x/row")
    assert "Removing volume nfs_share" in nfs("down", "-vy")
    assert "nfs_share" not in nfs("volume", "ls", "--all-nodes")
    assert (share / "row").read_text() == "kept"
