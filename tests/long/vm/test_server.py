"""One server is installed, backed up and rebooted: `make vm-server`.

This is the shortest test in a VM. Its disk has the package's dependencies already, because apt
needs many minutes for them under emulation.
With SWARM_VM_LAB=NAME the lab is NAME-one, and stays up.
"""

import uuid

import pytest

from tests.long.vm.cluster import MESH_PORT, eventually, list_stops, open_lab, read_kept_name

# The page is in the volume and not in the image.
NOTE = "written before the reboot\n"


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    """A server with a service that serves its volume, and with a backup of that volume."""
    options = ("--only-dependencies", "--managers=1", "--workers=0")
    with open_lab("one", *options, kept=read_kept_name("-one")) as lab:
        if lab.host("m1").daemon_status() == "no daemon":
            lab.install_swarm("m1")
            lab.sh("m1", "swarm init")
            deploy(lab)
            back_up(lab, tmp_path_factory.mktemp("key") / "backup.key")
        yield lab


def deploy(lab):
    """Create the service, and write its page."""
    lab.swarm("m1", "image", "load", "--input", str(lab.host("m1").root.parent / "web.tar"))
    create = ("service", "create", "--no-resolve-image", "--name=web")
    lab.swarm("m1", *create, f"--publish={MESH_PORT}:80", "--mount=src=pages,dst=/www", "web:1")
    write_page(lab, NOTE)


def back_up(lab, key):
    """Make a backup to a directory of the server."""
    lab.swarm("m1", "backup-key", str(key))
    lab.sh("m1", "mkdir /srv/backups")
    lab.swarm(
        "m1", "backup-target", "set", "/srv/backups", "--accept=same-disk", f"--recipient={key}.pub"
    )
    lab.swarm("m1", "backup-target", "run")


def write_page(lab, text):
    """Replace the page from inside the task."""
    lab.swarm("m1", "exec", "web", "sh", "-c", 'printf %s "$0" >/www/index.html', text)


def wait_for_page(lab, text):
    """Wait until a client outside gets this page."""
    eventually(lambda: lab.fetch(lab.host("m1").address, MESH_PORT), text)


def assert_healthy(lab):
    """Check that the service answers with its data, and that no unit has failed."""
    wait_for_page(lab, NOTE)
    assert lab.sh("m1", "systemctl --failed --no-legend") == ""
    assert [check for check in lab.complaints("m1") if check["Grade"] == "failure"] == []


def test_installed_server_answers_and_has_a_backup(server):
    """The package has started the daemon, and `swarm init` was all that it needed."""
    assert_healthy(server)
    assert server.swarm("m1", "volume", "backups", "--quiet", "pages").split()


@pytest.fixture(scope="module")
def rebooted(server):
    """Reboot; return the ID of the boot that ended."""
    boot = server.sh("m1", "cat /proc/sys/kernel/random/boot_id").strip()
    server.lab("reboot", "m1")
    return uuid.UUID(boot).hex


def test_service_and_its_data_are_back_after_a_reboot(server, rebooted):
    """The units have stopped in good order."""
    assert_healthy(server)
    journal = server.journal("m1", f"--boot={rebooted} _PID=1")
    assert {"swarm-shutdown.service", "swarmd.service"} <= list_stops(journal).keys()
    messages = [entry["MESSAGE"] for entry in journal]
    assert [text for text in messages if "swarm" in text and "Failed with result" in text] == []


@pytest.mark.usefixtures("rebooted")
def test_backup_from_before_the_reboot_restores(server):
    """The target and its key are still known."""
    wait_for_page(server, NOTE)
    write_page(server, "a mistake\n")
    wait_for_page(server, "a mistake\n")
    server.swarm("m1", "volume", "restore", "pages")
    wait_for_page(server, NOTE)
