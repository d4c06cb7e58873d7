"""SELinux labels of containers, which are accepted with a warning and have no effect. Pure.

Source: Docker's reference of `docker run --security-opt`.
"""

from __future__ import annotations

from collections.abc import Iterable

from proto.errors import InvalidError
from proto.objects import Privileges
from proto.text import quoted

LABEL_WARNING = (
    "SELinux labels are not supported and have no effect: the container is not confined by SELinux"
)
_PARTS = ("user", "role", "type", "level", "filetype")


def selinux_label(privileges: Privileges) -> dict[str, str]:
    """Return the parts of a label that a service sets."""
    parts = {
        "user": privileges.selinux_user,
        "role": privileges.selinux_role,
        "level": privileges.selinux_level,
        "type": privileges.selinux_type,
    }
    return {name: value for name, value in parts.items() if value}


def asks_for_label(security_options: Iterable[str]) -> bool:
    """Tell whether values of `--security-opt` ask for a label.

    Raises:
        InvalidError: a label is malformed.
    """
    values = [
        text[len("label=") :] for text in security_options if text[:6] in {"label=", "label:"}
    ]
    for value in values:
        name, separator, _ = value.partition(":")
        if value not in {"disable", "nested"} and not (separator and name in _PARTS):
            raise InvalidError(
                f"invalid --security-opt label {quoted(value)}: use disable, or one of "
                f"{', '.join(_PARTS)} followed by ':' and a value"
            )
    return any(value != "disable" for value in values)
