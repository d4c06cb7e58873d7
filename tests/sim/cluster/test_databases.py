"""An upgrade of PostgreSQL and a change of its password survive a crash after each step."""

import contextlib
import json
import re
from unittest import mock

import pytest

from proto.objects import DatabaseUpgrade, PasswordChange
from tests.support.repetitions import choose_cases

from . import host
from .client import run_command
from .cluster import open_cluster
from .data.postgres_versions import PATHS, Postgres, import_all_images
from .models.registry import DOMAIN
from .play import Player

UPGRADE, PASSWORD, RETURN = "upgrade-database", "change-password", "downgrade-database"
_STEPS_MAX = 200


class Shop:
    """A stack whose database is on the worker n2. It counts steps, so as to crash after one."""

    def __init__(self, cluster, features="", workers=1):
        self.cluster, self.player = cluster, Player(cluster)
        self.player.perform(f"cluster 1 {workers} {features}")
        self.postgres, self.steps, self._trap, self._written = Postgres(cluster), 0, None, 0
        self.postgres.on_step = self._count_step
        cluster.on_change.append(self._see_change)
        cluster.hosts["n2"].on_start.append(self._see_start)
        self.early_clients = []

    def deploy(self, major=15, password="first", flags="-d", bundle=None, volume=None, **db):
        """Deploy the stack; return the command's outcome."""
        deploy = {"placement": {"constraints": ["node.hostname==n2"]}}
        own = {"image": f"postgres:{major}", "volumes": [f"db:{PATHS[major]}"], "deploy": deploy}
        services = {
            "db": own | {"environment": {"POSTGRES_PASSWORD": password}} | db,
            "web": {"image": "web:1", "environment": {"PGPASSWORD": password}, "deploy": deploy},
        }
        file = self.cluster.root / "compose.yml"
        file.write_text(json.dumps({"services": services, "volumes": {"db": volume or {}}}))
        line = f"stack deploy --resolve-image never {flags} -c compose.yml shop"
        return run_command(self.cluster.loop, self.cluster.hosts["n1"], line, bundle)

    def agree_to_loss(self):
        """Let the database return to the commits that are in the trash."""
        (rows,) = (self.cluster.root / "n2").rglob(".trash-*/_data/rows")
        self.postgres.former = rows.read_text()

    def strike(self, step, victim):
        """Kill something after so many further writes of the leader and scripts of the node."""
        self._trap = (self.steps + step, victim)

    def _see_change(self, _old, _new):
        if self._written != self.player.writes:
            self._written = self.player.writes
            self._count_step()

    def _count_step(self):
        self.steps += 1
        if self._trap and self._trap[0] == self.steps:
            loop = self.cluster.loop
            loop.call_soon(self._kill, self._trap[1], context=loop.outside.copy())

    def _kill(self, victim):
        runtime = self.cluster.hosts["n2"].machine.runtime
        if victim == "task":
            for config in self.postgres.list_servers():
                runtime._end(runtime._containers[config.id], 137)
        else:
            fault = {"leader": "kill n1", "daemon": "kill n2", "machine": "unplug n2"}[victim]
            self.player.perform(f"after 0 {fault} for 1")

    def _see_start(self, config):
        if "PGPASSWORD=second" in config.env:
            files = (self.cluster.root / "n2").rglob("shop_db/_data/**/password")
            self.early_clients += [file for file in files if file.read_text() != "second"]

    def settle(self):
        """Wait until the stack serves, and nothing is left; return what `describe` does."""

        def check(cluster, _manager):
            view = cluster.committed
            is_open = any(not row.is_tidy for row in view.table(DatabaseUpgrade))
            names = [name for h in cluster.hosts.values() for name in _list_volumes(h)]
            states = [s.update_status.state for s in view.services if s.update_status]
            if is_open or len(view.table(PasswordChange)) or any(s.is_active for s in states):
                yield "the change is not over"
            # The names of the stack and of the helpers begin with this letter.
            if len(cluster.list_running("s")) != 2 or set(names) != {"shop_db"}:
                yield f"the stack does not serve, or has leftovers: {names}"

        self.cluster.wait(10)
        self.cluster.settle(check)
        count = len(self.postgres.acknowledged)
        self.cluster.wait(2)
        assert len(self.postgres.acknowledged) > count
        return self.postgres.describe()


def _list_volumes(node):
    return [path.name for path in (node.config.worker_dir / "volumes").glob("s*")]


@contextlib.contextmanager
def open_shop(features="", **contents):
    """Provide the stack, which has served for a while."""
    with open_cluster(1) as cluster, mock.patch.object(host, "import_images", import_all_images):
        shop = Shop(cluster, features)
        assert shop.deploy(**contents).code == 0
        cluster.wait(20)
        yield shop


def _upgrade(shop):
    shop.deploy(18, flags=f"-d --accept {UPGRADE}")


def _crash_at_each_step(victim, stride, procedure, prepare=lambda _shop: None):
    """Yield the stack after each crash, until the procedure has no more steps."""
    for step in range(2, _STEPS_MAX, stride):
        with open_shop() as shop:
            prepare(shop)
            shop.strike(step, victim)
            last = shop.steps + step
            procedure(shop)
            yield shop, shop.settle()
            if shop.steps < last:
                return
    pytest.fail("the procedure does not end")


_VICTIMS = choose_cases(["leader", "daemon", "task"], ["leader", "daemon", "task", "machine"])


@pytest.mark.repeated
@pytest.mark.parametrize("victim", _VICTIMS)
def test_upgrade_keeps_every_commit_whatever_is_killed(victim):
    """The version that runs is the service's. A new leader completes the upgrade."""
    for shop, found in _crash_at_each_step(victim, choose_cases(17, 1), _upgrade):
        (service,) = shop.cluster.committed.services.find("name", "shop_db")
        assert found == [(service.spec.task.container.image[-2:], "first")]
        assert victim != "leader" or found[0][0] == "18"


@pytest.mark.repeated
@pytest.mark.parametrize("victim", _VICTIMS)
def test_password_changes_before_its_clients_whatever_is_killed(victim):
    """Both have the new one in the end."""

    def change(shop):
        shop.deploy(password="second", flags=f"-d --accept {PASSWORD}")

    for shop, found in _crash_at_each_step(victim, choose_cases(9, 1), change):
        (client,) = shop.cluster.list_running("shop_web")
        assert (found, shop.early_clients) == ([("15", "second")], [])
        assert client.variables["PGPASSWORD"] == "second"


@pytest.mark.repeated
@pytest.mark.parametrize("victim", ["leader", "daemon"])
def test_rollback_returns_to_the_former_data_whatever_is_killed(victim):
    """It loses the commits since the upgrade, and no others."""

    def prepare(shop):
        _upgrade(shop)
        shop.settle()

    def roll_back(shop):
        shop.agree_to_loss()
        shop.cluster.run("n1", f"service rollback -d --accept {RETURN} shop_db")

    for shop, found in _crash_at_each_step(victim, choose_cases(11, 1), roll_back, prepare):
        (service,) = shop.cluster.committed.services.find("name", "shop_db")
        assert found == [(service.spec.task.container.image[-2:], "first")]
        assert victim != "leader" or found[0][0] == "15"


def test_failed_upgrade_fails_the_deployment_and_the_clients_keep_their_database():
    """They get the new password all the same."""
    with open_shop() as shop:
        shop.postgres.is_broken = True
        outcome = shop.deploy(18, "second", f"--detach=false --accept {UPGRADE},{PASSWORD}")
        assert (outcome.code, "its dump cannot be loaded" in outcome.errors) == (1, True)
        assert (shop.settle(), shop.early_clients) == ([("15", "second")], [])


@pytest.mark.parametrize("command", ["service rollback -d shop_db", "stack rollback -d shop"])
def test_rollback_cancels_an_upgrade_without_consent(command):
    """Nothing is lost then."""
    with open_shop() as shop:
        _upgrade(shop)
        while not any(row.stops_tasks for row in shop.cluster.committed.table(DatabaseUpgrade)):
            shop.cluster.wait(0.1)
        shop.cluster.require("n1", command)
        assert shop.settle() == [("15", "first")]


def test_removal_during_an_upgrade_leaves_the_data_and_nothing_else():
    """The next deployment must begin with the former version."""
    with open_shop() as shop:
        _upgrade(shop)
        while len(shop.postgres.list_servers()) < 2 or shop.postgres.describe():
            shop.cluster.wait(0.1)
        shop.cluster.require("n1", "stack rm shop")
        shop.cluster.wait(20)
        outcome = shop.deploy(18, flags="--detach=false")
        assert (outcome.code, "the data is of PostgreSQL 15" in outcome.errors) == (1, True)
        assert shop.deploy().code == 0
        assert shop.settle() == [("15", "first")]


def test_upgraded_database_is_never_rolled_back_automatically():
    """The former version could not read the data."""
    with open_shop() as shop:
        deploy = {"update_config": {"failure_action": "rollback"}}
        shop.deploy(18, flags=f"-d --accept {UPGRADE}", deploy=deploy)
        while shop.postgres.describe() != [("18", "first")]:
            shop.cluster.wait(0.1)
        shop.cluster.wait(1)
        shop._kill("task")
        assert shop.settle() == [("18", "first")]


def test_stopped_database_gets_its_password_when_it_runs():
    """The deployment says so."""
    with open_shop() as shop:
        shop.cluster.require("n1", "service scale shop_db=0")
        outcome = shop.deploy(password="second", flags=f"-d --accept {PASSWORD}")
        assert "in the database too once that runs" in outcome.errors
        assert shop.settle() == [("15", "second")]


def test_new_content_of_a_secret_reaches_the_database():
    """No deployment is involved."""
    with open_shop() as shop:
        shop.cluster.require("n1", "secret create key -", "first")
        options = "--env-rm POSTGRES_PASSWORD --env-add POSTGRES_PASSWORD_FILE=/run/secrets/key"
        shop.cluster.require("n1", f"service update {options} --secret-add key shop_db")
        shop.cluster.require("n1", "secret update key -", "second\n")
        assert shop.settle() == [("15", "second")]


def test_cluster_with_a_node_of_the_last_release_refuses_the_upgrade():
    """A password is deployed as before, with the warning."""
    with open_shop("upgrade") as shop:
        outcome = shop.deploy(18, flags=f"-d --accept {UPGRADE}")
        assert (outcome.code, "upgrade swarmd on its node" in outcome.errors) == (1, True)
        outcome = shop.deploy(password="second", flags=f"-d --accept {PASSWORD}")
        assert (outcome.code, "first change the password in" in outcome.errors) == (0, True)
        assert shop.settle() == [("15", "first")]


def test_restricted_user_upgrades_and_returns():
    """The helpers have the rights of the service, and its collection."""
    with mock.patch.object(host, "import_images", import_all_images), open_cluster(1) as cluster:
        shop, bundle = Shop(cluster, "grant"), cluster.root / "member"
        for line in (
            "user create member",
            "role create pictures --action image.use",
            "grant create --subject member --role pictures --collection /",
            "grant create --subject member --role restricted-control --collection /Shared/shop",
            f"client create member --user member -o {bundle}",
        ):
            cluster.require("n1", line)
        flags = "--detach=false --collection /Shared/shop"
        outcome = shop.deploy(flags=flags, bundle=bundle)
        assert outcome.code == 0, outcome.errors
        cluster.wait(20)
        outcome = shop.deploy(18, "second", f"{flags} --accept {UPGRADE},{PASSWORD}", bundle)
        assert (outcome.code, shop.settle()) == (0, [("18", "second")]), outcome.errors
        shop.agree_to_loss()
        outcome = shop.deploy(15, "second", f"{flags} --accept {RETURN}", bundle)
        assert (outcome.code, shop.settle()) == (0, [("15", "second")]), outcome.errors


def test_commit_upgrades_only_with_the_label():
    """The tags name no version, so the node rejects the first attempt."""
    with open_cluster(1) as cluster:
        shop, git = Shop(cluster, "git"), cluster.features["git"]

        def push(major, labels):
            git._registry.add_image(f"db{major}", "postgres")
            variables = {"PG_MAJOR": major, "PGDATA": PATHS[15], "POSTGRES_PASSWORD": "first"}
            db = {"image": f"{DOMAIN}/git:db{major}", "environment": variables}
            db |= {"volumes": [f"db:{PATHS[15]}"], "deploy": {"labels": labels}}
            stack = {"services": {"db": db}, "volumes": {"db": {}}}
            git._repository.commit({"compose.yaml": json.dumps(stack)}, "shop")

        push(15, {})
        source = "--git https://192.0.2.71/shop.git --token-stdin --branch shop"
        outcome = cluster.run("n1", f"stack follow shop {source}", git._repository._token)
        assert outcome.code == 0, outcome.output
        for labels, major in (({}, "15"), ({"swarm.accept": UPGRADE}, "18")):
            cluster.wait(30)
            push(18, labels)
            cluster.wait(150)
            assert shop.postgres.describe() == [(major, "first")]


def test_upgrade_shows_that_it_waits_for_its_image_and_then_fails_for_that():
    """The registry does not respond."""
    with open_shop("git") as shop:
        shop.cluster.features["git"]._registry.outage.begin("hangs", 3000)
        image = f"{DOMAIN}/postgres:18"
        shop.deploy(18, flags=f"-d --accept {UPGRADE}", image=image)
        shop.cluster.wait(25)
        cause = f"has not started: waiting for the registry {DOMAIN}"
        assert cause in shop.cluster.run("n1", "service ps shop_db").errors
        assert cause in shop.cluster.require("n1", "ps -p shop")
        assert cause in shop.deploy(18, flags="--detach=false", image=image).output
        shop.cluster.wait(300)
        (service,) = shop.cluster.committed.services.find("name", "shop_db")
        assert re.search(f"not be upgraded: .*{DOMAIN}", service.update_status.rollback_cause)
        assert shop.postgres.describe() == [("15", "first")]


def test_version_whose_mount_has_the_other_path_is_refused_whatever_is_accepted():
    """It would start empty, on the way up and on the way back."""
    with open_shop() as shop:
        for major, other, harm in ((18, 15, UPGRADE), (15, 18, RETURN)):
            for flags in ("-d", f"-d --accept leave-data,{harm}"):
                errors = shop.deploy(major, flags=flags, volumes=[f"db:{PATHS[other]}"]).errors
                assert f"mount it at {PATHS[major]}, and accept {harm}" in errors
                assert "leave-data" not in errors
            _upgrade(shop)
            assert shop.settle() == [("18", "first")]


class Replicated:
    """The stack with a replicated volume, which n2 owns and n3 copies."""

    def __init__(self, cluster):
        self.cluster, self.shop = cluster, Shop(cluster, "replica", workers=2)
        self.run("stack rm replica")
        self.run("node update --availability drain n1")
        self.deploy()
        cluster.wait(20)
        self.cluster.run("n1", "volume migrate shop_db n2")
        cluster.wait(30)
        self.shop.postgres.may_lose = True

    def run(self, line):
        """Run a command that has to succeed."""
        return self.cluster.require("n1", line)

    def deploy(self, major=15, password="first", flags=""):
        """Deploy the stack, and wait for the outcome."""
        options = {"size": "256M", "interval": "10m"}
        volume = {"driver": "replicated", "driver_opts": options}
        outcome = self.shop.deploy(
            major, password, f"--detach=false {flags}", volume=volume, deploy={}
        )
        assert outcome.code == 0, outcome.errors


@pytest.fixture
def replicated():
    """A database that has served for a while."""
    with open_cluster(1) as cluster, mock.patch.object(host, "import_images", import_all_images):
        yield Replicated(cluster)


@pytest.mark.parametrize("is_copied", [False, True])
def test_fail_over_repeats_an_upgrade_and_a_password_that_the_copy_lacks(replicated, is_copied):
    """The commits from before them are there."""
    before = replicated.shop.postgres.acknowledged[:10]
    if not is_copied:
        replicated.shop.player.perform("after 0 unplug n3 for 100")
    replicated.deploy(18, "second", f"--accept {UPGRADE},{PASSWORD}")
    if is_copied:
        replicated.run("volume snapshot create shop_db copied")
        replicated.cluster.wait(10)
    replicated.shop.player.perform("after 0 unplug n2 for 3000")
    replicated.cluster.wait(120)
    replicated.shop.postgres.equip(replicated.cluster.hosts["n3"])
    replicated.run("volume promote -f shop_db")
    replicated.cluster.wait(30)
    assert replicated.shop.postgres.describe() == [("18", "second")]
    assert replicated.shop.postgres.acknowledged.startswith(before)


def test_restored_snapshot_gets_the_present_password(replicated):
    """The command waits for that. A rollback of the stack brings the former password back."""
    replicated.run("volume snapshot create shop_db early")
    replicated.deploy(password="second", flags=f"--accept {PASSWORD}")
    replicated.run("volume snapshot restore shop_db early")
    assert replicated.shop.postgres.describe() == [("15", "second")]
    replicated.run(f"stack rollback --volumes --detach=false --accept {PASSWORD} shop")
    assert replicated.shop.postgres.describe() == [("15", "first")]
