"""The secret variables of a task: placeholders that its node replaces with secrets. Pure.

Only the placeholders that a container label lists are replaced, in the environment variables that
it names, the command and the health check. So no other text needs escaping.
"""

from __future__ import annotations

import re
from collections.abc import Mapping

import msgspec

from proto.errors import InvalidError

VARIABLES_LABEL = "swarm.variables"
PLACEHOLDER = re.compile(r"\$\{secret[0-9]*:[_a-zA-Z][_a-zA-Z0-9]*\}")


class SecretVariables(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """The value of `VARIABLES_LABEL`.

    Attributes:
        files: for each placeholder, the file name of the secret reference that has its value.
        env: the names of the environment variables that have placeholders.
    """

    files: Mapping[str, str] = {}
    env: tuple[str, ...] = ()


def format_variables(variables: SecretVariables) -> str:
    """Return the value of `VARIABLES_LABEL`."""
    return msgspec.json.encode(variables).decode()


def parse_variables(labels: Mapping[str, str]) -> SecretVariables:
    """Return the secret variables that a container's labels list.

    Raises:
        InvalidError: the label is malformed.
    """
    try:
        variables = msgspec.json.decode(labels.get(VARIABLES_LABEL, "{}"), type=SecretVariables)
    except msgspec.MsgspecError as error:
        reason = str(error)
    else:
        is_distinct = len(set(variables.files.values())) == len(variables.files)
        if is_distinct and all(map(PLACEHOLDER.fullmatch, variables.files)):
            return variables
        reason = "a placeholder is malformed, or shares its secret"
    raise InvalidError(
        f"invalid container label {VARIABLES_LABEL}: {reason}; deploy the stack again"
    )
