"""The questions that the gate asks about a caller's rights, and the default answers. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Protocol

import msgspec

from engine.interfaces.principal import Principal

PUBLIC = "*"
"""The collection of what every caller may see and use, such as the default bridge."""


class Resource(msgspec.Struct, frozen=True):
    """An object that a request acts on or shows.

    With only a kind, it stands for all objects of that kind, or for the `swarm` or the `daemon`.
    An object that is about to be created has no ID. Events and reports may know only an object's
    name or only its ID. Without a `collection`, the policy looks for the object in the cluster's
    state, so an object of one node needs one.
    """

    kind: str
    id: str = ""
    name: str = ""
    labels: Mapping[str, str] = {}
    collection: str | None = None


class Access(msgspec.Struct, frozen=True):
    """A request, as a policy sees it.

    Attributes:
        body: the same decoded value that the handler gets; None if the route has no body, or if
            the body is invalid, in which case the handler gets the error instead of a value.
        query: the parameters, of which a handler reads the first with each name.
    """

    principal: Principal
    action: str
    resource: Resource
    body: object = None
    query: Mapping[str, str] = {}


class Policy(Protocol):
    """Decides what callers may do and see. The methods are called often and must not block."""

    def is_unrestricted(self, principal: Principal) -> bool:
        """Tell whether a caller may do and see everything; the other methods are then skipped."""

    def grants(self, principal: Principal, action: str, /) -> bool:
        """Tell whether a caller has an action on any object at all."""

    def allows(self, access: Access) -> bool:
        """Tell whether a caller may make this request."""

    def shows(self, principal: Principal, resource: Resource, /) -> bool:
        """Tell whether a caller may know that an object exists."""


class AllowKnownCallers:
    """The default policy: every authenticated caller may do everything."""

    def is_unrestricted(self, principal: Principal) -> bool:
        """Tell whether the caller is authenticated."""
        return principal.kind != "anonymous"

    def grants(self, principal: Principal, _action: str) -> bool:
        """Tell whether the caller is authenticated."""
        return self.is_unrestricted(principal)

    def allows(self, access: Access) -> bool:
        """Tell whether the caller is authenticated."""
        return self.is_unrestricted(access.principal)

    def shows(self, principal: Principal, _resource: Resource) -> bool:
        """Tell whether the caller is authenticated."""
        return self.is_unrestricted(principal)
