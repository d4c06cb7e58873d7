"""The JSON of the route that converts a compose file to a deployment. Pure."""

from __future__ import annotations

from typing import override

import msgspec

from engine.convert.stack import WireDeployment
from proto.deployments.gitwire import WireVariable
from proto.deployments.projects import WireStoredProject

MEMORY_BYTES_MAX = 1 << 30
"""The limit of the process that converts a file."""

COMPOSE_BYTES_MAX = 2 * 1024 * 1024
"""The size of a request, with all of its files."""


class WireCompose(msgspec.Struct, frozen=True, rename="pascal", forbid_unknown_fields=True):
    """A compose file, with all that it may refer to: variables, and files by their paths.

    The stack's stored variables count where neither `Variables` nor the file `.env` sets them.
    `SecretVariables` names further secret ones, which the client stores before it deploys.
    `ComposeMeaning` is for a new stack; an existing one keeps its meaning.
    """

    compose: str = ""
    variables: dict[str, str] = {}
    files: dict[str, str] = {}
    profiles: list[str] = []
    prune: bool = False
    resolve_images: bool = False
    secret_variables: list[str] = []
    compose_meaning: bool = False

    @override
    def __repr__(self) -> str:
        """Hide the secrets."""
        return "WireCompose(hidden)"


class StackMemory(msgspec.Struct, frozen=True):
    """What the cluster knows of a stack's variables, for the process that converts its file.

    Attributes:
        secrets: the names of the secret ones.
        last_used: the names for which the last deployment had values.
        is_deployed: whether the stack has services.
        project: its meaning and mounts.
    """

    values: dict[str, str] = {}
    secrets: tuple[str, ...] = ()
    last_used: tuple[str, ...] = ()
    is_deployed: bool = False
    project: WireStoredProject = WireStoredProject()


class WireProblem(msgspec.Struct, frozen=True, rename="pascal"):
    """An error or warning. Lines and columns count from 1; 0 means that there is none."""

    file: str
    line: int
    column: int
    message: str


class WireConverted(msgspec.Struct, frozen=True, rename="pascal"):
    """A deployment, unless there are problems. `Lines` has keys such as `service shop_web`.

    `Variables` has those of the request's `.env`, for a client that stores them with the stack.
    """

    problems: list[WireProblem] = []
    warnings: list[WireProblem] = []
    lines: dict[str, int] = {}
    deployment: WireDeployment | None = None
    variables: list[WireVariable] = []
