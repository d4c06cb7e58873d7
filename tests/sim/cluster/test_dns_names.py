"""DNS names follow the nodes whose proxy serves, whatever fails meanwhile."""

import random

import pytest

from .cluster import open_cluster
from .play import Player

NAMES = ("example.com.", "*.example.com.")
FOREIGN = (NAMES[0], "2001:db8::99")
PUBLIC = {f"n{i}": f"198.51.100.{i}" for i in range(1, 4)}


class Site:
    """Three managers, whose names have another owner's record too."""

    def __init__(self, cluster):
        self.cluster, self.tell = cluster, Player(cluster).perform
        self.tell("cluster 3 0 route")
        self.zone = cluster.features["route"]._authority.zone
        self.zone.records.add(FOREIGN)
        for name, address in PUBLIC.items():
            cluster.require("n1", f"node update --label-add swarm.public-address={address} {name}")
        names = " ".join(f"--dns-name '{name}'" for name in NAMES)
        self.said = cluster.require("n1", f"proxy enable {names}")
        self.faults, self.zone.on_change = [], self._check

    def _check(self):
        if FOREIGN not in self.zone.records or not all(map(self.list_hosts, NAMES)):
            self.faults.append(sorted(self.zone.records))

    def list_hosts(self, name=NAMES[1]):
        """Return the hosts to which a name leads."""
        return [host for host, address in PUBLIC.items() if (name, address) in self.zone.records]

    def list_alerts(self, host="n1"):
        """Return the summaries of the alerts about names."""
        return [
            row["Summary"] for row in self.cluster.list(host, "alert ls") if row["Rule"] == "dns"
        ]


@pytest.fixture
def site(request, tmp_path, monkeypatch):
    """No record ever becomes empty, and the other owner's stays."""
    monkeypatch.chdir(tmp_path)
    with open_cluster(getattr(request, "param", 1)) as cluster:
        yield (site := Site(cluster))
        assert site.faults == []


@pytest.mark.parametrize("name", ["n1", "n3"])
def test_dead_server_is_withdrawn_within_30_seconds(site, name):
    """Also if it was the leader."""
    assert "198.51.100.1, 198.51.100.2, 198.51.100.3 (TTL" in site.said
    assert "also leads to 2001:db8::99" in site.said
    site.cluster.wait(60)
    site.tell(f"after 0 unplug {name} for 100")
    site.cluster.wait(27)
    assert [site.list_hosts(n) for n in NAMES] == [[h for h in PUBLIC if h != name]] * 2
    site.cluster.wait(100)
    assert site.list_hosts() == list(PUBLIC)


def test_restart_of_a_daemon_and_a_new_leader_change_nothing(site):
    """The proxy goes on serving."""
    site.zone.on_change = lambda: site.faults.append("a change")
    site.tell("after 0 restart n1 for 10")
    site.cluster.wait(400)


def test_failing_server_is_refused_when_set_and_raises_an_alert_later(site):
    """The proxy serves meanwhile, and the name catches up."""
    site.tell("route dns fails 200")
    refused = site.cluster.run("n1", "proxy enable --dns-name other.example.com")
    assert (refused.code, "SERVFAIL" in refused.errors) == (1, True)
    site.cluster.require("n1", "node update --label-add swarm.public-address= n3")
    site.cluster.wait(120)
    assert sum("is not kept up to date" in text for text in site.list_alerts()) == len(NAMES)
    site.cluster.wait(300)
    assert site.list_hosts() == ["n1", "n2"]
    assert ["also leads to" in text for text in site.list_alerts()] == [True]


def test_last_addresses_stay_without_a_proxy(site):
    """And a former leader's late request is undone."""
    site.tell("route n1 proxy enable --node-label edge")
    site.cluster.wait(10)
    site.zone.records.add((NAMES[1], PUBLIC["n2"]))
    site.cluster.wait(310)
    assert site.list_hosts() == ["n1"]
    site.tell("route n1 proxy disable")
    site.cluster.wait(60)
    assert site.list_hosts() == ["n1"]


@pytest.mark.parametrize("site", range(2, 4), indirect=True)
def test_names_converge_after_any_faults(site, request):
    """A server that has come and gone waits for up to ten minutes."""
    rng = random.Random(request.node.name)
    for _ in range(8):
        kind = rng.choice(("unplug", "isolate", "kill", "restart"))
        host = rng.choice(("leader", *PUBLIC))
        site.tell(f"after {rng.random() * 5:.1f} {kind} {host} for {rng.choice((3, 20, 45))}")
        if rng.random() < 0.4:
            site.tell(f"route dns {rng.choice(('fails', 'hangs'))} {rng.choice((5, 40))}")
        site.cluster.wait(rng.choice((10, 55)))
    site.cluster.wait(700)
    assert [site.list_hosts(name) for name in NAMES] == [list(PUBLIC)] * 2
