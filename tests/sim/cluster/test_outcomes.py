"""A deployment is followed to the end of its rollout, and a failed one keeps its cause."""

import json
from pathlib import Path

import pytest

from tests.support.mockregistry import layer

from . import containers
from .client import run_command
from .cluster import open_cluster
from .play import Player

MIGRATED = {"depends_on": {"migrate": {"condition": "service_completed_successfully"}}}


class Shop:
    """A project whose first revision has a web service and a worker."""

    def __init__(self, cluster):
        self.cluster, self.host = cluster, "n1"

    def write(self, command="up", **services):
        """Write the file, in which a text stands for a service with that image."""
        services = {"web": "web:1", "worker": "web:1"} | services
        found = {k: {"image": v} if isinstance(v, str) else v for k, v in services.items() if v}
        text = json.dumps({"services": found, "volumes": {"files": {}}})
        (file := self.cluster.root / "compose.yml").write_text(text)
        return f"{command} --resolve-image never -c {file} shop"

    def deploy(self, command="up", **services):
        """Deploy the file."""
        return self.cluster.run(self.host, self.write(command, **services))

    def list_deployments(self):
        """Return them, the newest first."""
        line = "stack deployments shop --format '{{.Result}} {{.Revision}} {{.Live}}'"
        return [row.strip() for row in self.cluster.require(self.host, line).splitlines()]

    def explain(self, number):
        """Return the log of a deployment."""
        return self.cluster.require(self.host, f"stack deployments shop --logs {number}")

    def list_images(self):
        """Return the images that the services shall have, once all has settled."""
        self.cluster.wait(30)
        rows = self.cluster.list(self.host, "stack services shop")
        return {row["Name"].removeprefix("shop_"): row["Image"] for row in rows}


@pytest.fixture
def shop(request):
    """On a single server, unless the parameter describes another cluster."""
    with open_cluster(1) as cluster:
        Player(cluster).perform(f"cluster {getattr(request, 'param', '1 0')}")
        found = Shop(cluster)
        assert found.deploy().code == 0
        yield found


def test_up_lists_only_changes_and_waits_only_for_them(shop):
    """A new version is still watched for its monitoring time."""
    began = shop.cluster.loop.time()
    assert shop.deploy().output == "Stack shop is up to date\n"
    assert shop.cluster.loop.time() - began < 5
    outcome = shop.deploy(web="web:2")
    assert shop.cluster.loop.time() - began > 5
    assert (outcome.code, "shop_web" in outcome.output) == (0, True)
    assert "shop_worker" not in outcome.output
    assert shop.list_deployments() == ["deployed 2 yes", "deployed 1"]


def test_unchanged_up_waits_for_a_rollout_that_is_going(shop):
    """And so it fails with that."""
    worker = {"image": "crash:1", "volumes": ["files:/files"]}
    assert shop.deploy("up -d", worker=worker).code == 0
    assert shop.deploy(worker=worker).code == 1
    shop.cluster.wait(1)  # This command has judged the service, and the leader's record follows.
    assert shop.list_deployments() == ["rollout failed 2", "deployed 1 yes"]


def test_crashing_service_gets_its_old_version_back(shop):
    """The other service keeps its new one, and the deployment has failed."""
    outcome = shop.deploy(web="web:2", worker="crash:1")
    assert outcome.code == 1
    assert "Service shop_worker gets its previous version back" in outcome.errors
    assert shop.list_images() == {"web": "web:2", "worker": "web:1"}
    assert shop.list_deployments() == ["rollout failed 2", "deployed 1 yes"]
    for _ in range(6):  # The failed task leaves the history.
        shop.cluster.require("n1", "service update --force shop_worker")
    assert "Service shop_worker has failed: " in shop.explain(2)
    assert "non-zero exit" in shop.explain(2)
    assert shop.deploy(web="web:2", worker="web:2").code == 0
    assert shop.list_deployments()[0].endswith("yes")


@pytest.mark.parametrize("is_file_same", [True, False])
def test_deploying_the_version_that_is_back_ends_the_failure(shop, is_file_same):
    """As after `git revert`. No later rollback leads to the crash."""

    def deploy(image):
        if not is_file_same:
            return shop.deploy(worker=image).code
        (shop.cluster.root / ".env").write_text(f"IMAGE={image}")
        return shop.deploy(worker="${IMAGE}").code

    assert deploy("web:2") == 0
    assert deploy("crash:1") == 1
    shop.cluster.wait(60)
    assert shop.cluster.list("n1", "alert ls")
    assert deploy("web:2") == 0
    shop.cluster.wait(60)
    assert shop.list_deployments()[:2] == ["deployed 4 yes", "rollout failed 3"]
    assert not shop.cluster.list("n1", "alert ls")
    assert deploy("web:2") == 0
    assert len(shop.list_deployments()) == 4
    shop.cluster.require("n1", "stack rollback --wait shop")
    assert shop.list_images()["worker"] == "web:2"


@pytest.mark.parametrize(
    ("command", "keys", "others"),
    [
        ("stack deploy", {"volumes": ["files:/files"]}, {}),
        ("up", {"volumes": ["files:/files"]}, {}),
        ("up", {"deploy": {"update_config": {"failure_action": "pause"}}}, {}),
        ("up", {}, {"migrate": "job:1", "web": {"image": "web:2", **MIGRATED}}),
    ],
)
def test_update_pauses_where_the_old_version_may_do_harm(shop, command, keys, others):
    """Or where the user has named an action."""
    assert shop.deploy(command, worker={"image": "crash:1", **keys}, **others).code == 1
    assert shop.list_images()["worker"] == "crash:1"
    assert shop.list_deployments()[0] == "rollout failed 2"


def test_service_update_pauses_after_up(shop):
    """The trial is that of one version."""
    assert shop.deploy(worker="web:2").code == 0
    shop.cluster.run("n1", "service update --no-resolve-image --image crash:1 shop_worker")
    assert shop.list_images()["worker"] == "crash:1"
    assert shop.list_deployments()[0] == "deployed 2 yes"


def test_version_that_has_outlived_its_monitoring_stays(shop):
    """The second replica finds no room, long after the first has passed."""
    cpus = int(shop.cluster.require("n1", "node inspect -f {{.Description.Resources.NanoCPUs}} n1"))
    deploy = {"replicas": 2, "labels": {"swarm.update.timeout": "20s"}}
    assert shop.deploy(worker={"image": "web:1", "deploy": deploy}).code == 0
    deploy |= {"resources": {"reservations": {"cpus": f"{cpus / 1e9 * 0.6:g}"}}}
    shop.deploy("up -d", worker={"image": "web:2", "deploy": deploy})
    shop.cluster.wait(60)
    assert shop.list_images()["worker"] == "web:2"


@pytest.mark.parametrize("change", [{"worker": "crash:1"}, {"extra": "crash:1"}])
def test_whole_stack_is_rolled_back_on_request(shop, change):
    """Also for a new service, which has no old version."""
    outcome = shop.deploy("up --on-failure rollback", web="web:2", **change)
    assert outcome.code == 1
    assert "Stack shop is rolled back to revision 1" in outcome.errors
    assert shop.list_images() == {"web": "web:1", "worker": "web:1"}
    assert shop.list_deployments() == ["deployed 3 yes", "rollout failed 2", "deployed 1"]


@pytest.mark.parametrize("shop", ["3 0"], indirect=True)
def test_next_leader_rolls_the_stack_back(shop):
    """No client is needed for it."""
    assert shop.deploy("up -d --on-failure rollback", web="web:2", extra="crash:1").code == 0
    Player(shop.cluster).perform("after 0 kill n1 for 200")
    shop.host = "n2"
    shop.cluster.wait(90)
    assert shop.list_images() == {"web": "web:1", "worker": "web:1"}
    assert shop.list_deployments() == ["deployed 3 yes", "rollout failed 2", "deployed 1"]


@pytest.mark.parametrize("is_revoked", [False, True])
@pytest.mark.parametrize("shop", ["1 0 image"], indirect=True)
def test_stack_is_rolled_back_with_the_rights_of_its_deployer(shop, is_revoked):
    """A pruned service comes back in the user's collection; a disabled user changes nothing."""
    cluster, folder = shop.cluster, shop.cluster.root / "ann"
    cluster.require("n1", "stack rm --wait shop")
    grant = "grant create --subject ann --role restricted-control --collection /Shared"
    for line in ("user create ann", grant, f"client create ann --user ann -o {folder}"):
        cluster.require("n1", line)

    for name, program in (("good", "/web"), ("bad", "/crash")):
        (archive := cluster.root / "image.tar").write_bytes(layer({name: b""}))
        cluster.require("n1", f"""image import -c 'CMD ["{program}"]' {archive} {name}:1""")
        cluster.require("n1", f"image move --collection /Shared {name}:1")
        cluster.require("n1", f"image publish {name}:1")

    def deploy(command, **services):
        services = {"web": "good:1", "worker": "good:1"} | services
        command += " --collection /Shared"
        line = shop.write(command, **services).replace("--resolve-image never", "")
        return run_command(cluster.loop, cluster.hosts["n1"], line, folder)

    assert deploy("up").code == 0
    template = "service inspect -f '{{json .Spec.Labels}}' shop_worker"
    labels = cluster.require("n1", template)
    assert deploy("up -d --prune --on-failure rollback", worker=None, extra="bad:1").code == 0
    if is_revoked:
        cluster.require("n1", "user update --disabled ann")
    cluster.wait(60)
    assert sorted(shop.list_images()) == (["extra", "web"] if is_revoked else ["web", "worker"])
    if is_revoked:
        assert "was not rolled back: access denied: account ann is disabled" in shop.explain(2)
    else:
        assert cluster.require("n1", template) == labels
        assert (
            "shop_worker"
            in run_command(cluster.loop, cluster.hosts["n1"], "service ls", folder).output
        )


def test_first_deployment_has_nothing_to_return_to(shop):
    """Its services stay, for their logs."""
    shop.cluster.require("n1", "stack rm --wait shop")
    outcome = shop.deploy("up --on-failure rollback", worker="crash:1")
    assert (outcome.code, "no earlier revision that has worked" in outcome.errors) == (1, True)
    assert shop.list_deployments() == ["rollout failed 1"]


def test_failed_migration_is_the_cause_and_a_resumed_rollout_succeeds(shop):
    """The service that awaits it is not blamed."""
    assert shop.deploy(migrate="crash:1", web={"image": "web:2", **MIGRATED}).code == 1
    shop.cluster.wait(5)
    text = shop.explain(2)
    assert ("shop_migrate has failed" in text, "shop_web has failed" in text) == (True, False)
    shop.cluster.require("n1", "service update -d --no-resolve-image --image job:1 shop_migrate")
    shop.cluster.wait(60)
    assert shop.list_deployments()[0] == "deployed 2 yes"


def test_state_is_the_present_one_while_an_alert_waits_to_be_resolved(shop):
    """A rollback ends "Failing" as soon as its task runs."""

    def read_state():
        return {row["Service"]: row["State"] for row in shop.cluster.list("n1", "ps -p shop")}

    assert shop.deploy(worker={"image": "crash:1", "volumes": ["files:/files"]}).code == 1
    shop.cluster.wait(90)
    assert read_state()["worker"] == "Failing"
    shop.cluster.require("n1", "stack rollback --accept leave-data shop")
    shop.cluster.wait(3)
    assert shop.cluster.list("n1", "alert ls")
    assert read_state()["worker"] in {"Updating", "Running"}


def test_wait_ends_if_no_node_takes_a_new_service(shop):
    """After the time that a task of an update may take."""
    deploy = {"placement": {"constraints": ["node.labels.gpu==1"]}}
    deploy |= {"labels": {"swarm.update.timeout": "20s"}}
    outcome = shop.deploy("stack deploy --wait", extra={"image": "web:1", "deploy": deploy})
    assert (outcome.code, "did not start within 20 s" in outcome.errors) == (1, True)
    assert "no suitable node" in outcome.errors


def test_later_deployment_replaces_and_a_rollback_cancels_a_rollout(shop):
    """Neither revision has been live."""
    shop.deploy("up -d", web="web:2")
    shop.deploy("up -d", web="web:3")
    shop.cluster.require("n1", "service rollback -d shop_web")
    shop.cluster.wait(30)
    assert shop.list_deployments() == ["cancelled 3", "replaced 2", "deployed 1 yes"]


def test_crash_loop_fails_without_a_task_history(shop):
    """The successor of a deleted task still counts the failures."""
    shop.cluster.require("n1", "update --task-history-limit 0")
    shop.deploy("up -d", extra="crash:1")
    shop.cluster.wait(90)
    assert shop.list_deployments()[0] == "rollout failed 2"


def test_failing_service_that_the_file_has_lost_fails_no_deployment(shop):
    """So it takes no good version back either."""
    assert shop.deploy(extra="crash:1").code == 1
    outcome = shop.deploy("up --prune=false --on-failure rollback", web="web:2")
    assert outcome.code == 0
    shop.cluster.wait(120)
    assert shop.list_deployments()[0] == "deployed 3 yes"
    assert shop.deploy("up", web="web:2").code == 0
    assert shop.list_images() == {"web": "web:2", "worker": "web:1"}


def test_earlier_failures_are_not_reported_as_new(shop):
    """The tasks that a power cut has ended are of the version to which the stack returns."""
    Player(shop.cluster).perform("after 0 kill n1 for 5")
    shop.cluster.wait(60)
    outcome = shop.deploy("up --on-failure rollback", web="web:2", worker="crash:1")
    assert (outcome.code, "not monitored" in outcome.errors) == (1, False)
    assert "non-zero exit" in outcome.errors


def test_start_brings_stopped_dependencies_along(shop):
    """As in Compose."""
    assert shop.deploy(web={"image": "web:1", "depends_on": ["worker"]}).code == 0
    shop.cluster.require("n1", "stop -p shop")
    shop.cluster.require("n1", "start -p shop web")
    assert len(shop.cluster.list_running("shop_worker")) == 1


@pytest.mark.parametrize("verb", ["stop", "restart", "down --yes"])
def test_no_task_is_killed_sooner_than_its_timeout(shop, verb):
    """A shorter one is Compose's habit, and does no harm."""
    assert shop.deploy(web={"image": "web:1", "stop_grace_period": "1m"}).code == 0
    tasks = shop.cluster.list_running("shop_web")
    for seconds in (30, -1):
        outcome = shop.cluster.run("n1", f"{verb} -p shop --timeout={seconds}")
        assert (outcome.code, "nothing was stopped" in outcome.errors) == (1, True)
    assert shop.cluster.list_running("shop_web") == tasks
    shop.cluster.require("n1", f"{verb} -p shop -t 0")
    shop.cluster.wait(30)
    assert shop.cluster.list_running("shop_web") != tasks


def test_force_recreate_leads_to_restart(shop):
    """Nothing is deployed."""
    outcome = shop.deploy("up --force-recreate", web="web:2")
    assert (outcome.code, "swarm restart" in outcome.errors) == (1, True)
    assert shop.list_images()["web"] == "web:1"


def test_detached_up_waits_only_for_the_start_of_its_own_tasks(shop):
    """So do `restart` and `start`, until their tasks serve."""
    assert shop.deploy(extra="crash:1").code == 1
    for line in (shop.write("up -d", web="web:2", extra="crash:1"), "restart -p shop worker"):
        old, began = shop.cluster.list_running("shop_w"), shop.cluster.loop.time()
        assert shop.cluster.run("n1", line).code == 0
        assert shop.cluster.loop.time() - began < 5
        assert len([c for c in shop.cluster.list_running("shop_w") if c not in old]) == 1
    deploy = {"placement": {"constraints": ["node.labels.gpu==1"]}}
    outcome = shop.deploy("up -d", web={"image": "web:3", "deploy": deploy})
    assert (outcome.code, "no suitable node" in outcome.errors) == (1, True)


def test_doctor_fails_beside_a_critical_alert_unless_it_is_silenced(shop):
    """An application that is down is a failure too."""
    shop.deploy(extra="crash:1")
    shop.cluster.wait(10)
    assert "shop_extra keeps failing" in shop.cluster.run("n1", "doctor").output
    shop.cluster.require("n1", "alert silence service/shop_extra --for 1h")
    assert "shop_extra" not in shop.cluster.run("n1", "doctor").output


def test_failed_update_completes_once_its_tasks_stay_up(shop, monkeypatch):
    """As after a restore that has repaired a database."""
    worker = {"image": "crash:1", "volumes": ["files:/files"], "restart": "always"}
    assert shop.deploy(worker=worker).code == 1
    usual = containers.SimScript
    monkeypatch.setattr(containers, "SimScript", lambda **how: usual(**how | {"run_seconds": None}))
    shop.cluster.wait(40)
    assert shop.deploy(worker=worker).code == 0
    assert shop.list_deployments()[0] == "deployed 2 yes"
    assert "Failing" not in shop.cluster.require("n1", "ps -p shop")


def test_server_that_is_not_restarted_is_not_awaited_to_its_end(shop):
    """Compose's `restart: "no"` makes it a one-off service."""
    assert shop.deploy(extra={"image": "web:1", "restart": "no"}).code == 0
    assert shop.list_deployments()[0] == "deployed 2 yes"


def test_conflict_at_the_stop_brings_back_the_old_version_despite_its_data(shop):
    """The new one has never run, and none of its files has arrived."""
    (site := shop.cluster.root / "site").mkdir()
    (site / "ini").write_text("1")
    web = {"image": "web:1", "volumes": ["./site:/site"]}
    shop.cluster.require(shop.host, shop.write(web=web))
    (task,) = (row for row in shop.cluster.list_running("shop") if row.service == "shop_web")
    (copy,) = (Path(m.source, m.subpath) for m in task.config.mounts if m.target == "/site")
    (copy / "upload").write_text("data")
    task.host.on_signal.append(lambda _config: (copy / "ini").write_text("saved"))
    for name in ("ini", "code.py"):
        (site / name).write_text("2")
    shop.deploy(web=web | {"image": "web:2"})
    assert shop.list_images()["web"] == "web:1"
    assert "a task have changed /site/ini" in shop.explain(3)
    assert {path.name: path.read_text() for path in copy.iterdir()} == {
        "ini": "saved",
        "upload": "data",
    }
    assert "shop_web" in {row.service for row in shop.cluster.list_running("shop")}
