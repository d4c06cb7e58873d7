"""The rules for names of objects, hosts and volumes, and how tasks are named. Pure.

A task's name is made from its service and its slot, `web.2`, or in full with its ID,
`web.2.<task id>`, which is its container's name too. In a service with one task on each node, the
node's ID stands in the place of the slot.
"""

from __future__ import annotations

import posixpath
import re

from proto.errors import InvalidError
from proto.text import quoted

# Source: RFC 1035 sec. 2.3.4 for the length; swarmkit manager/control/common.go for "_", which
# stack names need (`stack_web`).
NAME_LENGTH_MAX = 63
_NAME = re.compile(r"[A-Za-z0-9](?:[A-Za-z0-9_-]*[A-Za-z0-9])?")
# Source: sethostname(2) on Linux.
HOSTNAME_BYTES_MAX = 64
_NETWORK_NAME_LENGTH_MAX = 255

# Docker's clients put this label on the objects of a stack; its value is the stack's name.
NAMESPACE_LABEL = "com.docker.stack.namespace"

SECRETS_DIRECTORY = "/run/secrets"

# A volume's directory has the volume's name. Source: moby volume/local/local.go.
_VOLUME_NAME = re.compile(r"[a-zA-Z0-9][a-zA-Z0-9_.-]{0,254}")


def is_name(text: str) -> bool:
    """Tell whether `check_name` accepts a text."""
    return len(text) <= NAME_LENGTH_MAX and _NAME.fullmatch(text) is not None


def check_name(noun: str, name: str) -> None:
    """Refuse an object's name that cannot be a part of a DNS name.

    Args:
        noun: the kind of the object ("service"), for the error.
        name: the name to check.

    Raises:
        InvalidError: the name is empty, too long, or has characters that are not allowed.
    """
    if not name:
        raise InvalidError(f"the {noun} has no name: name must be provided")
    if len(name) > NAME_LENGTH_MAX:
        raise InvalidError(
            f"{noun} name {name!r} has {len(name)} characters: "
            f"name must be {NAME_LENGTH_MAX} characters or fewer"
        )
    if not _NAME.fullmatch(name):
        raise InvalidError(
            f"invalid {noun} name {name!r}: name must be valid as a DNS name component "
            "(letters, digits, '-' and '_', a letter or digit at both ends)"
        )


def check_own_network_name(name: str) -> None:
    """Refuse a name that a network of one node cannot have; Docker lets users choose freely.

    Raises:
        InvalidError: the name is empty, too long, or would not be found again: "/" ends a part of a
            request's path, and ":" is in the modes of containers (`container:web`).
    """
    if not name.strip():
        raise InvalidError("the network has no name: name must be provided")
    if len(name) > _NETWORK_NAME_LENGTH_MAX:
        raise InvalidError(
            f"a network name has {len(name)} characters: use {_NETWORK_NAME_LENGTH_MAX} or fewer"
        )
    if not name.isprintable() or set(name) & set("/:"):
        raise InvalidError(
            f"invalid network name {quoted(name)}: it must not contain '/', ':' or unprintable "
            "characters"
        )


def check_hostname(name: str) -> None:
    """Refuse a host name that the kernel or /etc/hosts cannot take.

    Raises:
        InvalidError: the name is too long, or has a space or a character that is not printable.
    """
    if len(name.encode()) > HOSTNAME_BYTES_MAX:
        raise InvalidError(
            f"the hostname {quoted(name)} has {len(name.encode())} bytes: the limit is "
            f"{HOSTNAME_BYTES_MAX}"
        )
    if not name.isprintable() or " " in name:
        raise InvalidError(f"the hostname {quoted(name)} must not contain spaces or line breaks")


def is_volume_name(name: str) -> bool:
    """Tell whether this is a valid name for a volume."""
    return _VOLUME_NAME.fullmatch(name) is not None


def check_volume_name(name: str) -> None:
    """Refuse a name that is not valid for a volume.

    Raises:
        InvalidError: the name is not valid. The message has the rule, and says how to mount a
            directory of the node, as users often mean that.
    """
    if not is_volume_name(name):
        raise InvalidError(
            f"invalid volume name {quoted(name)}: use 1 to 255 characters of [a-zA-Z0-9_.-], "
            "starting with a letter or digit; to mount a host directory, use a bind mount "
            "(type=bind)"
        )


def task_place(slot: int, node_id: str) -> str:
    """Return a task's slot, or its node's ID if `slot` is 0: the service has one task per node."""
    return str(slot) if slot else node_id


def task_name(service: str, slot: int, node_id: str, task_id: str = "") -> str:
    """Return the name of a task, in full if its ID is given.

    Args:
        service: the service's name.
        slot: the task's slot; 0 if the service has one task per node.
        node_id: the ID of the task's node.
        task_id: "" for the short name, which all tasks of a slot have, one after the other.
    """
    name = f"{service}.{task_place(slot, node_id)}"
    return f"{name}.{task_id}" if task_id else name


def parse_task_name(text: str) -> tuple[str, str, str]:
    """Split a text that may be a task's name into service, slot or node ID, and task ID.

    Parts that the text does not have are "".
    """
    service, _, rest = text.partition(".")
    place, _, task_id = rest.partition(".")
    return service, place, task_id


def clean_target(path: str) -> str:
    """Return the shortest form of a path in a container, by which equal targets are equal texts."""
    return posixpath.normpath("/" + path.lstrip("/"))


def path_of_file(name: str, *, is_secret: bool) -> str:
    """Return the path in a container of a secret or config with this target.

    Source: moby `daemon/container_operations_unix.go`.
    """
    return posixpath.normpath(posixpath.join(SECRETS_DIRECTORY if is_secret else "/", name))
