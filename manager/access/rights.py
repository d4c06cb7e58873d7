"""What one caller may do. Pure; `resolve.py` computes it from the cluster's state."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from manager.access.actions import FILTERED, OPEN, SCHEDULE, SELF_SERVICE
from proto.access.collections import ROOT, ancestors, collection_of_node, outermost
from proto.errors import DeniedError
from proto.objects import Node
from proto.text import printable

_NOTHING: frozenset[str] = frozenset()
_REMEMBERED_MAX = 4096


def denial(who: str, action: str, what: str = "") -> DeniedError:
    """Return the error that names a missing permission."""
    where = f" on {what}" if what else ""
    return DeniedError(f"access denied: {printable(who)} lacks the permission {action}{where}")


class Rights:
    """The actions of a caller on each collection. It never changes.

    Attributes:
        account_id: the caller's account; "" for an administrator without one.
        subjects: the IDs of that account and of its teams and organizations.
        is_self_service: whether the caller may manage the credentials of their account.
        may_certify: whether the caller is a service account's token, which may get a certificate.
        default_collection: where new objects go; "" if each request has to say that.
        inherited: the actions that hold on a collection and on all below it.
        exact: those that hold on a collection alone, which is the default role Scheduler.
        has_default_nodes: whether the caller has that default role, whatever the settings.
    """

    def __init__(
        self,
        *,
        account_id: str = "",
        name: str = "",
        subjects: frozenset[str] = _NOTHING,
        is_admin: bool = False,
        is_self_service: bool = False,
        default_collection: str = "",
        inherited: Mapping[str, frozenset[str]] = {},
        exact: Mapping[str, frozenset[str]] = {},
        has_default_nodes: bool = False,
        may_certify: bool = False,
    ) -> None:
        """Take the attributes; an administrator needs no actions."""
        self.account_id = account_id
        self.name = name
        self.subjects = subjects
        self.is_admin = is_admin
        self.is_self_service = is_self_service
        self.may_certify = may_certify
        self.default_collection = default_collection
        self.inherited = inherited
        self.exact = exact
        self.has_default_nodes = has_default_nodes
        self._anywhere = _NOTHING.union(*inherited.values(), *exact.values())
        self._actions: dict[str, frozenset[str]] = {}

    def actions_on(self, collection: str) -> frozenset[str]:
        """Return the actions that grants give on a collection."""
        actions = self._actions.get(collection)
        if actions is None:
            found = [
                self.inherited[path] for path in ancestors(collection) if path in self.inherited
            ]
            if collection in self.exact:
                found.append(self.exact[collection])
            actions = found[0] if len(found) == 1 else _NOTHING.union(*found)
            if len(self._actions) < _REMEMBERED_MAX:
                self._actions[collection] = actions
        return actions

    def allows(self, action: str, collection: str) -> bool:
        """Tell whether the caller has an action on the objects of a collection."""
        return self.is_admin or action in self.actions_on(collection)

    def require(self, action: str, collection: str, what: str = "") -> None:
        """Deny an action that the caller lacks on a collection; `what` is the object, if any."""
        if not self.allows(action, collection):
            where = f"collection {collection}"
            raise denial(self.name, action, f"{what} in {where}" if what else where)

    def may_ask(self, action: str) -> bool:
        """Tell whether any request with this action can succeed."""
        if self.is_admin or action in self._anywhere or action in OPEN or action in FILTERED:
            return True
        return action in SELF_SERVICE and self.may_self_serve(action)

    def may_self_serve(self, action: str) -> bool:
        """Tell whether the caller has an action of `SELF_SERVICE` on their own credentials."""
        return self.is_self_service or (self.may_certify and action == "client.create")

    def knows(self, kind: str, collection: str) -> bool:
        """Tell whether objects of a kind exist for the caller, who then has an action on them."""
        prefix = f"{kind}."
        return self.allows(f"{kind}.inspect", collection) or any(
            action.startswith(prefix) for action in self.actions_on(collection)
        )

    def collections(self, action: str) -> tuple[str, ...]:
        """Return the subtrees in which the caller has an action, without the default Scheduler."""
        if self.is_admin:
            return (ROOT,)
        return outermost(path for path, actions in self.inherited.items() if action in actions)

    def may_schedule(self, node: Node) -> bool:
        """Tell whether the caller may place workloads on a node."""
        return self.allows(SCHEDULE, collection_of_node(node))

    def lacking(self, actions: frozenset[str], subtree: str) -> frozenset[str]:
        """Return those of some actions that the caller does not have throughout a subtree."""
        if self.is_admin:
            return _NOTHING
        return actions.difference(*(self.inherited.get(path, ()) for path in ancestors(subtree)))

    def lacking_of(self, other: Rights) -> Iterator[tuple[str, str]]:
        """Yield each action and collection that another caller has and this one does not."""
        for path, actions in sorted(other.inherited.items()):
            yield from ((action, path) for action in sorted(self.lacking(actions, path)))
        for path, actions in sorted(other.exact.items()):
            yield from (
                (action, path) for action in sorted(actions) if not self.allows(action, path)
            )


ADMINISTRATOR = Rights(name="administrator", is_admin=True, default_collection=ROOT)
"""The rights of the local socket, of managers, and of client certificates without an account."""
