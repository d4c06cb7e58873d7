"""Compares exit codes, states and alerts with what containers and visitors have really done."""

import contextlib
import itertools
import json
import random
import time
from types import SimpleNamespace
from typing import NamedTuple
from unittest import mock

import pytest
from msgspec.structs import replace

from cli.commands import common
from proto.routing.outcomes import ANYBODY, VISITORS_MAX
from tests.support.repetitions import choose_seeds

from . import containers
from .cluster import open_cluster
from .models.edge import Edge
from .play import Player

SITE = "site.test"
_TASK = "com.docker.swarm.task.id"
VERSIONS = {
    "good": {},
    "broken": {"BROKEN": "1"},
    "crash": {"LIFE": "0.3"},
    "crash-3": {"LIFE": "3"},
    "crash-15": {"LIFE": "15"},
    "crash-90": {"LIFE": "90"},
}
EVENTS = ("", "leader", "node", "database", "rival", "later-database", "scanner", "early-database")

_OUTAGES = {"database", "early-database"}
_PLACES = {"leader": ["node.hostname==n3"], "node": ["node.hostname!=n2"]}


class Plot(NamedTuple):
    """A new version, and what happens `at` seconds after its deployment.

    Attributes:
        pause: the seconds between two visitors; 0 means that none comes.
        visits_from: when the first one comes.
        is_first: whether there is no old version.
        is_deep: whether visitors come from many addresses to an inner page.
    """

    version: str
    client: str = "up"
    pause: float = 0.0
    visits_from: float = 20.0
    event: str = ""
    at: float = 0.0
    replicas: int = 1
    has_data: bool = False
    is_first: bool = False
    is_deep: bool = False


def draw_plot(seed):
    """Return the plot of a seed."""
    rng = random.Random(f"{seed}/probation")
    event = rng.choice(EVENTS)
    return Plot(
        version=rng.choice(("good", "good", "broken", *VERSIONS)),
        client=rng.choice(("up", "stack deploy", "up -d")),
        pause=rng.choice((0, 2, 150)),
        visits_from=rng.choice((0, 20)),
        event=event,
        at=rng.choice((1, 2, 4) if event == "rival" else (1, 3, 14, 30)) + rng.random(),
        replicas=rng.randint(1, 2),
        has_data=rng.random() < 0.15,
        is_first=rng.random() < 0.2,
        is_deep=rng.random() < 0.5,
    )


class Site(Edge):
    """A web service and its database, without which it fails its requests and cannot start.

    Attributes:
        lives: by version, the start and the end of each container.
        statuses: by version, those of its responses.
    """

    def __init__(self, cluster, plot):
        super().__init__(cluster)
        self.cluster, self.plot, self.lives, self.statuses = cluster, plot, {}, {}
        self.is_visited, self._visitors = True, itertools.cycle(range(2, VISITORS_MAX))
        self.has_broken_database = False
        self.host = "n2" if plot.event in {"leader", "node"} else "n1"

    def _has_database(self):
        return bool(self.cluster.list_running("shop_db")) and not self.has_broken_database

    def respond(self, config):
        status = super().respond(config) if self._has_database() else 500
        self.statuses.setdefault(_read(config)["V"], []).append(status)
        return status

    @contextlib.contextmanager
    def install(self):
        usual = containers._Runtime._script

        def script(runtime, config):
            life = _read(config).get("LIFE")
            if "V" in _read(config) and self.plot.event in _OUTAGES and not self._has_database():
                life = life or (1 if self.plot.at % 1 < 0.5 else None)
            if "V" not in _read(config) and self.has_broken_database:
                life = 0.1
            found = usual(runtime, config)
            return replace(found, run_seconds=float(life), exit_code=1) if life else found

        with super().install(), mock.patch.object(containers._Runtime, "_script", script):
            yield

    def form(self):
        """Start the cluster; on three nodes, the database and the proxy share one."""
        cluster = self.cluster
        Player(cluster).perform("cluster 3 0" if self.host == "n2" else "cluster 1 0")
        cluster.require(self.host, f"node update --label-add edge {self.host}")
        cluster.require(self.host, "proxy enable --issuer cluster --node-label edge")

    def look(self):
        """Note which containers run."""
        now = self.cluster.loop.time()
        for found in self.cluster.list_running("shop_web"):
            lives = self.lives.setdefault(found.variables["V"], {})
            lives.setdefault(found.task, [now, now])[1] = now

    def deploy(self, name, version="good", client="up", database="web:1"):
        """Deploy the web service with a name for its version."""
        place = [f"node.hostname=={self.host}"]
        web = {
            "image": "web:1",
            "environment": {"V": name, **VERSIONS[version]},
            "volumes": ["files:/files"] * self.plot.has_data,
            "deploy": {
                "replicas": 1 if self.plot.has_data else self.plot.replicas,
                "labels": {"swarm.route": f"{SITE}:80"},
                "placement": {"constraints": _PLACES.get(self.plot.event, [])},
            },
        }
        db = {"image": database, "volumes": ["rows:/rows"]}
        services = {"web": web, "db": db | {"deploy": {"placement": {"constraints": place}}}}
        text = json.dumps({"services": services, "volumes": {"files": {}, "rows": {}}})
        (file := self.cluster.root / "compose.yml").write_text(text)
        return self.cluster.run(self.host, f"{client} --resolve-image never -c {file} shop")

    def visit(self):
        """Send a request without waiting for it."""
        if self.is_visited:
            visitor = next(self._visitors) if self.plot.is_deep else ANYBODY
            self.cluster.loop.create_task(self.send_request(SITE, 0.01, visitor))

    def scan(self):
        """Send a request that no version can answer, always from the same address."""
        self.cluster.loop.create_task(self.send_request(SITE, 0.01, 1, is_bad=True))

    def read_version(self):
        """Return the version that the service is to have."""
        spec = self.cluster.inspect_service(self.host, "shop_web")["Spec"]
        return dict(e.split("=") for e in spec["TaskTemplate"]["ContainerSpec"]["Env"])["V"]

    def read_state(self):
        """Return what `swarm ps` says of the web service."""
        return self.cluster.list(self.host, "ps -p shop web")[0]["State"]

    def list_outcomes(self):
        """Return those of the deployments, the oldest first."""
        line = "stack deployments shop --format {{.Outcome}}"
        return self.cluster.require(self.host, line).split()[::-1]

    def list_alerts(self):
        """Return the rules of the web service's alerts whose problems are said to be present."""
        rows = self.cluster.list(self.host, "alert ls")
        present = (row for row in rows if not row["Summary"].startswith("Recovered"))
        return {row["Rule"] for row in present if row["Object"] == "service/shop_web"}


def _read(config):
    return dict(entry.split("=", 1) for entry in config.env)


@contextlib.contextmanager
def open_site(seed, plot):
    """Provide a site, whose old version has served unless the plot has none."""
    with open_cluster(seed) as cluster, (site := Site(cluster, plot)).install():
        site.form()
        if not plot.is_first:
            assert site.deploy("old").code == 0
            cluster.wait(20)
            site.visit()
            cluster.wait(3)
        yield site


def _begin_event(site):
    cluster, plot = site.cluster, site.plot
    if plot.event == "leader":
        Player(cluster).perform("after 0 unplug n1 for 20")
    elif plot.event == "node":
        victim = next((c.host.name for c in cluster.list_running("shop_web")), "n3")
        Player(cluster).perform(f"after 0 unplug {victim} for 40")
    elif plot.event == "database":
        cluster.require(site.host, "service stop shop_db")
        cluster.wait(3)
        for found in cluster.list_running("shop_web") if plot.at % 1 < 0.5 else ():
            runtime = found.host.machine.runtime
            runtime._end(runtime._containers[found.config.id], 1)
    elif plot.event == "scanner":
        for tick in range(140):
            cluster.loop.after(tick / 2, site.scan)
    elif plot.event == "rival":
        site.deploy("rival", client="stack deploy -d")
    elif plot.event == "later-database":
        cluster.require(site.host, "service update -d --no-resolve-image --image web:2 shop_db")


def _play(site):
    """Deploy the new version, and return the command's outcome with its time; then let all pass."""
    cluster, plot = site.cluster, site.plot
    began, pending = cluster.loop.time(), [plot.event]
    is_early = plot.event in {"leader", "node", "rival", "scanner"}
    if plot.event == "early-database" and not plot.is_first:
        (database,) = cluster.list_running("shop_db")
        site.has_broken_database = True
        database.host.machine.runtime._end(
            database.host.machine.runtime._containers[database.config.id], 1
        )
        # With both backoffs, a longer outage would outlast the simulator's wait for a command.
        cluster.loop.after(min(plot.at, 4) + 10, setattr, site, "has_broken_database", False)
    if plot.pause:
        cluster.loop.after(plot.visits_from, cluster.repeat, plot.pause, site.visit)

    for tick in range(900):
        cluster.loop.after(tick / 10, site.look)

    def sleep(seconds):
        if is_early and pending and cluster.loop.time() >= began + plot.at:
            pending.clear()
            _begin_event(site)
        time.sleep(seconds)

    with mock.patch.object(common, "time", SimpleNamespace(sleep=sleep)):
        outcome = site.deploy("new", plot.version, plot.client)
    ended, had_event = cluster.loop.time(), not pending
    if pending:
        cluster.wait(max(began + plot.at + (0 if is_early else 20) - ended, 0))
        _begin_event(site)
    if plot.event == "database":
        cluster.wait(60)
        cluster.require(site.host, "service start -d shop_db")
    is_slow = plot.pause > 100 or plot.version == "crash-90"
    cluster.wait(460 if is_slow else 200 if plot.event == "early-database" else 130)
    site.is_visited = False
    cluster.wait(20)
    return outcome, ended, had_event


def check_plot(seed, plot):
    """Play a plot, and assert what must hold whatever it is."""
    with open_site(seed, plot) as site:
        outcome, ended, had_event = _play(site)
        _check_exit_code(site, outcome, ended, is_disturbed=had_event and bool(plot.event))
        _check_version(site)
        _check_reports(site)


def _check_exit_code(site, outcome, ended, *, is_disturbed):
    plot, lives = site.plot, site.lives.get("new", {}).values()
    if outcome.code == 0 and plot.client != "up -d":
        assert any(min(last, ended) - first >= 4.5 for first, last in lives), outcome
    if outcome.code == 0:
        assert any(first <= ended + 0.2 for first, _ in lives), outcome
    if plot.version == "good" and not (is_disturbed and plot.event == "rival"):
        assert outcome.code == 0 or plot.has_data, outcome.errors


def _check_version(site):
    plot, version = site.plot, site.read_version()
    record = site.list_outcomes()[0 if plot.is_first else 1]
    if plot.event == "rival":
        assert version == "rival"
        return
    failed = site.statuses.get("new", [])
    is_bad = plot.version.startswith("crash") or (plot.version == "broken" and len(failed) >= 3)
    if plot.version == "good":
        assert version == "new", "a good version is taken back"
        assert record == "succeeded"
    elif plot.has_data or plot.is_first:
        assert version == "new", "a version with data is taken back"
    elif is_bad and plot.event in {"", "leader"} and not _is_excused(site):
        assert version == "old"
        assert "update-rolled-back" in site.list_alerts()
    elif plot.event == "later-database" and plot.version == "crash-90":
        assert version == "new", "a version is taken back after a change of its database"
    if version == "old" or (is_bad and not plot.event):
        assert record == "failed"


def _is_excused(site):
    """Requests that fail while a node or the leader is lost may be forgotten."""
    is_seldom = site.plot.version == "broken" and site.plot.pause > 100
    return is_seldom and site.plot.event == "leader"


def _check_reports(site):
    """What is said at the end must be true of the version that the service has."""
    plot, version = site.plot, site.read_version()
    statuses = site.statuses.get(version, [])
    state, alerts = site.read_state(), site.list_alerts() - {"update-rolled-back"}
    said = site.cluster.run(site.host, "doctor").output.splitlines()
    doctor = " ".join(line for line in said if "If node" not in line)  # Its tasks are constrained.
    if version != "new" or plot.version == "good":
        if plot.event == "scanner" and not plot.pause and version == "new":
            assert (state, alerts) == ("Failing", {"route-errors"})
        elif statuses[-1:] != [500] and plot.event != "scanner":
            assert state == ("Warning" if site.list_alerts() else "Running")
            assert (alerts, "shop_web" in doctor) == (set(), False)
    elif plot.version.startswith("crash") or statuses[-3:] == [500] * 3:
        assert state != "Running"
        assert alerts


PLOTS = (
    Plot("good", pause=2, event="database", at=14.2),
    Plot("good", pause=2, event="node", at=14, replicas=2),
    Plot("good", event="scanner", at=1),
    Plot("good", pause=2, event="scanner", at=1, replicas=2),
    Plot("good", event="scanner", at=14),
    Plot("good", event="early-database", at=14.2),
    Plot("good", pause=2, visits_from=0, event="early-database", at=14.7),
    Plot("broken", pause=150),
    Plot("broken", pause=2, visits_from=60, event="leader", at=14, is_deep=True),
    Plot("broken", "stack deploy", pause=2, has_data=True),
    Plot("crash-15", "stack deploy", replicas=2),
    Plot("crash-15", is_first=True),
    Plot("crash-3", event="leader", at=1.5, is_first=True),
    Plot("crash-90", event="later-database", at=30),
    Plot("good", event="rival", at=1),
)


@pytest.mark.parametrize("plot", PLOTS)
def test_plot(plot):
    """One of each kind."""
    check_plot(1, plot)


def test_version_that_gets_its_first_requests_after_the_canary_is_taken_back():
    """Its update is still going then."""
    check_plot(1212, Plot("broken", "stack deploy", pause=2, visits_from=0, replicas=2))


@pytest.mark.parametrize(
    ("keys", "is_taken_back"),
    [
        ({"volumes": ["./script:/script:ro"]}, True),
        ({"volumes": ["./script:/script"]}, True),
        ({"configs": ["script"]}, True),
        ({"secrets": ["script"]}, False),
    ],
)
def test_edited_file_is_a_new_version_but_a_new_password_is_not(keys, is_taken_back):
    """The services are the same, and only the file has changed."""
    with open_cluster(1) as cluster:
        usual, versions = containers._Runtime._script, []

        def script(runtime, config):
            found = usual(runtime, config)
            is_new = (
                versions
                and cluster.committed.tasks.get(config.labels[_TASK]).spec_version > versions[0]
            )
            return replace(found, run_seconds=15.0, exit_code=1) if is_new else found

        files = {"script": {"file": "script"}}
        services = {"web": {"image": "web:1", "restart": "always", **keys}}
        text = json.dumps({"services": services, "configs": files, "secrets": files})
        (file := cluster.root / "compose.yml").write_text(text)
        with mock.patch.object(containers._Runtime, "_script", script):
            Player(cluster).perform("cluster 1 0")
            for content in ("good", "crashes"):
                (cluster.root / "script").write_text(content)
                cluster.require("n1", f"up --resolve-image never -c {file} shop")
                versions += (service.spec_version for service in cluster.committed.services)
                cluster.wait(120)
        (service,) = cluster.committed.services
        assert (service.spec_version == versions[0]) == is_taken_back


def test_next_leader_knows_that_a_version_has_answered():
    """Something outside the cluster then fails all its requests."""
    with open_site(1, Plot("good", event="leader")) as site:
        assert site.deploy("new").code == 0
        site.visit()
        site.cluster.wait(5)
        _begin_event(site)
        site.cluster.wait(40)
        with mock.patch.object(Edge, "respond", return_value=500):
            site.cluster.repeat(2, site.visit)
            site.cluster.wait(60)
        assert (site.read_version(), site.list_alerts()) == ("new", {"route-errors"})


@pytest.mark.repeated
@pytest.mark.parametrize("seed", choose_seeds(1, 100))
def test_drawn_plot(seed):
    """Any combination."""
    check_plot(seed, draw_plot(seed))
