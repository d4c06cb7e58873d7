"""Decides who owns /var/run/docker.sock: dockerd if the host has one, otherwise this daemon.

Our claim is a symbolic link with one particular target. Nothing else at that path is ever replaced,
except the empty directory that `docker run -v` creates for a missing source. dockerd and its socket
unit both unlink the path before they listen, so the link never keeps Docker from starting.
"""

from __future__ import annotations

import contextlib
import os
import posixpath
import shutil
from collections.abc import Sequence
from pathlib import Path

import msgspec
import structlog

from proto.errors import reason_of
from worker.runtime.api import ContainerMount

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

PATH = Path("/run/docker.sock")
NAMES = frozenset({"/run/docker.sock", "/var/run/docker.sock"})
# Relative, so that it also works in a container that mounts all of /run somewhere.
_TARGET = Path("swarm/docker.sock")
NAMESPACES_PATH = Path("/run/docker/netns")
_SYSTEM_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
_SNAP = Path("/snap/docker/current")


def installed_dockerd() -> str:
    """Return where dockerd is installed, whether it runs or not; "" if the host has none."""
    found = shutil.which("dockerd", path=f"{os.environ.get('PATH', os.defpath)}:{_SYSTEM_PATH}")
    return found or (str(_SNAP) if _SNAP.exists() else "")


def other_owner(api_socket: Path, path: Path = PATH) -> str:
    """Say who else owns Docker's socket path; "" if it leads to `api_socket`, or nobody does."""
    if not _is_our_link(path) and os.path.lexists(path) and not _is_empty_directory(path):
        if os.path.realpath(path) == os.path.realpath(api_socket):
            return ""  # The operator has chosen that.
        return "dockerd" if installed_dockerd() else "another program"
    return "dockerd" if installed_dockerd() else ""


def claim(api_socket: Path, path: Path = PATH) -> None:
    """Link Docker's socket path to the API, or remove our link if dockerd was installed since.

    Only the host's main daemon does that, the one with the default socket. A failure is logged.
    """
    if api_socket != path.parent / _TARGET:
        return
    try:
        if owner := other_owner(api_socket, path):
            _release(path)
            log.info("docker_socket_not_served", path=str(path), owner=owner)
            return
        if _is_empty_directory(path):
            path.rmdir()
        with contextlib.suppress(FileExistsError):
            path.symlink_to(_TARGET)
    except OSError as error:
        log.warning("docker_socket_not_served", path=str(path), error=reason_of(error))


def claim_namespaces(namespaces: Path, path: Path = NAMESPACES_PATH) -> None:
    """Link Docker's directory of network namespaces to ours, if Docker's socket is ours too.

    If dockerd was installed since, our link is replaced with a directory. The path must always lead
    to one: dockerd creates it only once, and panics at a dangling link. A failure is logged.
    """
    socket = path.parent.with_name(PATH.name)
    try:
        if installed_dockerd():
            if path.is_symlink() and path.readlink() == namespaces:
                path.unlink()
                path.mkdir(exist_ok=True)
        elif socket.resolve().parent == namespaces.parent.resolve():
            namespaces.mkdir(mode=0o700, parents=True, exist_ok=True)
            path.parent.mkdir(mode=0o700, exist_ok=True)
            if _is_empty_directory(path):
                path.rmdir()
            with contextlib.suppress(FileExistsError):
                path.symlink_to(namespaces)
    except OSError as error:
        log.warning("docker_namespaces_not_linked", path=str(path), error=reason_of(error))


def redirected(
    mounts: Sequence[ContainerMount], api_socket: Path, path: Path = PATH
) -> tuple[ContainerMount, ...]:
    """Give bind mounts of Docker's socket the API socket, unless somebody else owns that path.

    Such a source is never created: a directory there would keep dockerd from starting.

    Raises:
        OSError: our link cannot be removed.
    """
    if not any(map(_is_of_docker, mounts)):
        return tuple(mounts)
    is_ours = not other_owner(api_socket, path)
    if not is_ours:
        _release(path)
    return tuple(
        msgspec.structs.replace(
            mount,
            source=str(api_socket) if is_ours else mount.source,
            options=msgspec.structs.replace(mount.options, bind_create_mountpoint=False),
        )
        if _is_of_docker(mount)
        else mount
        for mount in mounts
    )


def _is_of_docker(mount: ContainerMount) -> bool:
    return mount.type == "bind" and posixpath.normpath(mount.source) in NAMES


def _is_our_link(path: Path) -> bool:
    return path.is_symlink() and path.readlink() == _TARGET


def _is_empty_directory(path: Path) -> bool:
    return not path.is_symlink() and path.is_dir() and not any(path.iterdir())


def _release(path: Path) -> None:
    if _is_our_link(path):
        path.unlink(missing_ok=True)
