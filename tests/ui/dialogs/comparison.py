"""Reduces a request to its effect, so that those of a dialog and of its command can be compared."""

import base64
import json
import re
from datetime import UTC, datetime, timedelta
from functools import partial

_LISTS = (
    *("/nodes", "/services", "/secrets", "/configs", "/networks", "/alerts/v1/channels"),
    *(f"/access/v1/{kind}" for kind in ("users", "service-accounts", "orgs", "teams", "roles")),
    "/containers/json?all=1&node=w1",
)
# Here a missing member keeps its value, so an empty one has a meaning.
_PARTIAL = re.compile(
    r"/(access|alerts|proxy|registry)/v1(/settings|/.*/update)?|/stacks/v1/.*/follow"
)
_FLAGS = {"true": "1", "false": "", "0": ""}
_DEFAULTS = (
    ("registryAuthFrom", "spec"),
    ("onFailure", "revert"),
    ("NetworkMode", "default"),
    ("EnableIPv4", True),
    ("Driver", "default"),
    ("Driver", "local"),
)
_UNORDERED = {"Accepted", "Ports"}
_TAKES_PREFIX = {"BackupID", "job"}


def list_names(site):
    """Map the IDs of the cluster's objects to their names."""
    names = {}
    for row in (row for path in _LISTS for row in site.get(path)):
        name = row.get("Name") or row.get("Spec", {}).get("Name") or row.get("Names", [""])[0]
        names[row.get("ID") or row["Id"]] = name.lstrip("/") or row["Description"]["Hostname"]
    return names


def _reduce(value, names, empty, key=""):
    match value:
        case dict():
            pairs = ((name, _reduce(item, names, empty, name)) for name, item in value.items())
            return dict(pair for pair in pairs if pair[1] not in empty and pair not in _DEFAULTS)
        case list():
            items = [_reduce(item, names, empty, key) for item in value]
            return (
                sorted(items, key=partial(json.dumps, sort_keys=True))
                if key in _UNORDERED
                else items
            )
        case str() if key in _TAKES_PREFIX:
            return value[:12]
        case str() if value.startswith("-----BEGIN"):
            return value.strip()
        case str():
            return re.sub(r"\w{25,}", lambda word: names.get(word[0], word[0]), value)
    return value


def normalize(request, names):
    """Replace IDs by names, and drop empty values, defaults and `ask`, which changes no effect."""
    empty = [None, [], {}] if _PARTIAL.fullmatch(request.path) else [None, [], {}, "", 0]
    query = {
        key: ",".join(_FLAGS.get(value, value) for value in values)
        for key, values in request.query.items()
        if key != "ask"
    }
    # This is all that `force` means in an update of a node.
    if re.fullmatch(r"/nodes/.*/update", request.path) and query.pop("force", ""):
        query["accept"] = "stop-tasks"
    return {
        "route": f"{request.method} {_reduce(request.path, names, empty)}",
        "query": _reduce(query, names, [""]),
        "body": _reduce(request.body, names, empty) or {},
    }


# Where a dialog and its command rightly differ, one of these edits the requests of both.


def as_certificate_request(requests):
    """The manager makes the key of a bundle, and the CLI makes its own."""
    for request in requests:
        request["route"] = request["route"].removesuffix("/bundle")
        request["body"].pop("CertificateRequest", None)


def as_build_stream(requests):
    """The CLI has a route of its own, and sends the context later, on the same connection."""
    for request in requests:
        request["route"] = request["route"].removesuffix("/v1")
        request["query"].pop("remote", None)


def as_pasted_project(requests):
    """A pasted file comes from no folder, and a new stack has no orphans."""
    for request in requests:
        request["query"].pop("removeOrphans", None)
        request["body"].get("Project", {}).pop("Origin", None)
        request["body"].setdefault("Project", {})


def count_days(requests):
    """Each client counts from its own present."""
    for body in (request["body"] for request in requests):
        left = datetime.fromisoformat(body["ExpiresAt"]) - datetime.now(UTC)
        body["ExpiresAt"] = round(left / timedelta(days=1))


def merge_members(requests):
    """The CLI adds the members of a new team with a second command."""
    while len(requests) > 1:
        requests[0]["body"] |= requests.pop()["body"]


def without_hashes(requests):
    """The page hashes passwords with a random salt; the command takes a file with hashes."""
    for body in (request["body"] for request in requests if "Data" in request["body"]):
        body["Data"] = re.sub(rb"\$[56]\$\S+\n?", b"HASH", base64.b64decode(body["Data"]))


def without_later_collection(requests):
    """The CLI repeats --collection in requests that create nothing."""
    for request in requests[1:]:
        request["query"].pop("collection", None)
