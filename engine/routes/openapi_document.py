"""Makes the OpenAPI document of the routes that Docker's API does not have. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from typing import Any

import msgspec

from engine.convert.common import Json
from engine.gate.route import Route

_REFERENCE = "#/components/schemas/{name}"
_PREFIX = re.compile(rb"\b_?Wire(?=[A-Z])")
_TEXT = {"type": "string"}
_ERROR = {"type": "object", "properties": {"message": _TEXT}, "required": ["message"]}


def openapi_document(routes: Iterable[Route], version: str) -> Json:
    """Describe the routes that have a `doc`, in OpenAPI 3.1."""
    own = [route for route in routes if route.doc is not None]
    docs = [route.doc for route in own if route.doc is not None]
    bodies = [body for doc in docs for body in (doc.request, doc.response)]
    types = [body for body in bodies if body is not None and not isinstance(body, str)]
    schemas, components = msgspec.json.schema_components(types, ref_template=_REFERENCE)
    for component in components.values():
        # These are the names and docstrings of classes, which say nothing to a client.
        component.pop("title", None)
        component.pop("description", None)
    by_type = dict(zip(types, schemas, strict=True))
    paths: dict[str, Json] = {}
    for route in own:
        paths.setdefault(route.pattern, {})[route.method.lower()] = _operation(route, by_type)
    document = {
        "openapi": "3.1.0",
        "info": {
            "title": "Swarm's additions to the Docker Engine API",
            "version": version,
            "description": "Served on the daemon's socket, and by mutual TLS on managers.",
        },
        "paths": paths,
        "components": {"schemas": components},
    }
    # Generated clients name their classes after the schemas.
    names = {_PREFIX.sub(b"", name.encode()) for name in components}
    assert len(names) == len(components), "two schemas differ only in their prefix"
    return msgspec.json.decode(_PREFIX.sub(b"", msgspec.json.encode(document)), type=Json)


def _operation(route: Route, schemas: Mapping[Any, Json]) -> Json:
    doc = route.doc
    assert doc is not None
    parameters: list[Json] = [
        {"name": name, "in": "path", "required": True, "schema": _TEXT}
        for name in re.findall(r"\{(\w+)\}", route.pattern)
    ]
    for where, described in (("query", doc.query), ("header", doc.headers)):
        parameters += [
            {"name": name, "in": where, "description": text, "schema": _TEXT}
            for name, text in described.items()
        ]
    operation: Json = {
        "operationId": "_".join(
            re.findall(r"[a-z0-9]+", f"{route.method} {route.pattern}".lower())
        ),
        "summary": doc.summary,
        "x-swarm-action": route.action,
        "parameters": parameters,
        "responses": {
            str(doc.status): {"description": "Success", **_content(doc.response, schemas)},
            "default": {
                "description": "Error",
                "content": {"application/json": {"schema": _ERROR}},
            },
        },
    }
    if doc.request is not None:
        operation["requestBody"] = {"required": True, **_content(doc.request, schemas)}
    return operation


def _content(body: object, schemas: Mapping[Any, Json]) -> Json:
    if body is None:
        return {}
    if isinstance(body, str):
        return {"content": {body: {}}}
    return {"content": {"application/json": {"schema": schemas[body]}}}
