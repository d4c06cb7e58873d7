"""Each fault of a node or of the cluster is found under its topic, with a remedy."""

from types import SimpleNamespace

import pytest

from manager.authority.root import create_root
from manager.doctor.cluster import clock_check, quorum_checks, root_checks, security_checks
from node.doctor.checks import DiskRoom, NodeReadings, checks_of
from proto.objects import Cluster, ClusterSpec
from worker.runtime.api import ContainerConfig, ContainerMount, LogConfig


@pytest.mark.parametrize(
    ("readings", "topic", "grade"),
    [
        ({"is_locked": True}, "node", "failure"),
        ({"troubles": ("the disk is full",)}, "node", "failure"),
        ({"is_clock_set": False}, "clock", "advice"),
        ({"disks": (DiskRoom("/x", 1 << 20, 0.01, 1.0),)}, "disk", "warning"),
        ({"disks": (DiskRoom("/x", 1 << 40, 0.05, 0.01),)}, "disk", "warning"),
        ({"controllers": frozenset({"cpu", "cpuset", "pids"})}, "cgroups", "warning"),
        ({"missing_modules": ("vxlan",)}, "kernel", "failure"),
        ({"has_wireguard": False}, "kernel", "advice"),
        ({"closed_ports": {"192.0.2.1:2378": "no response"}}, "ports", "failure"),
        ({"nftables_error": "no library"}, "firewall", "failure"),
        ({"dropping_chains": {"inet x y": "accept them"}}, "firewall", "warning"),
        ({"strays": ("/x",)}, "leftovers", "warning"),
        ({"modes": {"/x": 0o666}}, "security", "failure"),
        ({"has_user_ranges": False}, "security", "advice"),
        ({"has_apparmor": False}, "security", "advice"),
        ({"is_bridge_open": True}, "security", "advice"),
        ({"opens_ports_to_containers": True}, "security", "advice"),
        ({"tracked_share": 0.9}, "kernel", "warning"),
        ({"is_forwarding": False}, "firewall", "failure"),
        ({"blocked_ports": {"ufw": (2377, 2378)}}, "firewall", "warning"),
        ({"web_port": 8443, "web_firewalls": ("ufw",)}, "firewall", "warning"),
        ({"lost_address": "192.0.2.1"}, "node", "failure"),
        ({"is_haproxy_idle": True}, "node", "advice"),
        ({"low_limits": {"fs.inotify.max_user_instances": (128, 8192)}}, "kernel", "warning"),
        ({"docker_socket_owner": "dockerd"}, "node", "advice"),
        ({"mesh_problem": ("Linux is too old.", "Upgrade it.")}, "kernel", "failure"),
        ({"open_files_max": 1024}, "kernel", "warning"),
        ({"certificate_age": 0.95}, "certificates", "warning"),
        ({"certificate_age": 1.5}, "certificates", "failure"),
        ({"certificate_age": -1.0, "is_certificate_early": True}, "certificates", "failure"),
        ({"images_omitted": "they are too large"}, "images", "warning"),
        ({"inner_mounts": (("data", "media"),)}, "backups", "warning"),
        ({"stopped": 500}, "leftovers", "advice"),
        ({"insecure_registries": ("registry:5000",)}, "security", "advice"),
        (
            {"running": (ContainerConfig(id="c", is_privileged=True, log=LogConfig(max_bytes=1)),)},
            *("security", "advice"),
        ),
    ],
)
def test_one_fault_gives_one_finding(readings, topic, grade):
    """All other topics are in order."""
    (found,) = [one for one in checks_of(NodeReadings(**readings)) if one.grade != "ok"]
    assert (found.topic, found.grade, bool(found.remedy)) == (topic, grade, True)


def test_the_margin_of_the_quorum():
    """It is a failure when a manager is missing or cannot write, and the next ends the quorum."""
    expected = {
        (1, 1): "advice",
        (2, 2): "warning",
        (3, 3): "ok",
        (2, 3): "failure",
        (4, 4): "advice",
        (4, 5): "warning",
        (3, 3, 1): "failure",
        (5, 5, 1): "warning",
    }
    assert {counts: next(quorum_checks(*counts)).grade for counts in expected} == expected


def test_clocks_and_roots():
    """A clock that is off, and a root near its end, are warned of."""
    assert [clock_check(off).grade for off in (-90, 0.2, 90)] == ["warning", "ok", "warning"]
    cluster = Cluster(id="c", root_ca_certificate_pem=create_root(1.8e9).certificate_pem)
    assert [next(root_checks(cluster, now)).grade for now in (1.8e9, 3e9)] == ["ok", "warning"]


def test_a_certificate_that_cannot_be_read_is_not_called_ok():
    """That of a locked manager may have expired long ago."""
    assert "certificates" not in {one.topic for one in checks_of(NodeReadings(is_locked=True))}


@pytest.mark.parametrize(
    ("source", "has_it"),
    [("/var/run/swarm/docker.sock", True), ("/run/swarm/", True), ("/", True), ("/run/s", False)],
)
def test_the_socket_is_found_by_any_path(source, has_it):
    """Also in a directory that is mounted as a whole."""
    container = ContainerConfig(
        id="c", mounts=(ContainerMount(type="bind", source=source, target="/x"),)
    )
    checks = checks_of(NodeReadings(socket="/run/swarm/docker.sock", running=(container,)))
    assert any("API socket" in one.what for one in checks) is has_it


def test_a_passed_security_check_claims_only_what_it_checked():
    """The doctor lists the cluster's and the nodes' results together, and only one may pass."""
    cluster = Cluster(id="c1", spec=ClusterSpec(auto_lock_managers=True))
    (of_cluster,) = security_checks(SimpleNamespace(require_cluster=lambda: cluster, networks=()))
    (of_node,) = [one for one in checks_of(NodeReadings()) if one.topic == "security"]

    assert (of_cluster.grade, of_node.grade) == ("ok", "ok")
    assert of_cluster.what.startswith("Autolock is on, and node certificates")
    assert of_node.what.startswith("This node's daemon settings and running containers pass")
    assert "hardened" not in of_cluster.what + of_node.what
