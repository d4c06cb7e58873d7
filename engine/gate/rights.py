"""What handlers ask about their caller's rights, and the daemon as that caller may use it."""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from typing import TYPE_CHECKING, Any, cast

from aiohttp import web

from engine.gate.call import CALL, POLICY, policy_of
from engine.gate.clusterpolicy import ClusterPolicy
from engine.http.requests import ACTING, BACKEND
from engine.interfaces.backend import Backend
from manager.access.actions import SCHEDULE
from manager.access.caller import Caller
from manager.access.places import asked_collection, checked_collection, is_access_used
from manager.access.rights import ADMINISTRATOR, Rights, denial
from manager.store import View
from proto.access.collections import COLLECTION_PARAMETER, ROOT

if TYPE_CHECKING:
    from manager.control import Control


def rights_of(request: web.Request) -> Rights:
    """Return what the caller may do now; an administrator's rights if it has no account."""
    policy = policy_of(request)
    if isinstance(policy, ClusterPolicy):
        return policy.rights(request[CALL].principal)
    return ADMINISTRATOR


def state_of(request: web.Request) -> View | None:
    """Return the cluster's whole state; None on a node that is not a working manager."""
    backend = request.app[BACKEND]
    has_state = isinstance(request.app[POLICY], ClusterPolicy) and backend.is_manager
    return backend.control().view() if has_state else None


def collection_for(request: web.Request, action: str, labels: Mapping[str, str] = {}) -> str:
    """Return the collection for an object that a request creates with these labels.

    Raises:
        SwarmError: one of the errors of `checked_collection`.
    """
    if (mandate := request[CALL].mandate) is not None:
        rights_of(request).require(action, mandate.collection or ROOT)
        return mandate.collection or ROOT
    view = state_of(request)
    asked = asked_collection(view, request.query.get(COLLECTION_PARAMETER, ""), labels)
    return checked_collection(view, rights_of(request), asked, action)


def require_this_node(request: web.Request) -> None:
    """Deny a caller that may not place workloads on this node."""
    rights = rights_of(request)
    if rights.is_admin:
        return
    if (mandate := request[CALL].mandate) is not None:
        if not mandate.may_schedule:
            raise denial(rights.name, SCHEDULE, "this node")
        return
    view = state_of(request)
    node = None if view is None else view.nodes.get(request.app[BACKEND].node_id)
    if node is None or not rights.may_schedule(node):
        raise denial(rights.name, SCHEDULE, "this manager: create a service instead")


class _CallerBackend:
    """The daemon, with a control API that acts for the caller of one request."""

    def __init__(self, request: web.Request) -> None:
        self._request = request
        self._backend = request.app[BACKEND]
        self._bound: tuple[Control, Control] | None = None

    def __getattr__(self, name: str) -> Any:
        return getattr(self._backend, name)

    def control(self) -> Control:
        control, request = self._backend.control(), self._request
        if self._bound is None or self._bound[0] is not control:
            requested = request.query.get(COLLECTION_PARAMETER, "")
            if not requested and not is_access_used(control.view()):
                return control
            caller = Caller(partial(rights_of, request), requested)
            self._bound = control, control.acting_for(caller)
        return self._bound[1]


def act_for_caller(request: web.Request) -> None:
    """Let `backend_of` return a daemon whose control API knows the caller."""
    request[ACTING] = cast("Backend", _CallerBackend(request))
