"""Serves the UI's built files on the HTTPS port. They are the same for everybody."""

from __future__ import annotations

import asyncio
import re
from pathlib import Path

from aiohttp import web

from engine.gate.route import Audience, Body, Consistency, Route
from engine.gate.targets import whole
from proto.access.signin import UI_MISSING, UI_PATH
from proto.errors import NotFoundError

STATIC = Path(__file__).with_name("static")
CONTENT_SECURITY_POLICY = (
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; "
    "font-src 'self'; connect-src 'self'; base-uri 'none'; form-action 'none'; "
    "frame-ancestors 'none'"
)

_INDEX = "index.html"
_ASSET_NAME = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_.-]{0,127}")
_GZIP = re.compile(r"(^|,)\s*gzip\s*(,|$|;\s*q=(1|0\.0*[1-9]))", re.IGNORECASE)
_TYPES = {
    ".css": "text/css; charset=utf-8",
    ".js": "text/javascript; charset=utf-8",
    ".png": "image/png",
    ".svg": "image/svg+xml",
    ".txt": "text/plain; charset=utf-8",
    ".woff2": "font/woff2",
}
_PAGE_HEADERS = {
    "Content-Type": "text/html; charset=utf-8",
    "Content-Security-Policy": CONTENT_SECURITY_POLICY,
    "Cross-Origin-Opener-Policy": "same-origin",
    "Referrer-Policy": "same-origin",
    "X-Frame-Options": "DENY",
    "Cache-Control": "no-cache",
}
_IMMUTABLE = "public, max-age=31536000, immutable"  # The name of an asset has its hash.


def is_installed() -> bool:
    """Tell whether this installation has the built files."""
    return (STATIC / _INDEX).is_file()


def _read(path: Path, *, accepts_gzip: bool) -> tuple[bytes, bool] | None:
    """Return a file's content, and whether that is compressed; None if there is no such file."""
    compressed = path.with_name(f"{path.name}.gz")
    for candidate in (compressed, path) if accepts_gzip else (path,):
        try:
            return candidate.read_bytes(), candidate is compressed
        except FileNotFoundError, IsADirectoryError:
            continue
    return None


async def _file(request: web.Request, path: Path, headers: dict[str, str]) -> web.Response | None:
    accepts_gzip = _GZIP.search(request.headers.get("Accept-Encoding", "")) is not None
    found = await asyncio.to_thread(_read, path, accepts_gzip=accepts_gzip)
    if found is None:
        return None
    body, is_compressed = found
    encoding = {"Content-Encoding": "gzip"} if is_compressed else {}
    return web.Response(body=body, headers={**headers, **encoding, "Vary": "Accept-Encoding"})


async def page(request: web.Request) -> web.StreamResponse:
    """Return the one HTML page, whose script shows the view that the path names."""
    found = await _file(request, STATIC / _INDEX, _PAGE_HEADERS)
    return web.Response(status=404, text=f"{UI_MISSING}\n") if found is None else found


async def asset(request: web.Request) -> web.StreamResponse:
    """Return a script, style sheet or image."""
    name, found = request.match_info["asset"], None
    kind = _TYPES.get(Path(name).suffix)
    if kind is not None and _ASSET_NAME.fullmatch(name):
        headers = {"Content-Type": kind, "Cache-Control": _IMMUTABLE}
        found = await _file(request, STATIC / "assets" / name, headers)
    if found is None:
        raise NotFoundError("file", name, "page not found")
    return found


async def redirect(_request: web.Request) -> web.StreamResponse:
    """Send a browser to the UI."""
    return web.Response(status=302, headers={"Location": UI_PATH})


PAGES = tuple(
    Route(
        *(method, path, handler, "session.prepare", whole("session")),
        audience=Audience.SIGN_IN,
        consistency=Consistency.LOCAL,
        body=Body(bytes_max=0),
    )
    for method in ("GET", "HEAD")
    for path, handler in (
        ("/", redirect),
        (UI_PATH.rstrip("/"), redirect),
        (f"{UI_PATH}assets/{{asset:.*}}", asset),
        (f"{UI_PATH}{{view:.*}}", page),
    )
)
"""These routes are no part of the API, and only the HTTPS port has them."""
