"""The forms of a git remote in which git, curl and ssh all find the same host. Pure."""

from __future__ import annotations

import re
from typing import NamedTuple
from urllib.parse import urlsplit

_HOST = r"[A-Za-z0-9][A-Za-z0-9_.-]*|\[[0-9A-Fa-f:.]+\]"
_PATH = r"(?:[\w./~+-]|%20)+"
REMOTE = re.compile(
    rf"(?P<scheme>https?|git|ssh)://(?P<user>\w[\w.:-]*@)?(?P<host>{_HOST})"
    rf"(?P<port>:[0-9]{{1,5}})?/{_PATH}"
    rf"|\w[\w.-]*@(?P<scp_host>{_HOST}):{_PATH}",
    re.ASCII,
)
_SSH = (
    re.compile(rf"ssh://(?P<user>\w[\w.-]*@)?(?P<host>{_HOST})(?::(?P<port>[0-9]+))?(?P<path>/.+)"),
    re.compile(rf"(?P<user>\w[\w.-]*@)?(?P<host>{_HOST})(?P<port>):(?!//|:)(?P<path>.+)"),
)
_DEFAULT_PORTS = {"http": ":80", "https": ":443"}


class SSHAddress(NamedTuple):
    """The parts of an SSH remote; `user` is empty or ends with `@`."""

    user: str
    host: str
    port: str
    path: str


def parse_ssh(remote: str) -> SSHAddress | None:
    """Return the parts of a remote, if it is reached by SSH."""
    match = _SSH[0].fullmatch(remote) or _SSH[1].fullmatch(remote)
    if match is None:
        return None
    user, port = match["user"] or "", match["port"] or "22"
    return SSHAddress(user, match["host"].lower(), port, match["path"])


def _find_origin(url: str) -> str:
    scheme, _, rest = url.lower().partition("://")
    server = re.split(r"[/?#\\]", rest)[0].rpartition("@")[2]
    return f"{scheme}://{server.removesuffix(_DEFAULT_PORTS.get(scheme, ''))}"


def is_same_origin(url: str, other: str) -> bool:
    """Tell whether two URLs have the same scheme, host and port."""
    return _find_origin(url) == _find_origin(other)


def convert_to_https(remote: str, beside: str = "") -> str:
    """Return the usual web address of a remote; on the host of `beside`, with its port."""
    if (ssh := parse_ssh(remote)) is None:
        return re.sub(rf"^git://({_HOST})(:[0-9]+)?", r"https://\1", remote)
    is_beside = beside.startswith(("http://", "https://")) and (
        urlsplit(beside).hostname == ssh.host.strip("[]")
    )
    return f"{_find_origin(beside) if is_beside else f'https://{ssh.host}'}/{ssh.path.lstrip('/')}"
