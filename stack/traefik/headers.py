"""Converts the settings of Traefik's `headers` middleware to response headers of a route."""

from __future__ import annotations

import urllib.parse
from collections.abc import Mapping

from proto.errors import InvalidError
from proto.routing.routes import parse_header
from proto.text import whole_number
from stack.traefik.labels import is_true

_CUSTOM = "customresponseheaders."
_SWITCHES = {
    "framedeny": ("x-frame-options", "DENY"),
    "contenttypenosniff": ("x-content-type-options", "nosniff"),
}
_TEXTS = {
    "contentsecuritypolicy": "content-security-policy",
    "customframeoptionsvalue": "x-frame-options",
    "permissionspolicy": "permissions-policy",
    "referrerpolicy": "referrer-policy",
}
_STS_FLAGS = {"stsincludesubdomains": "includeSubDomains", "stspreload": "preload"}


def convert_headers(settings: Mapping[str, str]) -> tuple[dict[str, str], list[str]]:
    """Return the value of a `header` option for each header's name, and notes about the rest.

    Raises:
        InvalidError: a setting without an equivalent may restrict access.
    """
    headers: dict[str, str] = {}
    notes = []
    # A switch comes first, since a text for the same header replaces it.
    for key, value in sorted(settings.items(), key=lambda item: (item[0] not in _SWITCHES, item)):
        if (key, value) == ("customrequestheaders.x-forwarded-proto", "https"):
            continue  # The proxy sets it.
        if key == "allowedhosts" or key.startswith("customrequestheaders."):
            # A task may trust a request header because Traefik replaces or removes it.
            raise InvalidError(f"{key} has no equivalent, and may restrict access")
        if key in _STS_FLAGS or (key in _SWITCHES and not is_true(value)):
            continue
        name, text = _header_of(key, value, settings)
        option = f"{name}:{urllib.parse.quote(text, safe=':/;=*')}"
        try:
            parse_header(option)
        except InvalidError:
            notes.append(f"{key} has no equivalent")
        else:
            headers[name] = option
    return headers, notes


def _header_of(key: str, value: str, settings: Mapping[str, str]) -> tuple[str, str]:
    """Return the header that a setting adds; its name is "" if there is none."""
    if key == "stsseconds" and whole_number(value):
        flags = (word for flag, word in _STS_FLAGS.items() if is_true(settings.get(flag, "")))
        return "strict-transport-security", "; ".join((f"max-age={value}", *flags))
    if key.startswith(_CUSTOM) and ":" not in key:
        return key.removeprefix(_CUSTOM), value
    return _SWITCHES.get(key) or (_TEXTS.get(key, ""), value)
