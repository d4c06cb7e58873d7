"""The policy of a daemon: users have the rights that the cluster's state gives their accounts."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from engine.gate.policy import PUBLIC, Access, AllowKnownCallers, Resource
from engine.interfaces.backend import CoreBackend
from engine.interfaces.principal import Principal
from manager.access.actions import GRANTABLE, HANDLER_CHECKED, OPEN, SELF_SERVICE
from manager.access.places import collections_of_named
from manager.access.rights import ADMINISTRATOR, Rights
from proto.access.collections import ROOT
from proto.clock import Clock
from proto.errors import DeniedError

if TYPE_CHECKING:
    from manager.access.resolve import RightsCache
    from manager.store import View

_PUBLIC_VERBS = ("list", "inspect", "connect", "disconnect")
_NOBODY = Rights(name="anonymous")
# Their lookups find only what `View.shows` lets the caller see.
_FILTERED_BY_LOOKUP = frozenset({"grant", "collection"})
_OWNED_KINDS = frozenset({"client", "token"})


def listing_action(kind: str) -> str:
    """Return the action that a caller needs for objects of a kind to appear in lists."""
    return f"{kind}.list" if f"{kind}.list" in GRANTABLE else f"{kind}.inspect"


class ClusterPolicy:
    """Decides for callers with an account; all others get the policy of a cluster without users."""

    def __init__(self, backend: CoreBackend, clock: Clock) -> None:
        """Decide by the committed state of this manager."""
        self._backend = backend
        self._clock = clock
        self._others = AllowKnownCallers()
        self._cache: RightsCache | None = None
        # A list asks about the same caller and state for each of its rows.
        self._last: tuple[View, Principal, Rights] | None = None

    def view(self) -> View:
        """Return the state; raises as `Backend.control`."""
        return self._backend.control().view()

    def authenticate(self, principal: Principal) -> Rights:
        """Return a caller's rights at this moment.

        Raises:
            DeniedError: its account or credential was revoked, or has expired.
        """
        if principal.kind != "user":
            return _NOBODY if principal.kind == "anonymous" else ADMINISTRATOR
        if self._cache is None:
            from manager.access.resolve import RightsCache  # noqa: PLC0415 -- only with users

            self._cache = RightsCache()
        view, self._last = self.view(), None
        rights = self._cache.rights(view, principal.id, principal.credential, self._clock.wall())
        self._last = view, principal, rights
        return rights

    def rights(self, principal: Principal) -> Rights:
        """Return what `authenticate` does, without looking at the clock while nothing changes."""
        last = self._last
        if last is not None and last[1] is principal and last[0] is self.view():
            return last[2]
        return self.authenticate(principal)

    def is_unrestricted(self, principal: Principal) -> bool:
        """Tell whether the caller is an administrator."""
        if principal.kind != "user":
            return self._others.is_unrestricted(principal)
        return self.authenticate(principal).is_admin

    def grants(self, principal: Principal, action: str) -> bool:
        """Tell whether any request of a caller with this action can succeed."""
        if principal.kind != "user":
            return self._others.grants(principal, action)
        return self.rights(principal).may_ask(action)

    def allows(self, access: Access) -> bool:
        """Tell whether a caller has an action on an object, or on all of a kind."""
        if access.principal.kind != "user":
            return self._others.allows(access)
        return self._allows(self.rights(access.principal), access.action, access.resource)

    def _allows(self, rights: Rights, action: str, resource: Resource) -> bool:
        if action in OPEN:
            return True
        if action in SELF_SERVICE:
            return rights.may_self_serve(action) and (
                not resource.id or self._owns(rights, resource)
            )
        if resource.collection is None and not resource.id:
            is_decided_later = action in HANDLER_CHECKED or action == listing_action(resource.kind)
            return rights.may_ask(action) if is_decided_later else rights.allows(action, ROOT)
        if resource.collection == PUBLIC:
            is_shared = action.partition(".")[2] in _PUBLIC_VERBS
            return rights.may_ask(action) if is_shared else rights.allows(action, ROOT)
        return all(rights.allows(action, path) for path in self.collections_of(resource) or (ROOT,))

    def shows(self, principal: Principal, resource: Resource) -> bool:
        """Tell whether an object appears in a caller's lists and streams."""
        action = listing_action(resource.kind)
        return self._has(principal, resource, lambda rights, path: rights.allows(action, path))

    def knows(self, principal: Principal, resource: Resource) -> bool:
        """Tell whether an object exists for a caller that names it."""
        if principal.kind == "user" and resource.kind in _FILTERED_BY_LOOKUP:
            return True
        return self._has(
            principal, resource, lambda rights, path: rights.knows(resource.kind, path)
        )

    def _has(
        self, principal: Principal, resource: Resource, test: Callable[[Rights, str], bool]
    ) -> bool:
        if principal.kind != "user":
            return self._others.shows(principal, resource)
        try:
            rights = self.rights(principal)
        except DeniedError:
            return False  # A stream asks after the revocation, and is about to be closed.
        if rights.is_admin or resource.collection == PUBLIC:
            return True
        if resource.kind in _OWNED_KINDS:
            return self._owns(rights, resource)
        return all(test(rights, path) for path in self.collections_of(resource) or (ROOT,))

    def collections_of(self, resource: Resource) -> tuple[str, ...]:
        """Return the collection of an object, or those of a stack; () if it is not found."""
        if resource.collection is not None:
            return (resource.collection,)
        return collections_of_named(self.view(), resource.kind, resource.id, resource.name)

    def _owns(self, rights: Rights, resource: Resource) -> bool:
        if resource.kind not in _OWNED_KINDS:
            return resource.id == rights.account_id
        view = self.view()
        row = (view.clients if resource.kind == "client" else view.tokens).get(resource.id)
        return row is not None and rights.is_self_service and row.account_id == rights.account_id
