"""The table of a project's paths: what outlives a stack, and what a deployment may change."""

import shutil

import pytest
from msgspec.structs import replace

from manager.store.stacks import folders
from manager.store.stacks.revisions import revisions_of
from proto.errors import InvalidError
from proto.levels import PREVIOUS_LEVEL
from proto.objects import LeftProject
from stack.project import planning
from tests.support.projectcluster import Cluster, write_file

FILES = {"site/index": "1", "data/rows": "outdated"}
DATABASE = "/var/lib/postgresql/data"


@pytest.fixture
async def cluster(tmp_path):
    """A project with pages and data."""
    return await Cluster.start(tmp_path, FILES)


def list_specs(cluster):
    """Return the services' specs."""
    return {row.id: row.spec for row in cluster.world.view.services}


@pytest.mark.parametrize("goes_down", [False, True])
@pytest.mark.parametrize("name", ["site", "data"])
async def test_renamed_folder_keeps_its_data_once_the_file_says_so(cluster, name, goes_down):
    """Its former path is then free for another folder."""
    await cluster.up({"app": [f"./{name}:/x"]})
    await cluster.write("app", "/x/own", "kept")
    if goes_down:
        await cluster.down()
    (cluster.project / name).rename(cluster.project / "moved")
    with pytest.raises(InvalidError, match=f"set `x-mounts: {{./moved: ./{name}}}`"):
        await cluster.up({"app": ["./moved:/x"]})
    write_file(cluster.project / "moved/index", "2")
    choices = {"./moved": f"./{name}"}
    await cluster.up({"app": ["./moved:/x"]}, choices=choices)
    seen = cluster.look("app", "/x")
    assert (seen["own"], seen.get("index")) == ("kept", "2" if name == "site" else None)
    specs = list_specs(cluster)
    for again in (choices, {}):
        await cluster.up({"app": ["./moved:/x"]}, choices=again)
        assert list_specs(cluster) == specs
    await cluster.up({"app": ["./moved:/x", f"./{name}:/y"]}, choices=choices)
    assert (cluster.look("app", "/x"), cluster.look("app", "/y")) == (seen, {})


@pytest.mark.parametrize("goes_down", [False, True])
@pytest.mark.parametrize(
    ("name", "choice"), [("data", "writable"), ("site", "volume"), ("site", "files")]
)
async def test_another_kind_is_refused_with_a_way_to_keep_both(cluster, name, choice, goes_down):
    """The new volume or files would lack what tasks have written."""
    await cluster.up({"app": [f"./{name}:/x"]})
    await cluster.write("app", "/x/own", "kept")
    if goes_down:
        await cluster.down()
    with pytest.raises(InvalidError, match=r"keep both that data and your edits.*swarm cp"):
        await cluster.up({"app": [f"./{name}:/x"]}, choices={name: choice})


@pytest.mark.parametrize("goes_down", [False, True])
async def test_dropped_folder_is_asked_about_once_and_another_profile_never(cluster, goes_down):
    """The folder has its data again when it is mounted again."""
    await cluster.up({"app": ["./data:/x"], "tools": ["./site:/y"]})
    await cluster.write("app", "/x/rows", "current")
    await cluster.write("tools", "/y/own", "kept")
    if goes_down:
        await cluster.down()
    for count in (1, 0):
        await cluster.up({"app": []})
        assert ["./data stays in volume" in text for text in cluster.questions] == [True] * count
    await cluster.up({"app": ["./data:/x:ro"]})
    assert cluster.look("app", "/x") == {"rows": "current"}


async def test_file_inside_data_needs_a_choice(cluster):
    """Nobody knows whether tasks have changed it."""
    await cluster.up({"app": ["./data:/x"]})
    await cluster.write("app", "/x/rows", "current")
    services = {"app": ["./data:/x"], "reader": ["./data/rows:/rows:ro"]}
    with pytest.raises(InvalidError, match=r"inside the data of \./data"):
        await cluster.up(services)
    await cluster.up(services, choices={"data/rows": "volume"})
    assert cluster.look("reader", "/rows") == {".": "current"}


async def test_service_of_another_profile_must_get_a_new_volume_too(cluster):
    """A backup would otherwise lack the database."""
    backup, db = {"backup": ["./data:/source:ro"]}, {"db": [f"./data/db:{DATABASE}"]}
    await cluster.up(backup)
    with pytest.raises(InvalidError, match=r"shop_backup mounts \./data, and would not see"):
        await cluster.up(db)
    await cluster.up(backup | db)
    await cluster.write("db", f"{DATABASE}/orders", "1")
    assert cluster.look("backup", "/source") == {"rows": "outdated", "db/orders": "1"}


async def test_running_service_of_an_earlier_release_stays_without_a_database(cluster, monkeypatch):
    """That release has stored no uses, and has left such a folder out."""
    services = {"app": [".:/app"], "db": [f"./data:{DATABASE}", ".:/all:ro"]}

    def set_level(level):
        return cluster.world.store.update(
            lambda tx: tx.update(replace(tx.cluster, feature_level=level))
        )

    present = cluster.world.view.feature_level
    with monkeypatch.context() as patch:
        left_out = {str(cluster.project / "data"): {"app", "db"}}
        patch.setattr(planning._Planner, "_find_databases", lambda _: left_out)
        await set_level(PREVIOUS_LEVEL)
        await cluster.up(services)
    assert not any(row.uses for row in revisions_of(cluster.world.view, "shop")[0].project.mounts)
    await set_level(present)
    specs = list_specs(cluster)
    plan = await cluster.up(services)
    assert (list_specs(cluster), "db does not see it" in plan.warnings[-1]) == (specs, True)
    await cluster.down()
    await cluster.up(services)
    assert cluster.look("app", "/app/data") == {"rows": "outdated"}
    assert not await cluster.write("app", "/app/data/rows", "second writer")


@pytest.mark.parametrize(
    ("ignored", "is_kept"), [({"local"}, True), ({"local", "index"}, False), (set(), False)]
)
async def test_ignored_files_outlast_a_fresh_clone(cluster, ignored, is_kept):
    """Until then the copy is no data, and a build's output never is."""
    write_file(cluster.project / "site/local", "settings")
    more = {"ignored": ignored, "order": "start-first"}
    await cluster.up({"app": ["./site:/x"]}, **more)
    assert not cluster.describe().copies
    (cluster.project / "site/local").unlink()
    await cluster.up({"app": ["./site:/x"]}, **more)
    await cluster.down()
    await cluster.up({"app": ["./site:/x"]}, **more)
    assert ("local" in cluster.look("app", "/x"), bool(cluster.describe().copies)) == (is_kept,) * 2


async def test_key_in_a_part_of_a_copy_stays_in_memory(cluster):
    """The folder around it is no longer mounted."""
    write_file(cluster.project / "site/tls/a.key", "PRIVATE")
    await cluster.up({"app": ["./site:/x"]})
    await cluster.write("app", "/x/tls/own", "kept")
    await cluster.up(
        {"app": ["./site/tls:/tls"], "all": [".:/all:ro"], "one": ["./site/tls/a.key:/k"]}
    )
    assert cluster.look("app", "/tls") == {"a.key": "PRIVATE", "own": "kept"}
    assert (
        cluster.look("all", "/all/site/tls/a.key") == cluster.look("one", "/k") == {".": "PRIVATE"}
    )
    assert {path.read_text() for path in cluster.volumes.rglob("a.key")} == {""}


async def test_written_folder_stays_when_the_project_loses_it(cluster):
    """It is inside another mount."""
    await cluster.up({"app": [".:/app", "./site:/site"]})
    await cluster.write("app", "/site/own", "kept")
    shutil.rmtree(cluster.project / "site")
    await cluster.up({"app": [".:/app"]})
    assert cluster.look("app", "/app/site") == {"own": "kept"}


async def test_copy_that_comes_back_from_the_trash_is_used_again(cluster):
    """The project was edited and deployed meanwhile."""
    await cluster.up({"app": ["./site:/x"]})
    await cluster.write("app", "/x/own", "kept")
    await cluster.down()
    await cluster.lose_volumes()
    write_file(cluster.project / "site/index", "2")
    await cluster.up({"app": ["./site:/x"]})
    shutil.copytree(cluster.root / "backups", cluster.volumes, dirs_exist_ok=True)
    await cluster.report()
    await cluster.up({"app": ["./site:/x"]})
    assert cluster.look("app", "/x") == {"index": "2", "own": "kept"}


async def test_folders_on_two_nodes_cannot_be_mounted_together(cluster):
    """The task would wait for ever."""
    services = {"a": ["./data:/x"], "b": ["./logs:/y"]}
    plan = await cluster.up(services)
    await cluster.down()
    await cluster.remove(plan.mounts[1].volume)
    await cluster.world.fill("w2", plan.mounts[1].volume)
    with pytest.raises(InvalidError, match="shop_c: its tasks would be waiting"):
        await cluster.up({"c": ["./data:/x", "./logs:/y"]}, node="")


async def test_table_without_data_is_forgotten(cluster, monkeypatch):
    """The next stack of that name guesses again, and the limit drops such a table first."""
    await cluster.up({"app": ["./data:/x"]})
    await cluster.down()
    (row,) = cluster.describe().mounts
    await cluster.remove(row.volume)
    assert not cluster.describe().mounts

    def rename(tx):
        old = next(iter(tx.table(LeftProject)))
        tx.delete(LeftProject, old.id)
        tx.create(LeftProject("/ other", stack="other", mounts=old.mounts))

    await cluster.world.store.update(rename)
    monkeypatch.setattr(folders, "LEFT_PROJECTS_MAX", 1)
    await cluster.up({"app": ["./site:/x"]})
    await cluster.down()
    assert [row.stack for row in cluster.world.view.table(LeftProject)] == ["shop"]
