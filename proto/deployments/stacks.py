"""The rules about stacks that clients and managers share."""

from __future__ import annotations

import re
from enum import StrEnum

from proto.errors import InvalidError
from proto.text import printable

DEPLOYMENT_BYTES_MAX = 32 * 1024 * 1024
"""The size of a deployment as JSON, with its compose files, secrets and configs."""
STACK_OBJECTS_MAX = 2_000
"""How many services, and how many objects of each other kind, one deployment may have."""
REVISIONS_KEPT = 10
IMAGE_LABEL = "com.docker.stack.image"
"""The label of a service that has its image as the compose file names it, without a digest."""

_NAME = re.compile(r"[a-zA-Z0-9][a-zA-Z0-9_.-]*")


def is_password_name(name: str) -> bool:
    """Tell whether a variable has a password, and not its file or a switch that concerns it."""
    pattern = (
        r"(?!.*(ALLOW|RANDOM|DISABLE))(.*PASS(WORD|WD|PHRASE)|.*_(PASS|PWD?)|(.*_)?SECRET(_KEY)?)"
    )
    return re.fullmatch(pattern, name.upper()) is not None


class Substitution(StrEnum):
    """What a deployment has in the place of a variable's stored or last value."""

    SHELL = "shell"
    """Another value from the shell, or from a file that a flag names."""
    DOTENV = "dotenv"
    SECRET = "secret"  # noqa: S105 -- a kind
    """A value from any of these, in the place of a secret variable."""
    FILE = "file"
    """Another value in a `.env` that tasks get as a file."""
    EMPTY = "empty"
    DEFAULT = "default"


def check_stack_name(name: str) -> None:
    """Reject an invalid name of a stack.

    Raises:
        InvalidError: it is invalid.
    """
    if not _NAME.fullmatch(name):
        raise InvalidError(
            f"invalid stack name: {printable(repr(name), 100)}: use letters, digits, '_', '.' "
            "and '-'"
        )
