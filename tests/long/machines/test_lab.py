"""The lab itself: whole machines, and the images that hosts begin with."""

import pytest

from lab.cgroups import named
from lab.lab import Lab, known_names
from lab.processes import marks
from tests.long.machines.whole import APT, SWARM, run, whole_lab
from tests.support.labnames import own_name

pytestmark = pytest.mark.integration


def test_what_is_installed_stays_in_its_host(tmp_path):
    """It outlives the host's power, reaches no other host, and ends with the lab."""
    with whole_lab("own", tmp_path, "--managers", 1, "--workers", 1) as lab:
        lab.outside("ssh", "m1", f"{APT} update && {APT} install bzip2")
        lab.reboot("m1")
        lab.outside("ssh", "m1", "test -e /bin/bzip2")
        lab.outside("ssh", "w1", "test ! -e /bin/bzip2")
        assert lab.on("m1", "findmnt -no OPTIONS /proc/sys").startswith("ro,")
    assert not lab.lab.data.exists()
    assert marks(f"{lab.lab.data}/") == set()
    assert list(named(f"swarm-lab.{lab.lab.name}.")) == []


def test_hosts_load_the_images_that_are_named(tmp_path):
    """A file that is no image is refused, and leaves no lab."""
    name, image = own_name("image"), tmp_path / "other.tar"
    up = (SWARM, "lab", "up", "--name", name, "--managers", 1, "--workers", 1, "--no-form")
    image.write_text("no image")
    assert str(image) in run(*up, "--image", image, fails=True)
    assert name not in known_names()
    for options, script in (
        ((), f"swarm image tag web:1 other:2; swarm image save -o {image} other:2"),
        (("--image", image), "swarm image inspect web:1 other:2"),
    ):
        run(*up, *options)
        try:
            Lab(name).host("w1").exec("sh", "-ec", script)
        finally:
            Lab(name).down()
