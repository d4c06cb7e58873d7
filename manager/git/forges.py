"""The requests by which GitHub, GitLab, Gitea and Forgejo take the status of a commit. Pure.

Source: "Create a commit status" in the REST APIs of GitHub and Gitea, whose API Forgejo shares;
"Set commit pipeline status" in that of GitLab.
"""

from __future__ import annotations

import base64
from collections.abc import Mapping
from enum import Enum, StrEnum, auto
from http import HTTPStatus
from typing import NamedTuple
from urllib.parse import quote, unquote, urlsplit

import msgspec

from manager.git.gitlab import Pipeline
from proto.text import whole_number
from worker.build.gitremote import convert_to_https

# Source: GitHub's "Rate limits for the REST API", which asks for at least a minute.
PAUSE_SECONDS_MIN, PAUSE_SECONDS_MAX = 60.0, 3600.0
_DESCRIPTION_CHARACTERS_MAX = 140
_LINK_CHARACTERS_MAX = 255
_OWNER_AND_NAME = 2


class Forge(StrEnum):
    """An API for statuses."""

    GITEA = "Gitea"
    GITLAB = "GitLab"
    GITHUB = "GitHub"


class State(StrEnum):
    """What a status says."""

    PENDING = "pending"
    SUCCESS = "success"
    FAILURE = "failure"
    CANCELLED = "cancelled"


class Status(NamedTuple):
    """The status of a commit. One with the same `context` replaces it."""

    commit: str
    ref: str
    context: str
    state: State
    description: str
    link: str


class Endpoint(NamedTuple):
    """Where a forge has the API of a repository."""

    forge: Forge
    url: str


class Reply(NamedTuple):
    """A response. Its body is never shown, since users choose the server.

    Attributes:
        is_moved: whether it redirects to the same API on another server.
    """

    code: int
    headers: Mapping[str, str]
    body: bytes
    is_moved: bool


class Verdict(Enum):
    """What a response means. Of those of a server's possible APIs, the first counts."""

    TAKEN = auto()
    LIMITED = auto()
    BUSY = auto()
    MOVED = auto()
    REFUSED = auto()
    ABSENT = auto()
    """The server has no such API, or hides the repository from the token."""


_STATES = {
    Forge.GITHUB: {State.CANCELLED: "error"},
    Forge.GITEA: {State.CANCELLED: "warning"},
    Forge.GITLAB: {State.PENDING: "running", State.FAILURE: "failed", State.CANCELLED: "canceled"},
}
_SCOPES = {
    Forge.GITHUB: "write access to commit statuses, and read access to contents",
    Forge.GITEA: "the scope write:repository",
    Forge.GITLAB: "the scope api, and the right to push to the branch",
}


def list_endpoints(remote: str) -> list[Endpoint]:
    """Return where a repository may have its API, the likeliest place first.

    All are on the repository's own server, except for GitHub's hosted ones.
    """
    url = urlsplit(convert_to_https(remote))
    host, origin = url.hostname or "", f"{url.scheme}://{url.netloc}"
    path = [part for part in url.path.rstrip("/").removesuffix(".git").split("/") if part]
    prefix, name = path[:-_OWNER_AND_NAME], "/".join(path[-_OWNER_AND_NAME:])

    def at_gitlab(root: str, project: list[str]) -> Endpoint:
        encoded = quote(unquote("/".join(project)), safe="")
        return Endpoint(Forge.GITLAB, f"{root}/api/v4/projects/{encoded}")

    if host in {"github.com", "www.github.com", "ssh.github.com"}:
        return [Endpoint(Forge.GITHUB, f"https://api.github.com/repos/{name}")]
    if host.endswith(".ghe.com"):
        return [Endpoint(Forge.GITHUB, f"https://api.{host}/repos/{name}")]
    if host in {"gitlab.com", "altssh.gitlab.com"}:
        return [at_gitlab("https://gitlab.com", path)]
    return [
        Endpoint(Forge.GITEA, f"{'/'.join([origin, *prefix])}/api/v1/repos/{name}"),
        at_gitlab(origin, path),
        # More parts are subgroups, or GitLab is installed below a path.
        at_gitlab(f"{origin}/{path[0]}", path[1:])
        if prefix
        else Endpoint(Forge.GITHUB, f"{origin}/api/v3/repos/{name}"),
    ]


def build_headers(forge: Forge, token: str) -> dict[str, str]:
    """Return the headers of a request; `token` may be `USER:TOKEN`, as for fetching."""
    _, has_user, secret = token.partition(":")
    login = f"Bearer {secret if has_user else token}"
    if has_user and forge is Forge.GITEA:  # It may be a password.
        login = f"Basic {base64.b64encode(token.encode()).decode()}"
    accept = "application/vnd.github+json" if forge is Forge.GITHUB else "application/json"
    return {"Authorization": login, "Accept": accept, "Content-Type": "application/json"}


def encode_status(forge: Forge, status: Status, pipeline: Pipeline | None = None) -> bytes:
    """Return the body of a request. Only GitLab has a pipeline."""
    body: dict[str, object] = {
        "state": _STATES[forge].get(status.state, status.state.value),
        "name" if forge is Forge.GITLAB else "context": status.context,
        "description": status.description[:_DESCRIPTION_CHARACTERS_MAX],
        "target_url": status.link if len(status.link) <= _LINK_CHARACTERS_MAX else "",
        "ref": status.ref if forge is Forge.GITLAB else "",
    }
    if pipeline is not None:
        body |= {"ref": pipeline.ref, "pipeline_id": pipeline.id}
    return msgspec.json.encode({key: value for key, value in body.items() if value})


def _is_limited(reply: Reply) -> bool:
    """Only the body tells GitHub's secondary rate limit from a missing permission."""
    return reply.code == HTTPStatus.TOO_MANY_REQUESTS or (
        reply.code == HTTPStatus.FORBIDDEN
        and (
            "Retry-After" in reply.headers
            or reply.headers.get("X-RateLimit-Remaining") == "0"
            or any(words in reply.body.lower() for words in (b"rate limit", b"abuse detection"))
        )
    )


def find_pause(reply: Reply, now: float) -> float:
    """Return how many seconds to wait after a rate limit."""
    seconds: float | None = whole_number(reply.headers.get("Retry-After", ""))
    if seconds is None and reply.headers.get("X-RateLimit-Remaining") == "0":
        seconds = (whole_number(reply.headers.get("X-RateLimit-Reset", "")) or 0) - now
    return min(max(seconds or 0, PAUSE_SECONDS_MIN), PAUSE_SECONDS_MAX)


def judge_reply(forge: Forge, reply: Reply, sent: State | None = None) -> Verdict:
    """Decide what the response to a status means, or without one to a GET."""
    code, is_json = reply.code, "json" in reply.headers.get("Content-Type", "")
    if _is_limited(reply):
        return Verdict.LIMITED
    if code >= HTTPStatus.INTERNAL_SERVER_ERROR or code == HTTPStatus.CONFLICT:
        return Verdict.BUSY
    if reply.is_moved or (
        is_json and (forge, code) == (Forge.GITLAB, HTTPStatus.METHOD_NOT_ALLOWED)
    ):
        return Verdict.MOVED
    if not is_json:
        return Verdict.ABSENT
    # GitLab rejects the state that a commit has already, as after a change of leader.
    is_repeated = (forge, sent, code) == (Forge.GITLAB, State.PENDING, HTTPStatus.BAD_REQUEST)
    if code in {HTTPStatus.OK, HTTPStatus.CREATED} or is_repeated:
        return Verdict.TAKEN
    is_absent = code < HTTPStatus.BAD_REQUEST or code in {HTTPStatus.NOT_FOUND, HTTPStatus.GONE}
    return Verdict.ABSENT if is_absent else Verdict.REFUSED


def explain_reply(forge: Forge, verdict: Verdict, code: int) -> str:
    """Say why a status was not taken."""
    if verdict is Verdict.LIMITED:
        return f"the server's rate limit is reached (status {code}): the status is sent later"
    if verdict is Verdict.MOVED:
        return (
            f"the repository has moved or was renamed (status {code}): give its new address with "
            "swarm stack follow --git"
        )
    if verdict is Verdict.BUSY:
        return f"the server has responded with status {code}"
    if verdict is Verdict.ABSENT:
        return (
            f"the server has responded with status {code}: it is not GitHub, GitLab, Gitea or "
            "Forgejo, or the token may not write to the repository"
        )
    if code in {HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN}:
        return (
            f"the server rejects the token (status {code}): give one with --token-stdin; at "
            f"{forge} it needs {_SCOPES[forge]}"
        )
    return f"the server rejects the request (status {code})"
