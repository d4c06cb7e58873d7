"""References to secret variables, which stand for their values while files are loaded. Pure.

A reference is a name between two lone surrogates, which no decoded file or environment contains.
So it survives splitting and merging, and no user's text is taken for one. `bind_references` then
replaces each with a placeholder for the node, and adds the secret that the leader fills.
"""

from __future__ import annotations

import hashlib
import itertools
import re
from collections.abc import Callable, Sequence
from typing import Any

from proto.containers.variables import VARIABLES_LABEL, SecretVariables, format_variables
from proto.parsing.names import NAME_LENGTH_MAX
from stack.compose_mode import MOUNT_CHOICES

_REFERENCE = re.compile("\ud800([_a-zA-Z0-9]+)\ud801")
_FIELDS = ("environment", "command", "entrypoint", "healthcheck")
# Begins the key of a variable's secret in a manifest. No file can have such a key.
_KEY_PREFIX = "variable:"


def format_reference(name: str) -> str:
    """Return the reference to a secret variable."""
    return f"\ud800{name}\ud801"


def find_references(text: str) -> list[str]:
    """Return the secret variables that a text refers to."""
    return _REFERENCE.findall(text)


def show_references(text: str) -> str:
    """Return a text with `${NAME}` for each reference."""
    return _REFERENCE.sub(r"${\1}", text)


def allows_references(path: Sequence[str | int]) -> bool:
    """Tell whether the text at a path of a compose file may use secret variables."""
    match path:
        case ["services", _, "healthcheck", key, *_]:
            return key == "test"
        case ["services", _, key, *_]:
            return key in _FIELDS
        case [str(key), *_]:
            # Extensions hold anchors, which are checked where they are used.
            return key.startswith("x-") and key != MOUNT_CHOICES
        case _:
            return False


def is_variable_secret(key: str) -> bool:
    """Tell whether `bind_references` has added the secret with this key."""
    return key.startswith(_KEY_PREFIX)


def name_variable_secret(stack: str, key: str) -> str:
    """Name such a secret. Secrets' names are short and ignore case, so it ends in a hash."""
    name = key.removeprefix(_KEY_PREFIX)
    suffix = "." + hashlib.sha256(f"{stack} {name}".encode()).hexdigest()[:8]
    return f"{stack}_{name}"[: NAME_LENGTH_MAX - len(suffix)] + suffix


def bind_references(manifest: dict[str, Any], refuse: Callable[[str, str, str], None]) -> None:
    """Replace the references in a manifest with placeholders, secrets and labels.

    `refuse` is called with the service, the key and the variable of each misplaced reference.
    """
    for key, value in manifest.items():
        if key.startswith("x-"):
            manifest[key] = _map_texts(value, show_references)
    for name, service in manifest["services"].items():
        _drop_misplaced(name, service, refuse)
        for variable in _bind_service(service):
            manifest.setdefault("secrets", {})[_KEY_PREFIX + variable] = {"environment": variable}


def _drop_misplaced(
    name: str, service: dict[str, Any], refuse: Callable[[str, str, str], None]
) -> None:
    """Refuse references in the name of a variable, and those from a `label_file`."""
    for field in ("environment", "labels"):
        for key, value in list(service.get(field, {}).items()):
            if found := find_references(key if field == "environment" else value or ""):
                refuse(name, field, found[0])
                del service[field][key]


def _bind_service(service: dict[str, Any]) -> list[str]:
    fields, texts = {key: service[key] for key in _FIELDS if key in service}, list[str]()
    _map_texts(fields, texts.append)
    text = " ".join([*texts, *service.get("environment", ())])
    names = sorted(set(find_references(text)))
    if not names:
        return []
    # The placeholders get a number if the user's text has something that looks like one.
    taken = set(re.findall(r"\$\{secret([0-9]*):", text))
    number = next(n for n in itertools.chain([""], map(str, itertools.count(2))) if n not in taken)
    placeholders = {name: f"${{secret{number}:{name}}}" for name in names}
    environment = service.get("environment", {})
    variables = SecretVariables(
        files={placeholders[name]: _KEY_PREFIX + name for name in names},
        env=tuple(sorted(key for key in environment if find_references(environment[key] or ""))),
    )
    service |= _map_texts(fields, lambda text: _REFERENCE.sub(lambda m: placeholders[m[1]], text))
    uses = ({"source": key} for key in variables.files.values())
    service["secrets"] = [*service.get("secrets", ()), *uses]
    service["labels"] = service.get("labels", {}) | {VARIABLES_LABEL: format_variables(variables)}
    return names


def _map_texts(value: Any, change: Callable[[str], object]) -> Any:
    if isinstance(value, dict):
        return {key: _map_texts(item, change) for key, item in value.items()}
    if isinstance(value, list):
        return [_map_texts(item, change) for item in value]
    return change(value) if isinstance(value, str) else value
