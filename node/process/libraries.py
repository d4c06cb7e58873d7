"""Defers the parts of libraries that serve features the daemon rarely or never uses.

The libraries import them eagerly. Each module of a library in `DEFERRED` gets Python's
`__lazy_modules__` before it runs, so these imports take place at the first use of their names, and
nothing is lost. List only modules whose import has no effect that others rely on.

Python's global switch for lazy imports would not do: its filter cannot tell an ordinary import from
one that is marked `lazy`, so it would either defer all of our code or none of it.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from types import ModuleType
from typing import override

DEFERRED = {
    "aiohttp": {
        "aiohttp",  # for `from . import multipart`
        "aiohttp.client_middleware_digest_auth",
        "aiohttp.multipart",
        "aiohttp.payload_streamer",
        "aiohttp.tracing",
        "aiohttp.web_fileresponse",
        "aiohttp.web_routedef",
        "aiohttp.web_ws",
        # The parameters of a Content-Type.
        "email.parser",
        "email.policy",
        # Proxies and their passwords, from the environment.
        "netrc",
        "urllib.request",
    },
    "cryptography": {
        "cryptography.hazmat.asn1.asn1",
        "cryptography.hazmat.primitives.ciphers.base",
        "cryptography.hazmat.primitives.serialization.ssh",
    },
    # Host names that are not ASCII.
    "encodings": {"stringprep"},
    "yarl": {"idna"},
    # Protobuf's implementation in Python, with its text format.
    "google": {"google.protobuf.internal"},
    # Only `unescape` needs the table, and aiohttp only escapes.
    "html": {"html.entities"},
    "msgspec": {"msgspec._json_schema"},
    "structlog": {"structlog", "structlog.testing"},
}
"""For each top-level package, the modules that it imports lazily."""


class _Loader(SourceFileLoader):
    @override
    def exec_module(self, module: ModuleType) -> None:
        vars(module)["__lazy_modules__"] = DEFERRED[self.name.partition(".")[0]]
        super().exec_module(module)


class _Finder:
    def find_spec(
        self, name: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        if name.partition(".")[0] not in DEFERRED:
            return None
        spec = PathFinder.find_spec(name, path, target)
        if spec is not None and type(spec.loader) is SourceFileLoader:
            spec.loader = _Loader(name, spec.loader.path)
        return spec


def defer_unused_parts() -> None:
    """Apply `DEFERRED` to the libraries that are imported from now on."""
    sys.meta_path.insert(sys.meta_path.index(PathFinder), _Finder())
