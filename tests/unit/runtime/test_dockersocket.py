"""Who owns Docker's socket path, in a temporary directory that stands for /run."""

import socket

import pytest

from proto.objects import Mount
from worker.runtime import dockersocket
from worker.runtime.api import ContainerMount

MOUNT = ContainerMount(
    type="bind",
    source="/var/run/docker.sock",
    target="/s",
    options=Mount(bind_create_mountpoint=True),
)


@pytest.fixture
def paths(tmp_path, monkeypatch):
    """The API socket and Docker's path on a host without dockerd."""
    monkeypatch.setattr(dockersocket, "installed_dockerd", lambda: "")
    return tmp_path / "swarm/docker.sock", tmp_path / "docker.sock"


@pytest.mark.parametrize("has_directory", [False, True])
def test_free_path_and_its_mounts_are_ours(paths, has_directory):
    """That includes the empty directory that `-v` of an earlier version has left."""
    api, path = paths
    if has_directory:
        path.mkdir()
    for _ in range(2):
        dockersocket.claim(*paths)
    assert path.resolve() == api
    other = ContainerMount(type="bind", source="/run/docker.sock.d", target="/d")
    mounts = dockersocket.redirected([MOUNT, other], *paths)
    assert [mount.source for mount in mounts] == [str(api), other.source]


def test_second_daemon_does_not_take_the_path(paths):
    """Only the one with the default socket does."""
    api, path = paths
    dockersocket.claim(api.with_name("other.sock"), path)
    assert not path.is_symlink()


def test_socket_of_another_program_stays(paths):
    """So do mounts of it."""
    _, path = paths
    with socket.socket(socket.AF_UNIX) as theirs:
        theirs.bind(str(path))
    dockersocket.claim(*paths)
    assert path.is_socket()
    assert dockersocket.other_owner(*paths) == "another program"
    assert dockersocket.redirected([MOUNT], *paths)[0].source == MOUNT.source


@pytest.mark.parametrize("is_restarted", [False, True])
def test_dockerd_that_is_installed_later_gets_the_path(paths, monkeypatch, is_restarted):
    """Even before it runs; and no mount creates a directory in its way."""
    dockersocket.claim(*paths)
    monkeypatch.setattr(dockersocket, "installed_dockerd", lambda: "/usr/sbin/dockerd")
    assert dockersocket.other_owner(*paths) == "dockerd"
    if is_restarted:
        dockersocket.claim(*paths)
    else:
        (mount,) = dockersocket.redirected([MOUNT], *paths)
        assert (mount.source, mount.options.bind_create_mountpoint) == (MOUNT.source, False)
    assert not paths[1].is_symlink()


def test_dockers_namespace_directory_goes_with_the_socket(paths, tmp_path, monkeypatch):
    """Only the daemon that serves the socket links it, and only on a host without dockerd."""
    link, own = tmp_path / "docker/netns", tmp_path / "swarm/netns"
    dockersocket.claim(*paths)
    dockersocket.claim_namespaces(tmp_path / "second/netns", link)
    assert not link.parent.exists()
    dockersocket.claim_namespaces(own, link)
    assert link.readlink() == own
    assert link.is_dir(), "dockerd panics at a dangling link"
    monkeypatch.setattr(dockersocket, "installed_dockerd", lambda: "/usr/sbin/dockerd")
    dockersocket.claim_namespaces(own, link)
    assert not link.is_symlink()
    assert link.is_dir(), "a dockerd that runs does not create it again"
