"""Validates what a stack is asked to follow, and reads its address and host keys."""

from __future__ import annotations

import base64
import hashlib
import posixpath
import re

import msgspec

from proto.deployments.gitwire import (
    INTERVAL_SECONDS_MAX,
    INTERVAL_SECONDS_MIN,
    PREVIEW_SECONDS_MAX,
    PREVIEWS_MAX,
    FollowChange,
)
from proto.errors import InvalidError
from proto.objects import SourceSpec
from proto.parsing.address import PORT_MAX
from proto.routing.routes import parse_host
from proto.text import quoted
from worker.build.gitremote import REMOTE

TEXT_CHARACTERS_MAX = 1_000
"""The length of an address, a path, a branch or a token."""
FILES_MAX = 20
KNOWN_HOSTS_CHARACTERS_MAX = 16_384
BRANCHES, TAGS = "refs/heads/", "refs/tags/"

# Source: git-check-ref-format(1).
_NOT_IN_REF = re.compile(r"[\s~^:?*\[\\]|\.\.|@\{|//|^[-/.]|/\.|[/.]$|\.lock$")
_HOST_KEY = re.compile(r"^[^#\s]\S*\s+((?:ssh|ecdsa|sk)-\S+)\s+(\S+)", re.MULTILINE)
_SSH_PORT = ":22"

replace = msgspec.structs.replace


def apply_change(spec: SourceSpec, change: FollowChange) -> SourceSpec:
    """Return a spec with the fields that a change has.

    Raises:
        InvalidError: the result is not valid.
    """
    if change.branch and change.tag:
        raise InvalidError("a stack follows either a branch or a tag, not both")
    if change.branch or change.tag:
        spec = replace(spec, branch="", tag="")
    given = {name: getattr(change, name) for name in SourceSpec.__struct_fields__}
    spec = replace(spec, **{name: value for name, value in given.items() if value is not None})
    texts = (spec.url, spec.branch, spec.tag, spec.directory, spec.service, spec.previews)
    for text in (*texts, *spec.files, change.token or ""):
        if len(text) > TEXT_CHARACTERS_MAX or not text.isprintable():
            raise InvalidError(
                "an address, a name, a path or a token must be one line of at most "
                f"{TEXT_CHARACTERS_MAX} characters"
            )
    _check_url(spec.url)
    for name in (spec.branch, spec.tag, spec.previews.replace("*", "x")):
        if _NOT_IN_REF.search(name):
            raise InvalidError(
                f"{quoted(name)} is not the name of a branch or tag; only --previews takes a "
                "pattern, with *"
            )
    _check_numbers(spec)
    directory = _clean_path(spec.directory)
    for file in spec.files:
        _clean_path(posixpath.join(directory, file))
    host, domain = _clean_host(spec.host), _clean_host(spec.preview_domain)
    return replace(spec, directory=directory, host=host, preview_domain=domain)


def _check_url(url: str) -> None:
    """The address is never quoted, since it may have a password."""
    if not url:
        raise InvalidError("the stack follows no repository yet: give its address with --git")
    match = REMOTE.fullmatch(url)
    if match is None or (match["port"] and not 0 < int(match["port"][1:]) <= PORT_MAX):
        raise InvalidError(
            "invalid git address: use https://HOST/PATH, ssh://USER@HOST/PATH or USER@HOST:PATH, "
            "without a password"
        )
    if match["user"] and (":" in match["user"] or match["scheme"] != "ssh"):
        raise InvalidError(
            "the git address must not contain credentials: give TOKEN or USER:TOKEN with "
            "--token-stdin"
        )


def _check_numbers(spec: SourceSpec) -> None:
    for what, value, least, most in (
        ("interval in seconds", spec.interval_seconds, INTERVAL_SECONDS_MIN, INTERVAL_SECONDS_MAX),
        ("port", spec.port, 0, PORT_MAX),
        ("number of previews", spec.previews_max, 1, PREVIEWS_MAX),
        ("expiry of previews in seconds", spec.preview_seconds, 1, PREVIEW_SECONDS_MAX),
        ("number of compose files", len(spec.files), 0, FILES_MAX),
    ):
        if not least <= value <= most:
            raise InvalidError(f"the {what} must be from {least:.0f} to {most:.0f}")


def _clean_path(path: str) -> str:
    clean = posixpath.normpath(path)
    if clean.partition("/")[0] in {"", ".."}:
        raise InvalidError(f"the path {quoted(path)} must be relative, and inside the repository")
    return "" if clean == "." else clean


def _clean_host(text: str) -> str:
    host = text and parse_host(text.strip())
    if host.startswith("*"):
        raise InvalidError(f"host {quoted(text)} must not be a wildcard")
    return host


def format_ref(spec: SourceSpec) -> str:
    """Return the full name of the ref that is followed."""
    if spec.tag:
        return TAGS + spec.tag
    return BRANCHES + spec.branch if spec.branch else "HEAD"


def find_ssh_host(url: str) -> str:
    """Return the server of an address as `known_hosts` names it; "" unless it is reached by SSH."""
    match = REMOTE.fullmatch(url)
    if match is None or match["scheme"] not in {None, "ssh"}:
        return ""
    host = (match["host"] or match["scp_host"]).strip("[]").lower()
    return host if match["port"] in {None, _SSH_PORT} else f"[{host}]{match['port']}"


def list_fingerprints(known_hosts: str) -> list[str]:
    """Return the type and the fingerprint of each host key, as ssh shows them.

    Raises:
        InvalidError: a text that is not empty has no valid keys, or is too long.
    """
    found = []
    try:
        for kind, key in _HOST_KEY.findall(known_hosts[:KNOWN_HOSTS_CHARACTERS_MAX]):
            digest = hashlib.sha256(base64.b64decode(key, validate=True)).digest()
            found.append(f"{kind} SHA256:{base64.b64encode(digest).decode().rstrip('=')}")
    except ValueError:
        found = []
    if known_hosts and (not found or len(known_hosts) > KNOWN_HOSTS_CHARACTERS_MAX):
        raise InvalidError(
            "invalid host keys: give those of the server as ssh-keyscan prints them, in at most "
            f"{KNOWN_HOSTS_CHARACTERS_MAX} characters"
        )
    return found
