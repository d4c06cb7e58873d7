"""A fair queue of requests. Pure.

Requests are grouped by a path, such as caller, endpoint and source. At each level, the group that
has used the least time goes next, and within the last group the oldest request. A group that starts
to wait is level with the one that is being served, so being idle earns no credit.

Source: Goyal, Vin and Cheng, "Start-time fair queuing", 1996.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterator, Sequence
from operator import attrgetter

# So that a step during which the process was suspended does not shut its caller out.
_DEBT_SECONDS = 1.0


class _Group:
    def __init__(self, key: Hashable, parent: _Group | None) -> None:
        self.key = key
        self.parent = parent
        self.children: dict[Hashable, _Group] = {}
        self.waiting_children: dict[Hashable, _Group] = {}
        self.waiting_requests: set[int] = set()
        self.members = 0
        self.used_seconds = 0.0
        self.clock = 0.0  # The used time at which a child starts to wait.

    def climb(self) -> Iterator[tuple[_Group, _Group]]:
        """Yield this group and those above it, each with its parent."""
        group = self
        while group.parent is not None:
            yield group, group.parent
            group = group.parent


class FairQueue:
    """Orders requests, which are numbered by arrival. All paths have the same length."""

    def __init__(self) -> None:
        """Begin empty."""
        self._root = _Group(None, None)
        self._groups: dict[int, _Group] = {}

    def push(self, request: int, path: Sequence[Hashable]) -> None:
        """Let a request wait. Its groups remember their used time until it is removed."""
        leaf = self._groups.get(request) or self._join(request, path)
        leaf.waiting_requests.add(request)
        for group, parent in leaf.climb():
            if group.key not in parent.waiting_children:
                group.used_seconds = max(group.used_seconds, parent.clock)
                parent.waiting_children[group.key] = group

    def _join(self, request: int, path: Sequence[Hashable]) -> _Group:
        group = self._root
        for key in path:
            if key not in group.children:
                group.children[key] = _Group(key, group)
            group = group.children[key]
            group.members += 1
        self._groups[request] = group
        return group

    def pop(self) -> int:
        """Return the request that goes next; at least one must be waiting."""
        group = self._root
        while group.waiting_children:
            child = min(group.waiting_children.values(), key=attrgetter("used_seconds"))
            group.clock = max(group.clock, child.used_seconds)
            group = child
        request = min(group.waiting_requests)
        self.withdraw(request)
        return request

    def withdraw(self, request: int) -> None:
        """End the wait of a request."""
        leaf = self._groups[request]
        leaf.waiting_requests.discard(request)
        for group, parent in leaf.climb():
            if group.waiting_requests or group.waiting_children:
                break
            parent.waiting_children.pop(group.key, None)

    def charge(self, request: int, seconds: float) -> None:
        """Add to the used time of a request's groups, unless it never had to wait."""
        if leaf := self._groups.get(request):
            for group, parent in leaf.climb():
                group.used_seconds = min(group.used_seconds + seconds, parent.clock + _DEBT_SECONDS)

    def remove(self, request: int) -> None:
        """Forget a request that has ended, and its groups if they have no other."""
        if request not in self._groups:
            return
        self.withdraw(request)
        for group, parent in self._groups.pop(request).climb():
            group.members -= 1
            if not group.members:
                # Otherwise short-lived groups would stop the clock, and starve the lasting ones.
                parent.clock += max(0.0, group.used_seconds - parent.clock) / len(parent.children)
                del parent.children[group.key]

    def check(self) -> None:
        """Assert that exactly the groups with requests exist, and know which of them wait."""
        assert sum(group.members for group in self._root.children.values()) == len(self._groups)
        for leaf in self._groups.values():
            for group, parent in leaf.climb():
                is_waiting = bool(group.waiting_requests or group.waiting_children)
                assert is_waiting == (group.key in parent.waiting_children)
                assert all(child.members for child in parent.children.values())
