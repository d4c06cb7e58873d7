"""The root certificates of this node's cluster, which connections to registries trust too.

The cluster's own registry has a certificate from them, unless an administrator has set another.
Like the machine's trust store they apply to the whole process, and are read for each operation.
"""

from __future__ import annotations

from collections.abc import Callable

_sources: list[Callable[[], bytes]] = [bytes]


def use_cluster_roots(source: Callable[[], bytes]) -> None:
    """Take the roots from a function, which any thread may call."""
    _sources[0] = source


def cluster_roots() -> bytes:
    """Return the roots as PEM; b"" outside a cluster."""
    return _sources[0]()
