"""Each action, spec field and label is classified, and what reaches the node needs host access."""

import re
from itertools import combinations

import pytest

from engine.server.app import ROUTES
from manager.access import actions
from manager.access.allowlist import LABELS
from manager.access.servicelist import CLUSTER_OBJECTS
from proto.objects import (
    Driver,
    FileSpec,
    GenericResource,
    Mount,
    NetworkAttachmentConfig,
    NetworkSpec,
    Privileges,
    ResourceRequirements,
    Resources,
    ServiceSpec,
    Ulimit,
)
from tests.support.packages import PACKAGES, ROOT
from tests.unit.access.conftest import spec_of

SETS = (actions.OPEN, actions.SELF_SERVICE, actions.ADMIN_ONLY, actions.GRANTABLE)
WITHOUT_ROUTE = {
    "host.access",
    "image.scan",
    "node.schedule",
    "secret.use",
    "config.use",
    "volume.use",
    "image.use",
    "variable.read",
}


def test_each_action_is_in_exactly_one_set():
    """An action of no route is one of the few that specs need."""
    assert [first & second for first, second in combinations(SETS, 2) if first & second] == []
    assert set().union(*SETS) == {route.action for route in ROUTES} | WITHOUT_ROUTE
    assert actions.HANDLER_CHECKED <= actions.GRANTABLE


def test_view_only_has_no_action_of_a_route_that_changes_anything():
    """Waiting for a container is a POST, and so is a report, whose scan needs `image.scan`."""
    viewing = set(actions.BUILT_IN_ROLES["view-only"].actions)
    posting = {route.action for route in ROUTES if not route.is_read}
    assert posting & viewing == {"container.wait", "vuln.inspect"}


@pytest.mark.parametrize("kind", [ServiceSpec, NetworkSpec, FileSpec])
def test_each_field_of_a_spec_is_classified(kind):
    """Add a rule to `manager/access/servicelist.py`."""
    assert CLUSTER_OBJECTS.unclassified(kind) == []


def test_each_swarm_label_is_classified():
    """Add a rule to `LABELS` in `manager/access/allowlist.py`."""
    sources = (path for package in PACKAGES for path in (ROOT / package).rglob("*.py"))
    texts = (path.read_text() for path in sources if "allowlist" not in path.name)
    found = {label for text in texts for label in re.findall(r'"(swarm\.[a-z][a-z0-9.-]*)"', text)}
    not_labels = {*actions.ADMIN_ONLY, *actions.OPEN, "swarm.engine"}  # The last is a logger.
    not_labels |= {"swarm.daemon", "swarm.servers", "swarm.tools"}  # Cgroups.
    assert sorted(found - not_labels - LABELS.keys()) == []


def volume(**values):
    """Return a spec with a volume."""
    return spec_of(mounts=(Mount(source="data", target="/data", **values),))


def resources(**values):
    """Return a spec with resources."""
    return spec_of(task={"resources": ResourceRequirements(**values)})


def network(**values):
    """Return a spec with a network."""
    return spec_of(task={"networks": (NetworkAttachmentConfig(**values),)})


BIND = {"type": "none", "o": "bind", "device": "/"}
REACHING = [
    ("bind mounts", volume(type="bind")),
    ("driver options", volume(volume_driver=Driver("local", BIND))),
    ("driver options", volume(volume_driver=Driver("", BIND))),
    ("with a driver", volume(volume_driver=Driver("sshfs"))),
    ("tmpfs options", volume(type="tmpfs", tmpfs_options=(("dev",),))),
    ("added capabilities", spec_of(capability_add=("NET_ADMIN",))),
    ("seccomp", spec_of(privileges=Privileges(seccomp_mode="unconfined"))),
    ("seccomp", spec_of(privileges=Privileges(seccomp_profile=b"{}"))),
    ("AppArmor", spec_of(privileges=Privileges(apparmor_mode="disabled"))),
    ("SELinux", spec_of(privileges=Privileges(selinux_disable=True))),
    ("sysctl kernel.shmmax", spec_of(sysctls={"kernel.shmmax": "1"})),
    ("OOM", spec_of(oom_score_adj=-1)),
    ("priority", spec_of(ulimits=(Ulimit("rtprio", 99, 99),))),
    ("unlimited processes", resources(limits=Resources(pids=-1))),
    ("more than 16384", resources(limits=Resources(pids=10**6))),
    ("generic", resources(reservations=Resources(generic=(GenericResource("gpu", "1"),)))),
    ("host's network", network(target="host")),
    ("network option", network(target="app", driver_options={"com.docker.network.x": "1"})),
    ("log driver", spec_of(task={"log_driver": Driver("syslog")})),
    ("priority above 50", spec_of(labels={"swarm.priority": "51"})),
    ("did you mean swarm.route", spec_of(labels={"swarm.rout": ""})),
    ("unknown label swarm.new", spec_of(labels={"swarm.new": ""})),
    ("driver other than", NetworkSpec(driver="macvlan")),
    ("configuration network", NetworkSpec(config_from="uplink")),
    ("ingress", NetworkSpec(is_ingress=True)),
]
CONTAINER_LABELS = {
    "swarm.privileged": "true",
    "swarm.devices": "/dev/null",
    "swarm.gpus": "all",
    "swarm.pid": "host",
    "swarm.ipc": "host",
    "swarm.uts": "host",
    "swarm.worker.anything": "",
}


@pytest.mark.parametrize(("words", "spec"), REACHING)
def test_what_reaches_the_node_is_found(words, spec):
    """The message says what it is."""
    (found,) = CLUSTER_OBJECTS.violations(spec)
    assert words in found


@pytest.mark.parametrize("label", CONTAINER_LABELS)
def test_labels_that_reach_the_node_are_found(label):
    """They are labels of the container."""
    container = ServiceSpec().task.container.__class__(labels={label: CONTAINER_LABELS[label]})
    assert len(CLUSTER_OBJECTS.violations(container)) == 1


def test_an_ordinary_service_needs_no_host_access():
    """Stricter settings than the defaults are fine, too."""
    spec = spec_of(
        labels={"swarm.autoscale": "max=3,cpu=70%", "swarm.priority": "10", "team": "web"},
        task={"log_driver": Driver("json-file", {"max-size": "1m"})},
        mounts=(Mount(source="data", target="/data"), Mount("tmpfs", target="/tmp")),
        privileges=Privileges(no_new_privileges=True, seccomp_mode="default"),
        capability_drop=("ALL",),
        sysctls={"net.core.somaxconn": "1024"},
        ulimits=(Ulimit("nofile", 1024, 1024),),
        oom_score_adj=100,
    )
    assert CLUSTER_OBJECTS.violations(spec) == []
