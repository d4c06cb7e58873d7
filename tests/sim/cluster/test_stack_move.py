"""A stack is handed to another collection with its data, and no task is replaced."""

import json
from pathlib import Path

import pytest

from proto.objects import BackupSet, LocalVolume, ReplicatedVolume, ownership_of
from proto.objects.backups import CLUSTER_SET_ID
from tests.support.mockregistry import layer

from .client import run_command
from .cluster import open_cluster
from .models.imagestore import install_store
from .play import Player

OLD, NEW = "/Shared/old", "/Shared/new"
_GRANTS = {"olga": [OLD], "nina": [NEW], "boss": [OLD, NEW]}


class Shop:
    """Olga's stack `shop`. Nina has the new collection, and Boss both."""

    def __init__(self, cluster):
        self.cluster, self.folder = cluster, cluster.root / "shop"
        self.folder.mkdir()
        for path in (OLD, NEW):
            self.admin(f"collection create {path}")
        for user, paths in _GRANTS.items():
            self.admin(f"user create {user}")
            self.admin(f"client create {user} --user {user} -o {cluster.root / user}")
            for path in paths:
                self.admin(
                    f"grant create --subject {user} --role restricted-control --collection {path}"
                )
        (archive := self.folder / "image.tar").write_bytes(layer({"shop": b""}))
        self.admin(f"""image import -c 'CMD ["/web"]' {archive} shop:1""")
        self.admin(f"image move --collection {OLD} shop:1")
        self.admin("image publish shop:1")
        self.admin(f"domain assign example.com {OLD}")
        self.require("olga", f"stack env set --collection {OLD} shop TITLE=Tea")
        for version in (1, 2):
            self.require("olga", f"{self.up(version)} --collection {OLD}")
        for task in cluster.list_running("shop_db"):
            for mount in task.config.mounts:
                if Path(mount.source).is_dir():
                    Path(mount.source, "row").write_text("data")
        cluster.wait(15)

    def up(self, version=2):
        """Return the command that deploys a version."""
        environment = {"PW": "${PW}", "TITLE": "${TITLE:?}", "VERSION": version}
        db = {"image": "shop:1", "environment": environment, "volumes": ["rows:/rows", "/cache"]}
        web = {"image": "shop:1", "deploy": {"labels": {"swarm.route": "shop.example.com:80"}}}
        file = {"services": {"db": db, "web": web}, "volumes": {"rows": {}}}
        (self.folder / "compose.yaml").write_text(json.dumps(file | {"x-generate": {"PW": None}}))
        return f"up -p shop -c {self.folder}/compose.yaml"

    def admin(self, line):
        """Run a command on the first manager's socket."""
        return self.cluster.require("n1", line)

    def run(self, user, line, host="n1"):
        """Run a user's command."""
        cluster = self.cluster
        return run_command(cluster.loop, cluster.hosts[host], line, cluster.root / user, "")

    def require(self, user, line, host="n1"):
        """Return all that a successful command has printed."""
        outcome = self.run(user, line, host)
        assert outcome.code == 0, outcome
        return outcome.output + outcome.errors

    def list_volumes(self):
        """Return the cluster's rows of its volumes."""
        return [row for row in self.cluster.committed.table(LocalVolume) if "shop_" in row.name]

    def check_moved(self):
        """The nodes have the volumes in the new collection, and a new task gets their data."""
        view = self.cluster.committed
        rows = self.list_volumes()
        assert [(row.collection, row.moved_from) for row in rows] == [(NEW, ())] * 2
        assert {ownership_of(row.spec.task).kept_volumes for row in view.spec_versions} == {()}
        for row in rows:
            node = view.nodes.get(row.node_id).name
            assert (
                json.loads(self.cluster.require(node, f"volume inspect {row.name}"))[0][
                    "Collection"
                ]
                == NEW
            )
        self.require("nina", "service update --force shop_db")
        self.check_data()

    def check_data(self):
        """The database has both volumes."""
        (task,) = self.cluster.list_running("shop_db")
        assert sum(Path(mount.source, "row").is_file() for mount in task.config.mounts) == 2


@pytest.fixture
def shop(request):
    """One manager and two workers, unless a test names another cluster."""
    with open_cluster(1) as cluster:
        Player(cluster).perform(f"cluster {getattr(request, 'param', '1 2')} grant")
        with install_store(cluster):
            yield Shop(cluster)


@pytest.mark.parametrize("shop", ["1 0", "1 2"], indirect=True)
def test_stack_moves_without_a_restart(shop):
    """The new team deploys and rolls back, and the former one sees nothing."""
    cluster, password = shop.cluster, shop.admin("stack env show shop PW")
    tasks, history = cluster.list_running("shop"), shop.admin("stack history -q shop")
    plan = shop.require("boss", f"stack move --dry-run shop {NEW}")
    assert "Gains access:  nina (restricted-control)\nLoses access:  olga (" in plan
    for word in ("variables", "image shop:1", "domain shop.example.com", "volume shop_rows"):
        assert word in plan
    assert "shop" not in shop.require("nina", "stack ls")
    assert shop.require("boss", f"stack move shop {NEW}") == f"{plan}Moved stack shop to {NEW}\n"
    assert "already" in shop.require("boss", f"stack move shop {NEW}")
    shop.require("nina", shop.up())
    cluster.wait(30)
    assert cluster.list_running("shop") == tasks
    assert shop.admin("stack history -q shop") == history
    assert shop.require("nina", "stack env show shop PW") == password
    for line in (
        "service ls",
        "secret ls",
        "network ls",
        "stack env ls shop",
        "image ls --cluster",
    ):
        assert "shop" not in shop.require("olga", line)
    shop.require("nina", "stack rollback shop")
    assert cluster.list_running("shop_db")[0].variables["VERSION"] == "1"
    shop.check_moved()
    assert "shop" not in shop.require("olga", "service ls")


def test_move_needs_both_sides_and_room(shop):
    """Nothing changes."""
    before = list(shop.cluster.committed.services)
    assert "stack.deploy" in shop.run("olga", f"stack move shop {NEW}").errors
    assert "nothing found" in shop.run("nina", f"stack move shop {NEW}").errors
    assert "not found" in shop.cluster.run("n1", "stack move shop /Shared/typo").errors
    shop.admin(f"collection update --quota-tasks 1 {NEW}")
    for option in ("--dry-run", ""):
        assert "quota exceeded" in shop.run("boss", f"stack move {option} shop {NEW}").errors
    assert list(shop.cluster.committed.services) == before


def test_deployment_into_another_collection_moves_all(shop):
    """It does not generate the password again."""
    tasks, password = shop.cluster.list_running("shop"), shop.admin("stack env show shop PW")
    assert "access goes to nina" in shop.require("boss", f"{shop.up()} --collection {NEW}")
    shop.cluster.wait(15)
    assert shop.cluster.list_running("shop") == tasks
    assert shop.admin("stack env show shop PW") == password
    shop.check_moved()


def test_node_that_is_down_moves_its_volumes_when_it_returns(shop):
    """The leader restarts meanwhile."""
    tell, view = Player(shop.cluster).perform, shop.cluster.committed
    node = view.nodes.get(shop.list_volumes()[0].node_id).name
    tell(f"after 0 kill {node} for 90")
    shop.cluster.wait(40)
    assert f"node {node} is down" in shop.require("boss", f"stack move shop {NEW}")
    tell("after 0 kill n1 for 3")
    shop.cluster.wait(120)
    shop.check_moved()


@pytest.mark.parametrize("shop", ["3 1"], indirect=True)
@pytest.mark.parametrize("write", [1, 2])
def test_leader_dies_during_the_move(shop, write):
    """The first write is the move, and the second a node's report."""
    tasks = shop.cluster.list_running("shop")
    Player(shop.cluster).perform(f"at write {write} kill for 3")
    shop.require("boss", f"stack move shop {NEW}", "n2")
    shop.cluster.wait(40)
    assert shop.cluster.list_running("shop") == tasks
    shop.check_moved()


def test_removed_stack_returns_to_its_data(shop):
    """Boss's default is his private collection. Olga gets a stack of her own."""
    password = shop.admin("stack env show shop PW")
    shop.require("boss", f"stack move shop {NEW}")
    shop.require("nina", "down --yes -p shop")
    assert "TITLE" in shop.run("olga", shop.up()).errors
    assert f"goes to collection {NEW}" in shop.require("boss", shop.up())
    assert shop.require("nina", "stack env show shop PW") == password
    shop.check_data()


def test_nodes_that_the_new_owners_lack_are_named(shop):
    """The tasks stay there."""
    shop.admin(f"grant create --subject olga --role scheduler --collection {OLD}")
    shop.require("olga", "service update --force shop_db")
    for node in ("n2", "n3"):
        shop.admin(f"node update --collection {OLD} {node}")
    shop.cluster.wait(10)
    tasks = shop.cluster.list_running("shop_db")
    said = shop.cluster.run("n1", f"stack move shop {NEW}").errors
    assert "nina cannot deploy new versions of service shop_db" in said
    assert f"node.schedule on {OLD}" in said
    shop.cluster.wait(30)
    assert shop.cluster.list_running("shop_db") == tasks != []


def test_restore_of_an_older_state_takes_the_volumes_back(shop):
    """Otherwise its services could not mount them."""
    cluster = shop.cluster
    shop.admin("backup-key key")
    shop.admin("backup --recipient key.pub state")
    shop.require("boss", f"stack move shop {NEW}")
    with cluster.disturb("disaster"):
        shop.admin("leave --force")
        shop.admin("restore --identity key state")
        for node in ("n2", "n3"):
            cluster.require(node, f"rejoin {cluster.hosts['n1'].address}:2377")
        cluster.wait(45)
        shop.admin("service update --force shop_db")
        assert {row.collection for row in shop.list_volumes()} == {OLD}
        shop.check_data()


def test_git_source_and_previews_move():
    """Later commits are deployed in the new collection."""
    with open_cluster(1) as cluster:
        tell = Player(cluster).perform
        tell("cluster 1 2 git")
        tell("git push feature/a good n1")
        cluster.wait(120)
        tasks = cluster.list_running("git")
        cluster.require("n1", f"collection create {NEW}")
        said = cluster.require("n1", f"stack move git {NEW}")
        assert "git source, preview git-feature-a" in said
        cluster.wait(30)
        assert cluster.list_running("git") == tasks
        for branch in ("main", "feature/a"):
            tell(f"git push {branch} good n1")
        cluster.wait(120)
        versions = {
            c.variables["VERSION"] for c in cluster.list_running("git") if "web" in c.service
        }
        assert versions == {"2", "3"}
        view = cluster.committed
        places = {ownership_of(row.spec.task).collection for row in view.services}
        places |= {row.collection for row in view.table(LocalVolume)}
        assert places == {row.id for row in view.collections if row.id.startswith(NEW)}
        assert not any(row.id.startswith("/Stacks/git/") for row in view.collections)
        tell("git delete feature/a")
        cluster.wait(120)
        assert {row.collection for row in cluster.committed.table(LocalVolume)} == {NEW}


def test_replicated_volumes_and_backups_move():
    """The features check that the databases keep their writes."""
    with open_cluster(1) as cluster:
        tell = Player(cluster).perform
        tell("cluster 1 2 replica backup")
        tell("replica n1 convert")
        cluster.require("n1", "backup-target run")
        cluster.require("n1", f"collection create --quota-volumes 1M {NEW}")
        assert "quota exceeded" in cluster.run("n1", f"stack move replica {NEW}").errors
        cluster.require("n1", f"collection update --quota-volumes none {NEW}")
        tasks = cluster.list_running()
        for stack in ("replica", "backup"):
            cluster.require("n1", f"stack move {stack} {NEW}")
        states = cluster.committed.table(BackupSet).get(CLUSTER_SET_ID).entries
        cluster.wait(30)
        assert cluster.committed.table(BackupSet).get(CLUSTER_SET_ID).entries != states
        cluster.require("n1", "backup-target run")
        assert cluster.list_running() == tasks
        view = cluster.committed
        rows = [*view.table(ReplicatedVolume), *(r for r in view.table(BackupSet) if r.name)]
        assert {row.collection for row in rows} == {NEW}
        assert len(cluster.list("n1", "volume backups backup_data")) > 1
        cluster.require("n1", "volume restore --to copy backup_data")
        assert cluster.committed.table(LocalVolume).count("name", "copy")
        assert {row.collection for row in cluster.committed.table(LocalVolume)} == {NEW}
