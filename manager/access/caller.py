"""The caller on whose behalf the control API reads and changes the state. Pure."""

from __future__ import annotations

from collections.abc import Callable

from manager.access.places import place_of
from manager.access.rights import ADMINISTRATOR, Rights
from manager.store import View
from proto.access.volumeaccess import VolumeAccess
from proto.ids import NodeID
from proto.objects import Account, Collection, Grant, Group, Object


class Caller:
    """The caller of one request.

    Attributes:
        requested: the request's parameter `collection`; "" if it has none.
        authored: the names of the services whose new specs were checked for this caller.
        volumes: what nodes have said of the volumes of the services to change, by node and name.
    """

    def __init__(self, rights: Callable[[], Rights], requested: str = "") -> None:
        """Ask `rights` each time, since a request may outlast a grant."""
        self._rights = rights
        self.requested = requested
        self.authored: set[str] = set()
        self.volumes: dict[tuple[NodeID, str], VolumeAccess] = {}

    @property
    def rights(self) -> Rights:
        """What the caller may do now; raises `DeniedError` once the credential is revoked."""
        return self._rights()

    def knows(self, view: View, row: Object) -> bool:
        """Tell whether an object exists for this caller; one without a collection does."""
        rights = self.rights
        if rights.is_admin:
            return True
        match row:
            case Account() | Group():
                return row.id in rights.subjects
            case Collection():
                return bool(rights.actions_on(row.id))
            case Grant():
                return row.subject_id in rights.subjects or rights.knows("grant", row.collection)
            case _:
                place = place_of(view, row)
                return place is None or rights.knows(*place)


def caller_of(view: View) -> Caller | None:
    """Return for whom a state is read; None for the cluster itself, or without access control."""
    assert view.caller is None or isinstance(view.caller, Caller)
    return view.caller


def rights_in(view: View) -> Rights:
    """Return the rights of the caller for whom a state is read."""
    caller = caller_of(view)
    return ADMINISTRATOR if caller is None else caller.rights
