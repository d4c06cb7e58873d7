"""`swarm node reboot` takes one node away at a time, once, whatever fails meanwhile."""

import pytest
from msgspec.structs import replace

from proto.objects.reboots import RebootStep

from .cluster import open_cluster
from .play import Player

CREATE = "service create -d --no-resolve-image --name"
NAME, TTL_SECONDS = "example.com.", 10


class Run:
    """A cluster, and what is seen of its hosts five times a second."""

    def __init__(self, cluster, shape):
        self.cluster, self.hosts, self.tell = cluster, cluster.hosts, Player(cluster).perform
        self.tell(f"cluster {shape}")
        cluster.require("n1", f"{CREATE} front web:1")
        self.faults, self.broken, self.order, self.zone = set(), set(), [], None
        self._listed_at = {}
        cluster.wait(15)

    def keep_names(self):
        """Let a DNS name follow all hosts."""
        self.zone = self.cluster.features["route"]._authority.zone
        for name in self.hosts:
            self.swarm(f"node update --label-add swarm.public-address=198.51.100.{name[1]} {name}")
        self.swarm(f"proxy enable --dns-name {NAME} --dns-ttl {TTL_SECONDS}s")
        self.cluster.wait(5)

    def list_listed(self):
        """Return the hosts to which the name leads."""
        return [name for name in self.hosts if (NAME, f"198.51.100.{name[1]}") in self.zone.records]

    def _look(self):
        now = self.cluster.loop.time()
        away = [name for name, h in self.hosts.items() if not h.program and name not in self.broken]
        self.order += [name for name in away if name not in self.order]
        self._listed_at |= dict.fromkeys(self.list_listed() if self.zone else (), now)
        if len(away) > 1:
            self.faults.add(f"{away} are away together")
        if any(now < self._listed_at.get(name, -TTL_SECONDS) + TTL_SECONDS for name in away):
            self.faults.add(f"visitors are sent to {away}")
        if not self.cluster.list_running("front") and not self.broken:
            self.faults.add("the site has no task")

    def swarm(self, line):
        """Return the output of a command on the leader."""
        return self.cluster.require(self.cluster.find_leader().name, line)

    def attempt(self, line, text=""):
        """Return the outcome of such a command."""
        return self.cluster.run(self.cluster.find_leader().name, line, text)

    def begin(self, nodes="--all"):
        """Return the plan of a run that begins."""
        self.cluster.repeat(0.2, self._look)
        return self.swarm(f"node reboot --yes --detach {nodes}")

    @property
    def row(self):
        """The stored run."""
        return self.cluster.committed.cluster.reboot

    def is_at(self, name, step):
        """Tell whether a host's turn has a step."""
        turns = self.row.turns[:1]
        return any(
            (self.cluster.committed.nodes.get(t.node_id).name, t.step) == (name, step)
            for t in turns
        )

    def until(self, condition):
        """Let time pass."""
        end = self.cluster.loop.time() + 2500
        while not condition():
            assert self.cluster.loop.time() < end, self.row
            self.cluster.wait(0.1)

    def finish(self):
        """Return the outcome, its message, and how often each host has booted."""
        self.until(lambda: not self.row.is_running)
        self.cluster.wait(20)
        assert not any(node.reboot for node in self.cluster.committed.nodes)
        assert self.faults == set()
        return self.row.outcome, self.row.message, [host.boots for host in self.hosts.values()]

    def list_alerts(self):
        """Return the rules of the open alerts."""
        return sorted(
            r["Rule"] for r in self.cluster.list(self.cluster.find_leader().name, "alert ls")
        )


@pytest.fixture
def start(tmp_path, monkeypatch):
    """Form a cluster. The seed draws a single replicated volume with two copies."""
    monkeypatch.chdir(tmp_path)
    with open_cluster(2989) as cluster:
        yield lambda shape: Run(cluster, shape)


def test_site_and_data_survive_the_reboot_of_all(start):
    """The simulator's database notices a lost write. Each boot outlasts a standby's grace time."""
    run = start("3 1 route replica pager")
    run.keep_names()
    run.swarm(f"{CREATE} many --replicas 4 web:1")
    run.swarm("volume update -o copies=2 replica_data")
    run.cluster.wait(30)
    btrfs, alerts = run.cluster.features["replica"]._btrfs, run.cluster.features["pager"]._messages
    before = btrfs.whole_count, len(alerts)
    for host in run.hosts.values():
        host.boot_seconds = 75
    plan = run.begin()
    assert [line.strip() for line in plan.splitlines() if "Outage" in line] == [
        "Outage: service replica_db restarts each time its volume moves"
    ]
    assert run.finish() == ("completed", "", [1] * 4)
    assert run.order == ["n4", "n2", "n3", "n1"]
    assert (btrfs.whole_count, len(alerts)) == before
    assert run.list_listed() == list(run.hosts)
    assert len({container.host for container in run.cluster.list_running("many")}) == 4
    assert not list(run.cluster.features["replica"].databases.check_volume("replica_data"))


@pytest.mark.parametrize("step", RebootStep)
def test_next_leader_continues_and_nobody_reboots_twice(start, step):
    """The leader's daemon is killed in a step of the first two turns."""
    run = start("3 1 replica")
    run.begin()
    for name in ("n4", "n2"):
        run.until(lambda name=name: run.is_at(name, step) or len(run.row.done) > (name == "n2"))
        leader = run.cluster.find_leader()
        run.broken = {leader.name}
        run.tell(f"after 0 kill {leader.name} for 2")
        run.cluster.wait(2.5)
        run.broken = set()
    assert run.finish() == ("completed", "", [1] * 4)


@pytest.mark.parametrize("step", [RebootStep.LEAVE, RebootStep.REBOOT])
def test_loss_of_another_node_ends_the_run(start, step):
    """A node that has not been asked to reboot yet takes tasks again."""
    run = start("3 1 route")
    run.keep_names()
    run.begin()
    run.until(lambda: run.is_at("n4", step))
    run.broken.add("n3")
    run.tell("after 0 unplug n3 for 5000")
    assert run.finish() == ("failed", "node n3 is down", [0, 0, 1, step is RebootStep.REBOOT])
    assert run.list_listed() == ["n1", "n2", "n4"]
    refused = run.attempt("node reboot --all --yes")
    assert (refused.code, "have no quorum while n3 is down" in refused.errors) == (1, True)


def test_node_that_never_returns_ends_the_run_with_an_alert(start):
    """There is none before the deadline, and --cancel dismisses it."""
    run = start("3 0")
    run.hosts["n2"].boot_seconds = 9999
    run.begin()
    run.cluster.wait(550)
    assert run.list_alerts() == []
    assert run.finish() == ("failed", "after 10 minutes, it is not back", [0, 1, 0])
    assert run.list_alerts() == ["node-down", "reboot-failed"]
    said = run.attempt("node reboot")
    assert (said.code, "has stopped at node n2: after 10" in said.errors) == (1, True)
    run.swarm("node reboot --cancel")
    run.cluster.wait(30)
    assert run.list_alerts() == ["node-down"]


def test_node_that_cannot_reboot_says_why(start):
    """The command exits with 1, and the next attempt works."""
    run = start("1 1")
    run.hosts["n2"].reboot_error = "an inhibitor blocks it"
    said = run.attempt("node reboot --yes n2")
    assert (said.code, "could not reboot: an inhibitor" in said.errors) == (1, True)
    run.hosts["n2"].reboot_error = ""
    assert run.swarm("node reboot --yes n2").endswith("Rebooted n2.\n")
    assert run.finish() == ("completed", "", [0, 1])


@pytest.mark.parametrize(("step", "boots"), [(RebootStep.LEAVE, 0), (RebootStep.REBOOT, 1)])
def test_cancelled_run_leaves_nothing_behind(start, step, boots):
    """An operator's own drain stays."""
    run = start("1 2 route")
    run.keep_names()
    run.swarm("node drain n3")
    run.begin()
    run.until(lambda: run.is_at("n2", step))
    assert "is under way" in run.attempt("node reboot --yes n3").errors
    run.swarm("node reboot --cancel")
    assert run.finish() == ("cancelled", "", [0, boots, 0])
    states = {row["Hostname"]: row["Availability"] for row in run.cluster.list("n1", "node ls")}
    assert states == {"n1": "Active", "n2": "Active", "n3": "Drain"}
    assert run.list_listed() == list(run.hosts)


@pytest.mark.parametrize(("copies", "drained"), [(3, ""), (2, "n1")])
def test_no_copy_is_sent_whole_and_none_is_promoted(start, copies, drained):
    """A third copy has another last snapshot. A standby that cannot run tasks could be promoted."""
    run = start("1 2 replica")
    run.swarm("volume update -o copies=1 replica_data")
    run.swarm("volume migrate replica_data n2")
    run.swarm("node update --availability pause n3")
    run.swarm(f"volume update -o copies={copies} replica_data")
    run.cluster.wait(20)
    run.swarm("node update --availability active n3")
    if drained:
        run.swarm(f"node drain {drained}")
    run.cluster.wait(20)
    btrfs = run.cluster.features["replica"]._btrfs
    before, run.hosts["n2"].boot_seconds = btrfs.whole_count, 90
    assert ("cannot move" in run.begin()) == bool(drained)
    assert run.finish() == ("completed", "", [1, 1, 1])
    assert btrfs.whole_count == before


def test_standby_is_confirmed_without_waiting_for_its_interval(start):
    """That may be longer than the deadline."""
    run = start("1 2 replica")
    run.swarm("volume update -o copies=3 -o max-loss=none -o interval=1h replica_data")
    run.swarm("volume migrate replica_data n1")
    run.cluster.wait(30)
    run.begin("n2")
    assert run.finish() == ("completed", "", [0, 1, 0])


def test_volume_whose_task_does_not_start_elsewhere_ends_the_run(start):
    """It goes back, and its node stays."""
    run = start("1 1 replica")
    run.swarm("volume migrate replica_data n2")
    runtime = run.hosts["n1"].machine.runtime
    usual = runtime.script_of
    runtime.script_of = lambda config: (
        replace(usual(config), start_error="exec format error")
        if config.name.startswith("replica_")
        else usual(config)
    )
    run.begin("n2")
    outcome, message, boots = run.finish()
    assert (outcome, "replica_data could not move" in message, boots) == ("failed", True, [0, 0])
    assert [container.host.name for container in run.cluster.list_running("replica_db")] == ["n2"]


def test_restored_cluster_drops_the_run(start):
    """Its original may have finished that long ago."""
    run = start("1 1")
    run.begin("n2")
    run.until(lambda: run.is_at("n2", RebootStep.LEAVE))
    run.swarm("backup-key key")
    run.swarm("backup --recipient key.pub state")
    assert run.is_at("n2", RebootStep.LEAVE)
    run.swarm("node reboot --cancel")
    run.broken.add("n1")
    with run.cluster.disturb("reform"):
        run.swarm("leave --force")
        run.cluster.require("n1", "restore --identity key state")
    view = run.hosts["n1"].store.view()
    assert (view.cluster.reboot.outcome, any(n.reboot for n in view.nodes)) == ("cancelled", False)


def test_plan_names_a_host_that_does_not_follow_the_servers(start):
    """Other names do."""
    run = start("1 1 route")
    run.keep_names()
    run.swarm(f"{CREATE} old --route old.example.org:80 web:1")
    run.cluster.loop.network.names["old.example.org"] = run.hosts["n2"].address
    (outage,) = run.swarm("node reboot --dry-run n2").splitlines()[1:]
    assert "the name old.example.org leads only to that node" in outage


def test_only_nodes_that_need_it_reboot(start):
    """`node ls` has the column only then. A dry run and a missing answer change nothing."""
    run = start("1 2")
    assert run.swarm("node reboot --all --if-needed") == "No node needs a reboot.\n"
    run.hosts["n3"].reboot_need = "kernel 7 is installed"
    run.cluster.wait(30)
    lines = run.swarm("node ls").splitlines()
    assert [line.split()[-1] for line in lines] == ["REBOOT", "1", "1", "Needed"]
    plan = run.swarm("node reboot --all --if-needed --dry-run")
    assert plan == "1. Reboot n3 (kernel 7 is installed)\n"
    assert (run.attempt("node reboot --all").code, run.row) == (1, None)
    assert run.attempt("node reboot --all --if-needed", "y\n").code == 0
    assert run.finish() == ("completed", "", [0, 0, 1])
    assert "REBOOT" not in run.swarm("node ls")


def test_one_locked_server_is_an_outage_that_the_plan_names(start):
    """Its unlock may come after the deadline. A service that was failing holds nothing up."""
    run = start("1 0 autolock")
    run.swarm(f"{CREATE} files --mount src=files,dst=/files --publish 80:80 web:1")
    run.swarm(f"{CREATE} broken crash:1")
    run.cluster.wait(10)
    run.broken.add("n1")
    plan = run.begin()
    for text in ("no quorum", "swarm unlock", "get no answer", "local volume", "no other node"):
        assert text in plan
    run.cluster.wait(900)
    run.tell("autolock unlock")
    assert run.finish() == ("completed", "", [1])
    assert len(run.cluster.list_running(("front", "files"))) == 2


def test_tasks_that_cannot_move_stay_until_the_shutdown(start):
    """And the next node waits until they run again."""
    run = start("1 2")
    run.swarm(f"{CREATE} agent --mode global web:1")
    run.swarm(f"{CREATE} each --replicas 3 --replicas-max-per-node 1 web:1")
    run.swarm(f"{CREATE} files --constraint node.hostname==n2 --mount src=f,dst=/f web:1")
    run.cluster.wait(10)
    plan = run.begin("n2 n3")
    assert [line.split()[2] for line in plan.splitlines() if "Outage" in line] == ["files"]
    for name in ("n2", "n3"):
        run.until(lambda name=name: run.is_at(name, RebootStep.REBOOT))
        assert len(run.cluster.list_running(("agent", "each", "files"))) == 7
    assert run.finish() == ("completed", "", [0, 1, 1])


def test_service_whose_outage_was_not_planned_keeps_its_node(start):
    """The other node is paused after the plan was made."""
    run = start("1 1")
    run.swarm(f"{CREATE} late web:1")
    run.cluster.wait(10)
    (container,) = run.cluster.list_running("late")
    name, other = container.host.name, next(h for h in run.hosts if h != container.host.name)
    assert "service late" not in run.begin(name)
    run.swarm(f"node update --availability pause {other}")
    outcome, message, boots = run.finish()
    assert (outcome, "runs on no other node" in message, boots) == ("failed", True, [0, 0])


def test_node_of_the_previous_release_is_skipped(start):
    """No run begins before all managers are upgraded, and the exit code tells of the skipped."""
    run = start("1 2 upgrade")
    assert "until all managers are upgraded" in run.attempt("node reboot --all --yes").errors
    for name in ("n1", "n2"):
        run.tell(f"upgrade {name}")
        run.tell(f"after 0 restart {name} for 1")
        run.cluster.wait(30)
    assert "cannot reboot node n3: its swarmd is too old" in run.attempt("node reboot n3").errors
    run.broken.add("n1")
    said = run.attempt("node reboot --all --yes --detach")
    assert (said.code, "skipped: n3" in said.errors) == (1, True)
    assert run.finish() == ("completed", "", [1, 1, 0])
