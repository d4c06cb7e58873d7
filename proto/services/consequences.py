"""The harm that a change can do, and who has accepted it. Clients and managers share this. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from enum import Enum, IntEnum, StrEnum, auto
from typing import NamedTuple

from proto.errors import InvalidError
from proto.text import quoted

ACCEPT_LABEL = "swarm.accept"


class Harm(StrEnum):
    """The values of `--accept`, of its query parameter and of its label."""

    LEAVE_DATA = "leave-data"
    STOP_TASKS = "stop-tasks"
    TWO_WRITERS = "two-writers"
    OPEN_ROUTE = "open-route"
    OVERRIDE_VARIABLE = "override-variable"
    UNSET_VARIABLE = "unset-variable"
    CHANGE_PASSWORD = "change-password"  # noqa: S105 -- a kind
    UPGRADE_DATABASE = "upgrade-database"
    DOWNGRADE_DATABASE = "downgrade-database"
    REVERT_SECRET = "revert-secret"  # noqa: S105 -- a kind
    OPEN_PORT = "open-port"
    DROP_RESTRICTION = "drop-restriction"
    OPEN_SIGN_IN = "open-sign-in"
    SAME_DISK = "same-disk"


class Grade(IntEnum):
    """What happens to a change whose harm nobody has accepted."""

    NOTICE = 0
    """It is made, with a warning."""
    QUESTION = 1
    """A terminal and the web UI ask their user. For all other clients it is a refusal."""
    REFUSAL = 2
    """It is refused if the cluster refuses harm."""
    PROHIBITION = 3
    """It is refused in every cluster."""


class Consequence(NamedTuple):
    """One harm of a change.

    Attributes:
        service: the name of the service whose label can accept it; "" if that of any service can.
    """

    harm: Harm
    grade: Grade
    message: str
    service: str = ""


class Client(Enum):
    """Where a request comes from, which decides how its author can accept a harm."""

    SWARM = auto()
    DOCKER = auto()
    """It knows only Docker's API."""
    COMMIT = auto()
    AUTOMATIC_ROLLBACK = auto()
    """It returns to what ran before a failure, and is never refused."""


class Consent(NamedTuple):
    """What the author of a request has said about its consequences.

    Attributes:
        asks: whether the client can ask its user.
        is_from_file: whether a spec is made of a file, so that it may lack a mount by mistake.
    """

    accepted: frozenset[Harm] = frozenset()
    asks: bool = False
    client: Client = Client.SWARM
    is_from_file: bool = False

    def add(self, harms: Iterable[Harm]) -> Consent:
        """Return a consent that also accepts some harms."""
        return self._replace(accepted=self.accepted.union(harms))


def _split(text: str) -> list[str]:
    return re.findall(r"[^,\s]+", text)


def parse_harms(text: str) -> frozenset[Harm]:
    """Return the harms in a list; each may be followed by `:` and any remark.

    Raises:
        InvalidError: one is unknown.
    """
    known, found = {harm.value: harm for harm in Harm}, set()
    for word in _split(text):
        if (harm := known.get(word.partition(":")[0])) is None:
            raise InvalidError(f"cannot accept {quoted(word)}: use {', '.join(Harm)}")
        found.add(harm)
    return frozenset(found)


def read_accepted(labels: Mapping[str, str], former: Mapping[str, str]) -> frozenset[Harm]:
    """Return what a change of a service's labels accepts; errors as for `parse_harms`.

    A word counts only in the change that adds it, so a forgotten label accepts no later harm.
    """
    had = _split(former.get(ACCEPT_LABEL, ""))
    return parse_harms(",".join(set(_split(labels.get(ACCEPT_LABEL, ""))).difference(had)))


def format_acceptance(harm: Harm, former: Mapping[str, str]) -> str:
    """Return a word for the label that accepts a harm, given the service's labels until now."""
    had = set(_split(former.get(ACCEPT_LABEL, "")))
    words = (harm.value, *(f"{harm}:{number}" for number in range(2, len(had) + 2)))
    return next(word for word in words if word not in had)
