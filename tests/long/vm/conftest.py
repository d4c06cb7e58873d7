"""One cluster of a Debian 12 VM and a Debian 13 VM, which all tests here share.

`make vm-test` runs them, always with software emulation. Any selection of them works. If it has the
test of the installation, Swarm is installed inside fresh VMs; if not, it is on their disks already,
which saves minutes. With SWARM_VM_LAB=NAME the lab has that name and stays up for the next run.
"""

import re

import pytest

from tests.long.vm.cluster import DOWNLOADS, HOSTS, STACK, SUITES, on_both, open_lab, read_kept_name


@pytest.fixture(scope="session")
def vms(request):
    """The lab, which has no Swarm yet if the installation is tested."""
    options = ["--managers=1", "--workers=1"]
    options += [f"--suite={','.join(SUITES.values())}", f"--download={','.join(DOWNLOADS)}"]
    if any(item.name.startswith("test_readme") for item in request.session.items):
        options.append("--no-install")
    with open_lab("vm", *options, kept=read_kept_name()) as lab:
        yield lab


@pytest.fixture(scope="session")
def installed(vms):
    """The cluster. On fresh VMs it is created by the commands of the README."""
    if vms.host("m1").daemon_status() == "no daemon":
        on_both(vms.install_swarm)
        vms.sh("w1", re.search(r"swarm join --token .*", vms.sh("m1", "swarm init"))[0])
        on_both(lambda host: vms.sh(host, "swarm image load --input images/web.tar"))
    return vms


@pytest.fixture(scope="session")
def deployed(installed):
    """The cluster with the stack."""
    if not installed.get("m1", "/services"):
        deploy = ("stack", "deploy", "--detach", "--resolve-image=never")
        installed.swarm("m1", *deploy, "--compose-file", str(STACK), "app")
    return installed


@pytest.fixture
def cluster(deployed):
    """The cluster, once its stack runs and answers."""
    deployed.wait_for_stack()
    return deployed


@pytest.fixture(params=HOSTS, ids=SUITES.get)
def host(request):
    """Each host in turn."""
    return request.param
