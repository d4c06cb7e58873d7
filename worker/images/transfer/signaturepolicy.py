"""Tells whether a signature policy can restrict an image, so that skopeo must enforce it. Pure.

Source: containers-policy.json(5).
"""

from __future__ import annotations

import msgspec

from proto.images.references import Reference
from proto.parsing.json_text import JsonError, decode_json


class _Requirement(msgspec.Struct, frozen=True):
    type: str


class _Policy(msgspec.Struct):
    default: list[_Requirement]
    transports: dict[str, dict[str, list[_Requirement]]] = {}


def accepts_unsigned(policy: bytes, reference: Reference) -> bool:
    """Tell whether a policy accepts every image of a repository. A malformed one accepts none."""
    try:
        parsed = decode_json(policy, _Policy)
    except JsonError:
        return False
    scopes = parsed.transports.get("docker", {})
    parts, labels = reference.name.split("/"), reference.domain.partition(":")[0].split(".")
    candidates = [
        *("/".join(parts[:length]) for length in range(len(parts), 0, -1)),
        *(".".join(["*", *labels[start:]]) for start in range(1, len(labels))),
        "",
    ]
    applying = [next((scopes[scope] for scope in candidates if scope in scopes), parsed.default)]
    # The digest is not known yet, so the rules for single images of the repository all count.
    single = (f"{reference.name}:", f"{reference.name}@")
    applying += [rules for scope, rules in scopes.items() if scope.startswith(single)]
    return all(set(rules) == {_Requirement("insecureAcceptAnything")} for rules in applying)
