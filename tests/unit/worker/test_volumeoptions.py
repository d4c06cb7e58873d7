"""What the options of a local volume become for mount(2)."""

import pytest

from proto.errors import InvalidError
from worker.volume.options import VolumeFilesystem, directory_of, filesystem_of


def test_the_options_of_nfs() -> None:
    """Flags become bits, the server is set apart to be looked up, and the rest is the kernel's."""
    options = {"type": "nfs", "device": ":/export", "o": "addr=files,ro,noatime,nfsvers=4.1,soft"}
    expected = VolumeFilesystem("nfs", ":/export", 0x401, ("nfsvers=4.1", "soft"), "files")
    assert expected == filesystem_of("data", options)


def test_a_directory_may_name_what_is_the_default() -> None:
    """Compose files often say `bind,rw`."""
    options = {"type": "none", "device": "/srv", "o": "bind,rw"}
    assert (filesystem_of("data", options), directory_of(options)) == (None, "/srv")


@pytest.mark.parametrize(
    ("device", "more", "server"),
    [
        ("//nas.example/share/dir", "", "nas.example"),
        (r"\\nas\share", "", "nas"),
        ("//[2001:db8::1]/share", "", "2001:db8::1"),
        ("//nas/share", ",addr=other", "other"),
        ("//nas/share", ",ip=192.0.2.1", ""),
    ],
)
def test_the_host_of_a_cifs_share_is_looked_up(device: str, more: str, server: str) -> None:
    """Unless an option names the server."""
    found = filesystem_of("data", {"type": "cifs", "device": device, "o": f"username=u{more}"})
    assert (found.device, found.server) == (device, server)


def test_a_port_in_a_cifs_device_is_rejected() -> None:
    """The kernel takes it as an option only."""
    with pytest.raises(InvalidError, match="include 'port' in 'o='"):
        filesystem_of("data", {"type": "cifs", "device": "//nas:445/share"})
