"""The forms of a git remote in which git, curl and ssh all find the same host. Pure."""

from __future__ import annotations

import re

_HOST = r"[A-Za-z0-9][A-Za-z0-9_.-]*|\[[0-9A-Fa-f:.]+\]"
_PATH = r"(?:[\w./~+-]|%20)+"
REMOTE = re.compile(
    rf"(?P<scheme>https?|git|ssh)://(?P<user>\w[\w.:-]*@)?(?P<host>{_HOST})"
    rf"(?P<port>:[0-9]{{1,5}})?/{_PATH}"
    rf"|\w[\w.-]*@(?P<scp_host>{_HOST}):{_PATH}",
    re.ASCII,
)
