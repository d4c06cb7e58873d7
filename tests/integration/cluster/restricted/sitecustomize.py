"""Gives the daemons of a test a policy that restricts clients by their names."""

import socket

from engine.gate import policy

ENTRY = "m2"
READS = (
    "list",
    "inspect",
    "df",
    "check",
    "explain",
    "read",
    "simulate",
    "diagnose",
    "ping",
    "stats",
    "service.logs",
)


class ByName:
    """The callers `nobody`, `late`, `blind` and `viewer`; all others may do everything.

    `nobody` has no right. `late` has all on the manager `ENTRY` and none elsewhere. `blind` has
    each action, but sees no object and is allowed nothing. `viewer` may read what is not `hidden`.
    """

    def is_unrestricted(self, principal):
        """Tell whether the name is none of these."""
        if principal.name == "late":
            return socket.gethostname() == ENTRY
        return principal.name not in {"nobody", "blind", "viewer"}

    def grants(self, principal, _action):
        """Let two of them on to the objects."""
        return principal.name in {"blind", "viewer"}

    def allows(self, access):
        """Allow the viewer's reads."""
        return access.principal.name == "viewer" and access.action.endswith(READS)

    def shows(self, principal, resource):
        """Hide whatever has the word in its name, and so whole kinds of objects, and the tokens."""
        is_whole_kind = not resource.name and not resource.id
        is_hidden = is_whole_kind or "hidden" in resource.name
        return principal.name == "viewer" and not is_hidden


policy.AllowKnownCallers = ByName
