"""The repository of `make dist`: Swarm is installed and upgraded by apt's usual commands."""

import re
import shutil
import subprocess
from functools import partial

import pytest

from tests.long.machines.publishing import ADD_SOURCE, KEY, SERVE, STRANGER, URL, publish
from tests.long.machines.whole import APT, build_package, eventually, run, successor_of, whole_lab
from tests.support.packages import ROOT

pytestmark = pytest.mark.integration


def test_apt_installs_and_upgrades_from_a_static_web_server(keyring, suite, tmp_path):
    """A task survives the upgrade. Apt rejects another key's signature, and a changed package."""
    with whole_lab("apt", tmp_path, "--managers", 1, "--workers", 0, suite=suite) as lab:
        shell, site = partial(lab.on, "m1"), lab.lab.host("m1").run / "www"
        publish(keyring, site, build_package())
        shell(f"{APT} update; {APT} install busybox-static; {SERVE}")
        shell(ADD_SOURCE)
        assert not re.search(r"^[WE]:", shell(f"{APT} update"), re.MULTILINE)
        shell(f"{APT} install swarm-orchestrator && service swarmd start")
        shell("swarm init; swarm image load -i /root/images/web.tar")
        shell("swarm service create --detach=false --no-resolve-image web:1 sleep 12345")
        task = shell("pgrep -f '^sleep 12345'")

        successor = successor_of(build_package(), tmp_path / "next")
        publish(keyring, site, successor, key=STRANGER)
        assert re.search("NO_PUBKEY|Missing key", shell(f"{APT} update --error-on=any", fails=True))
        publish(keyring, site, successor)
        shell(f"{APT} update --error-on=any")
        with (served := next(site.rglob(successor.name))).open("r+b") as file:
            file.write(b"changed")
        assert "Hash Sum mismatch" in shell(f"{APT} upgrade", fails=True)
        shutil.copy(successor, served)

        shell(f"{APT} upgrade && service swarmd restart")
        assert "next" in shell("swarm version --format '{{json .Server}}'")
        eventually(lambda: "1/1" in shell("swarm service ls"), "the task is found")
        assert shell("pgrep -f '^sleep 12345'") == task
        assert shell("apt-cache madison swarm-orchestrator").count(URL) == 2


def test_all_suites_have_the_one_package(keyring, tmp_path):
    """It is stored once."""
    publish(keyring, tmp_path, build_package())
    (stored,) = tmp_path.rglob("*.deb")
    for suite in ("bookworm", "trixie", "noble", "resolute"):
        (index,) = tmp_path.glob(f"dists/{suite}/main/*/Packages")
        assert f"Filename: {stored.relative_to(tmp_path)}\n" in index.read_text()


def test_checksums_are_signed_and_the_secret_key_stays_out(keyring, tmp_path):
    """The published key alone verifies them."""
    package, site = build_package(), tmp_path / "www"
    publish(keyring, site, package, *package.parent.glob("*.whl"))
    assert "-py3-none-any.whl: OK" in run("sha256sum", "--check", "SHA256SUMS", cwd=site)
    run("gpg", "--dearmor", "--output", tmp_path / "key.gpg", site / "swarm.asc", env=keyring)
    run("gpgv", "--keyring", tmp_path / "key.gpg", "SHA256SUMS.asc", "SHA256SUMS", cwd=site)
    assert "secret" not in run("gpg", "--list-packets", site / "swarm.asc", env=keyring)


@pytest.mark.parametrize(
    ("key", "file", "reason"),
    [
        ("", "README.md", "set SIGNING_KEY"),
        ("nobody@example.com", "README.md", "has no secret key"),
        ("example.com", "README.md", "matches several keys"),
        ("-----BEGIN PGP PRIVATE KEY BLOCK-----\nsesame", "README.md", "not the key itself"),
        (KEY, "README.md", "not a Debian format archive"),
        (KEY, "absent.deb", "absent.deb does not exist"),
    ],
)
def test_bad_input_leaves_nothing_behind(keyring, tmp_path, key, file, reason):
    """A key that was passed by mistake is not printed."""
    said = publish(keyring, tmp_path / "www", file, key=key, fails=True)
    assert reason in said
    assert "sesame" not in said
    assert not (tmp_path / "www").exists()


def test_building_a_package_does_not_set_up_the_tests():
    """`make setup` installs a registry, whose package starts a service."""
    plan = subprocess.check_output(["make", "--dry-run", "deb", "dist"], cwd=ROOT, text=True)
    assert "tools/deb" in plan
    assert "tools/setup" not in plan
