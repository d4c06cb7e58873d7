"""The body of a request to deploy a stack, which the command line and the server build. Pure."""

from __future__ import annotations

import base64
import json
import math
from collections.abc import Callable, Iterable, Mapping
from typing import Any

import msgspec

from proto.deployments.stacks import DEPLOYMENT_BYTES_MAX
from proto.errors import InvalidError
from proto.text import system_reason
from stack.conversion.requests import NODE_NETWORKS, Body, Conversion, Wanted
from stack.variables.interpolation import Variables
from stack.variables.secret_references import is_variable_secret
from stack.variables.stored import list_recipes

SECTIONS = ("secrets", "configs")
_NO_PULL = frozenset({"missing", "if_not_present", "never"})


def asks_for_pull(service: Mapping[str, Any]) -> bool:
    """Tell whether a service of a file wants the newest image of its tag, even if it has data."""
    return service.get("pull_policy", "missing") not in _NO_PULL


def contents_of(
    section: str,
    files: Mapping[str, tuple[Wanted, dict[str, Any]]],
    variables: Mapping[str, str],
    read: Callable[[str], bytes],
    bytes_max: float = math.inf,
) -> dict[str, bytes]:
    """Return the contents of a stack's own secrets or configs, by name; `read` reads a file.

    Raises:
        InvalidError: with a line for each file that cannot be read; or they exceed `bytes_max`.
    """
    found: dict[str, bytes] = {}
    problems, size = [], 0
    for wanted, item in files.values():
        if wanted.body is None or "driver" in item:
            continue
        label = f"{section.removesuffix('s')} {wanted.name}"
        if "data" in item:
            data = item["data"]
        elif "content" in item:
            data = item["content"].encode()
        elif "environment" in item:
            data = _read_variable(label, item["environment"], variables)
        else:
            try:
                data = read(item["file"])
            except OSError as error:
                problems.append(f"{label}: open {item['file']}: {system_reason(error)}")
                continue
        size += len(data)
        if size > bytes_max:
            raise InvalidError(
                f"the stack's {section} have more than {bytes_max} bytes: create large ones "
                "separately and declare them as external"
            )
        if found.setdefault(wanted.name, data) != data:
            problems.append(f"{label} is defined more than once, with different contents")
    if problems:
        raise InvalidError("\n".join(problems))
    return found


def _read_variable(label: str, name: str, variables: Mapping[str, str]) -> bytes:
    if name not in variables:
        raise InvalidError(f"{label}: the variable {name} is not set")
    return variables[name].encode(errors="surrogateescape")


def objects_of(
    conversion: Conversion, variables: Mapping[str, str], read: Callable[[str], bytes]
) -> tuple[Body, dict[str, Body]]:
    """Return a request with the networks, secrets and configs, and the specs of the services.

    Raises:
        InvalidError: with a line for each problem.
    """
    try:
        networks = conversion.networks()
        specs = conversion.services({section: {} for section in SECTIONS})
    except InvalidError as error:
        raise InvalidError("\n".join(conversion.faults()) or error.message) from None
    body: Body = {
        "Networks": _distinct(network.body for network in networks if network.body),
        "ExternalNetworks": [
            network.name
            for network in networks
            if network.body is None and network.name not in NODE_NETWORKS
        ],
    }
    for section in SECTIONS:
        files = conversion.files(section)
        fed = _find_secret_variables(files, variables)
        own = {key: file for key, file in files.items() if file[0].name not in fed}
        if fed:
            body["SecretVariables"] = fed
        contents = contents_of(section, own, variables, read, DEPLOYMENT_BYTES_MAX)
        body[section.title()] = [
            spec | {"Data": base64.b64encode(contents.get(spec["Name"], b"")).decode()}
            for spec in _distinct(wanted.body for wanted, _ in files.values() if wanted.body)
        ]
    if recipes := list_recipes(variables):
        body["Generate"] = msgspec.to_builtins(recipes)
    return body, specs


def _find_secret_variables(
    files: Mapping[str, tuple[Wanted, dict[str, Any]]], variables: Mapping[str, str]
) -> dict[str, str]:
    """Return the secret variables by the names of the secrets that the leader fills with them."""
    return {
        wanted.name: item["environment"]
        for key, (wanted, item) in files.items()
        if wanted.body and "environment" in item
        if is_variable_secret(key)
        or (isinstance(variables, Variables) and variables.is_secret(item["environment"]))
    }


def _distinct(specs: Iterable[Body]) -> list[Body]:
    """Drop repetitions, as when two keys of a file name one object."""
    return list({json.dumps(spec, sort_keys=True): spec for spec in specs}.values())


def check_size(stack: str, body: Body) -> None:
    """Reject a request that the leader would not read.

    Raises:
        InvalidError: it is too large.
    """
    size = len(json.dumps(body))
    if size > DEPLOYMENT_BYTES_MAX:
        raise InvalidError(
            f"stack {stack} has {size} bytes with its secrets and configs, the limit is "
            f"{DEPLOYMENT_BYTES_MAX}: create large ones separately and declare them as external"
        )
