"""Signs the user in at an OIDC provider, whose redirect arrives on a loopback port (RFC 8252)."""

from __future__ import annotations

import base64
import contextlib
import hashlib
import os
import secrets
import selectors
import socket
import subprocess
import sys
from shutil import which
from urllib.parse import parse_qsl

from cli.connection.transport import Engine
from cli.errors import CommandError
from cli.program import Console
from cli.signin import prompts

WAIT_SECONDS_MAX = 300.0
_REQUEST_BYTES_MAX = 1 << 16
_PAGE = "You can close this page and return to the terminal.\n"


def authorize(
    console: Console, engine: Engine, provider: str, port: int, *, opens_browser: bool
) -> dict[str, str]:
    """Wait until the user has signed in; return the members of the request for a session.

    Raises:
        CommandError: the port is in use, the provider has refused, or the time is up.
    """
    verifier, state = secrets.token_urlsafe(48), secrets.token_urlsafe(32)
    challenge = base64.urlsafe_b64encode(hashlib.sha256(verifier.encode()).digest()).rstrip(b"=")
    try:
        listener = socket.create_server(("127.0.0.1", port))
    except OSError, OverflowError:
        raise CommandError(
            f"cannot listen on port {port}: choose another --callback-port"
        ) from None
    with listener:
        redirect = f"http://127.0.0.1:{listener.getsockname()[1]}/callback"
        flow = {"Provider": provider, "RedirectURI": redirect}
        asked = flow | {"State": state, "CodeChallenge": challenge.decode()}
        url = engine.post("/signin/v1/authorization", asked)["URL"]
        engine.close()  # The manager would close it while the user is busy.
        console.warn(f"Sign in at this address:\n\n    {url}\n")
        if prompts.has_terminal():
            console.warn(
                "If the browser is on another machine, paste the address of its last page."
            )
        if opens_browser:
            _open(url)
        answer = _await_redirect(console, listener, state)
    if "code" not in answer:
        reason = answer.get("error_description") or answer.get("error") or "it has sent no code"
        raise CommandError(f"sign-in at {provider} failed: {reason[:300]}")
    return flow | {"Code": answer["code"], "CodeVerifier": verifier}


def _open(url: str) -> None:
    """Start the desktop's browser, if there is one; the user has the address anyway."""
    has_desktop = os.environ.get("DISPLAY") or os.environ.get("WAYLAND_DISPLAY")
    program = which("open") if sys.platform == "darwin" else has_desktop and which("xdg-open")
    if program and url.startswith(("https://", "http://")):
        nothing = subprocess.DEVNULL
        subprocess.Popen(
            [program, url], stdin=nothing, stdout=nothing, stderr=nothing, start_new_session=True
        )


def _parameters(address: str, state: str) -> dict[str, str]:
    """Return the query of a redirect; nothing if it belongs to another sign-in."""
    found = dict(parse_qsl(address.strip().partition("?")[2].partition("#")[0]))
    return found if secrets.compare_digest(found.get("state", "").encode(), state.encode()) else {}


def _await_redirect(console: Console, listener: socket.socket, state: str) -> dict[str, str]:
    deadline = console.monotonic + WAIT_SECONDS_MAX
    with selectors.DefaultSelector() as selector, contextlib.ExitStack() as connections:
        selector.register(listener, selectors.EVENT_READ)
        if prompts.has_terminal():
            selector.register(sys.stdin, selectors.EVENT_READ)
        while (left := deadline - console.monotonic) > 0:
            for key, _ in selector.select(left):
                found: dict[str, str] = {}
                if key.fileobj is listener:  # Browsers also open connections that stay silent.
                    accepted = connections.enter_context(listener.accept()[0])
                    selector.register(accepted, selectors.EVENT_READ, bytearray())
                elif isinstance(key.fileobj, socket.socket):
                    found = _read_request(selector, key.fileobj, key.data, state)
                elif not (line := sys.stdin.readline()):
                    selector.unregister(sys.stdin)
                elif not (found := _parameters(line, state)):
                    console.warn("This is not the address of this sign-in's last page.")
                if found:
                    return found
    raise CommandError(f"nobody has signed in within {WAIT_SECONDS_MAX:.0f} s")


def _read_request(
    selector: selectors.BaseSelector, connection: socket.socket, head: bytearray, state: str
) -> dict[str, str]:
    """Read what has arrived; once the request is complete, answer it and return its query."""
    try:
        data = connection.recv(_REQUEST_BYTES_MAX)
    except OSError:
        data = b""
    head += data
    if data and b"\r\n\r\n" not in head and len(head) < _REQUEST_BYTES_MAX:
        return {}
    selector.unregister(connection)
    found = _parameters(head.decode("latin-1").partition(" ")[2].partition(" ")[0], state)
    status, page = ("200 OK", _PAGE) if found else ("404 Not Found", "")
    lines = [f"HTTP/1.1 {status}", "Content-Type: text/plain", f"Content-Length: {len(page)}"]
    with connection, contextlib.suppress(OSError):  # The browser may have gone.
        connection.sendall("\r\n".join([*lines, "Connection: close", "", page]).encode())
    return found
