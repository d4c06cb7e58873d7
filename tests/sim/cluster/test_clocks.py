"""A clock that is wrong by years costs no valid certificate, and its correction is noticed."""

import pytest
from cryptography import x509

from manager.certificates.hosts import managed
from manager.certificates.settings import private_ca

from .cluster import open_cluster
from .play import Player

YEAR = 365 * 86_400


def deploy_site(cluster, shape="1 0"):
    """Form a cluster with a route whose certificate is from the private CA."""
    Player(cluster).perform(f"cluster {shape} route")
    cluster.require("n1", "proxy enable --issuer cluster")
    cluster.require("n1", "service create -d --no-resolve-image --name a --route a.test:80 web:1")
    cluster.wait(5)


@pytest.fixture
def lone():
    """A single server with a site."""
    with open_cluster(1) as cluster:
        deploy_site(cluster)
        yield cluster


def read_certificates(cluster):
    """Return the certificates of the route, the private CA, the cluster's CA and each node."""
    view = cluster.find_leader().store.view()
    texts = [managed(view, "cluster", "a.test").chain_pem, private_ca(view).certificate_pem]
    texts = [text.encode() for text in (*texts, view.cluster.root_ca_certificate_pem)]
    texts += [h.node._parts.certificate.source().certificate_pem for h in cluster.hosts.values()]
    return [x509.load_pem_x509_certificate(text) for text in texts]


def is_valid(certificate, now):
    """Judge the dates, which the simulator's TLS ignores."""
    start, end = certificate.not_valid_before_utc, certificate.not_valid_after_utc
    return start.timestamp() <= now < end.timestamp()


def set_clock(cluster, offset, name="n1", seconds=5):
    """Set a host's clock, and wait for less than any loop's period."""
    cluster.hosts[name].clock.offset = offset
    cluster.wait(seconds)


def assert_all_valid(cluster):
    """Check all certificates by the clock of n1."""
    now = cluster.hosts["n1"].clock.wall()
    assert all(is_valid(certificate, now) for certificate in read_certificates(cluster))
    assert " valid " in cluster.require("n1", "certificate ls")


def test_server_that_boots_years_behind_keeps_its_certificates(lone):
    """It says why, issues nothing, and goes on once the clock is set."""
    before, host = read_certificates(lone), lone.hosts["n1"]
    Player(lone).perform("after 0 unplug n1 for 2")
    lone.wait(1)
    host.clock.offset = -4 * YEAR
    lone.wait(40)

    assert "it is kept, but the clock is behind" in lone.require("n1", "certificate ls")
    alerts = lone.require("n1", "alert ls")
    assert "On the leader, the clock is behind" in alerts
    assert "certificate/" not in alerts
    assert "the clock is behind" in lone.run("n1", "certificate renew a.test").errors
    assert read_certificates(lone) == before

    set_clock(lone, 0)
    assert_all_valid(lone)
    lone.wait(60)
    assert "clock" not in lone.require("n1", "alert ls")
    assert read_certificates(lone) == before


def test_no_role_replaces_certificates_when_its_clock_falls_behind():
    """Nor does a leader give an expired certificate to a node that asks for a new one."""
    with open_cluster(1) as cluster:
        deploy_site(cluster, "3 1")
        before = read_certificates(cluster)
        for name in ("n4", "n2", "n1"):
            set_clock(cluster, -4 * YEAR, name)
            assert read_certificates(cluster) == before
            if name != "n1":
                set_clock(cluster, 0, name)
        worker = cluster.hosts["n4"].node._parts.certificate
        cluster.loop.call_soon(worker.hurry)
        cluster.wait(5)
        assert "the clock is behind" in worker.trouble
        assert read_certificates(cluster) == before

        set_clock(cluster, 0, seconds=20)
        assert not worker.trouble
        assert_all_valid(cluster)


def test_certificates_from_a_clock_that_was_ahead_are_replaced(lone):
    """The same state results if the later time was right, so the route's is valid for both."""
    set_clock(lone, 4 * YEAR)
    assert_all_valid(lone)
    later = lone.hosts["n1"].clock.wall()

    set_clock(lone, 0)
    assert_all_valid(lone)
    assert is_valid(read_certificates(lone)[0], later)
    lone.wait(30)
    assert "clock has gone back" in lone.require("n1", "alert ls")

    set_clock(lone, 86_400, seconds=60)
    assert_all_valid(lone)
    assert not is_valid(read_certificates(lone)[0], later)
    assert "clock" not in lone.require("n1", "alert ls")


def test_cluster_created_years_ahead_recovers_by_a_rotation(lone):
    """That is the remedy which the messages name. The private CA keeps its key."""
    before = read_certificates(lone)
    set_clock(lone, -4 * YEAR)
    lone.require("n1", "ca --rotate -d")
    lone.wait(10)
    assert_all_valid(lone)
    assert read_certificates(lone)[1].public_key() == before[1].public_key()
    assert is_valid(read_certificates(lone)[0], lone.hosts["n1"].clock.wall() + 4 * YEAR)


def test_cluster_created_decades_behind_recovers(monkeypatch):
    """Roots that were valid for 20 years from then would have expired."""
    monkeypatch.setattr("tests.sim.cluster.host._Clock.offset", -50 * YEAR)
    with open_cluster(1) as cluster:
        deploy_site(cluster)
        set_clock(cluster, 3 * YEAR)
        assert_all_valid(cluster)
