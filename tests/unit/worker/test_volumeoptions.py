"""What the options of a local volume become for mount(2)."""

from worker.volumeoptions import VolumeFilesystem, directory_of, filesystem_of


def test_the_options_of_nfs() -> None:
    """Flags become bits, the server is set apart to be looked up, and the rest is the kernel's."""
    options = {"type": "nfs", "device": ":/export", "o": "addr=files,ro,noatime,nfsvers=4.1,soft"}
    expected = VolumeFilesystem("nfs", ":/export", 0x401, ("nfsvers=4.1", "soft"), "files")
    assert expected == filesystem_of("data", options)


def test_a_directory_may_name_what_is_the_default() -> None:
    """Compose files often say `bind,rw`."""
    options = {"type": "none", "device": "/srv", "o": "bind,rw"}
    assert (filesystem_of("data", options), directory_of(options)) == (None, "/srv")
