"""The container labels by which a service asks for an API socket with an account's rights. Pure.

The leader resolves the account's name into `Ownership.api_account`. Nodes go by that alone, so the
label of an image, or one that an earlier version has stored, has no effect.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from proto.access.collections import API_ACCOUNT_LABEL
from proto.errors import InvalidError
from proto.parsing.names import clean_target
from proto.text import quoted

SOCKET_LABEL = "swarm.api.socket"
SOCKET_DEFAULT = "/var/run/docker.sock"
SOCKET_PATH_BYTES_MAX = 107
"""Clients cannot connect to a longer path. Source: unix(7)."""

_KERNEL_DIRECTORIES = ("/proc/", "/sys/")


def socket_path_of(labels: Mapping[str, str]) -> str:
    """Return where a container has its API socket.

    Raises:
        InvalidError: the label is not such a path.
    """
    text = labels.get(SOCKET_LABEL) or SOCKET_DEFAULT
    path = clean_target(text)
    is_file = text.startswith("/") and text.isprintable() and not text.endswith("/") and path != "/"
    is_usable = is_file and not f"{path}/".startswith(_KERNEL_DIRECTORIES)
    if not is_usable or len(path.encode()) > SOCKET_PATH_BYTES_MAX:
        raise InvalidError(
            f"the container label {SOCKET_LABEL} is {quoted(text)}: use the absolute path of a "
            f"file outside /proc and /sys, with at most {SOCKET_PATH_BYTES_MAX} bytes"
        )
    return path


def check_api_labels(labels: Mapping[str, str], mount_targets: Iterable[str]) -> None:
    """Reject labels of a container that contradict each other or its mounts.

    Raises:
        InvalidError: the message has the remedy.
    """
    if not labels.get(API_ACCOUNT_LABEL):
        if labels.get(SOCKET_LABEL):
            raise InvalidError(
                f"the container label {SOCKET_LABEL} needs an account: set {API_ACCOUNT_LABEL}"
            )
        return
    path = socket_path_of(labels)
    # Most images link /var/run to /run.
    if _below_run(path) in {_below_run(clean_target(target)) for target in mount_targets}:
        raise InvalidError(
            f"the service has a mount at {path}, where {API_ACCOUNT_LABEL} puts the API socket: "
            f"remove the mount, or choose another path with {SOCKET_LABEL}"
        )


def _below_run(path: str) -> str:
    return path.removeprefix("/var") if path.startswith("/var/run/") else path
