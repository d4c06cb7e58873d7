"""Closes the open requests of users who have lost a right that they need."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Iterator

import msgspec
import structlog
from aiohttp import web

from engine.gate.call import CALL
from engine.gate.clusterpolicy import ClusterPolicy
from engine.gate.policy import Access
from manager.access.places import collections_of_named
from manager.access.rights import Rights
from proto.errors import DeniedError, SwarmError

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

RECHECK_SECONDS = 0.2
"""How often open requests are checked. Polling covers expiry and moved objects alike."""


class _Open:
    def __init__(self, request: web.Request, rights: Rights) -> None:
        task = asyncio.current_task()
        assert task is not None
        self.task = task
        self.request = request
        self.rights = rights
        self.refusal: SwarmError | None = None


class OpenRequests:
    """The requests of users that one listener is answering."""

    def __init__(self, policy: ClusterPolicy) -> None:
        """Begin without any; a timer runs only while there are some."""
        self._policy = policy
        self._open: set[_Open] = set()
        self._timer: asyncio.TimerHandle | None = None

    @contextlib.contextmanager
    def watched(self, request: web.Request) -> Iterator[None]:
        """Cancel the block, and close its connection, when the caller may not go on."""
        entry = _Open(request, self._policy.rights(request[CALL].principal))
        self._open.add(entry)
        if self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(RECHECK_SECONDS, self._recheck)
        try:
            yield
        except asyncio.CancelledError:
            if entry.refusal is None:
                raise
            entry.task.uncancel()
            raise entry.refusal from None
        finally:
            self._open.discard(entry)
            # A part of the response may have been sent, so no error can follow.
            if entry.refusal is not None and request.transport is not None:
                request.transport.abort()

    def _recheck(self) -> None:
        self._timer = None
        if self._open:
            self._timer = asyncio.get_running_loop().call_later(RECHECK_SECONDS, self._recheck)
        for entry in list(self._open):
            try:
                self._check(entry)
            except SwarmError as error:
                call = entry.request[CALL]
                entry.refusal, call.denial = error, error.message
                self._open.discard(entry)
                entry.task.cancel()
                log.info("request_revoked", account=call.principal.name, reason=error.message)

    def _check(self, entry: _Open) -> None:
        call = entry.request[CALL]
        rights = self._policy.authenticate(call.principal)
        if rights.is_admin:
            return
        if entry.rights.is_admin:
            raise DeniedError(f"access denied: {rights.name} is no longer an administrator")
        named = [access for access in call.allowed if access.resource.id]
        if named:
            has_lost = not all(self._policy.allows(self._current(access)) for access in named)
        else:
            # A list, a pull or a build may depend on any of the caller's grants.
            has_lost = rights is not entry.rights and any(
                rights.lacking(actions, path) for path, actions in entry.rights.inherited.items()
            )
        if has_lost:
            raise DeniedError(f"access denied: {rights.name} has lost a permission of this request")
        entry.rights = rights

    def _current(self, access: Access) -> Access:
        """Return a request whose object is in the collection to which it was moved meanwhile."""
        resource = access.resource
        found = collections_of_named(self._policy.view(), resource.kind, resource.id, "")
        if len(found) != 1 or found[0] == resource.collection or resource.kind == "network":
            return access
        moved = msgspec.structs.replace(resource, collection=found[0])
        return msgspec.structs.replace(access, resource=moved)


OPEN_REQUESTS: web.AppKey[OpenRequests] = web.AppKey("open_requests", OpenRequests)
