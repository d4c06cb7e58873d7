"""The answers of a real node have the members and types that the Engine's schema names.

`engine-api-1.56.json` has the names, types and references of the schema, without its texts.
Source: github.com/moby/moby, api/swagger.yaml (Apache License 2.0).
"""

import json
from pathlib import Path

import pytest

from tests.integration.node.client import Client

SCHEMA = json.loads((Path(__file__).parent / "engine-api-1.56.json").read_text())
TYPES = {"string": str, "integer": int, "boolean": bool, "array": list, "object": dict}
# Where the schema and the Engine differ, the Engine's Go types count; and what is ours alone.
EXPECTED = {
    "NetworksAttachments[].Network": "the Engine writes its type swarm.Network there",
    "ContainerSpec.Healthcheck": "the schema has a typing error there: HealthCheck",
    "HostConfig.MemorySwappiness": "the Engine writes null if it is not set",
    ".Volumes is unknown": "the Engine writes a task's cluster volumes, as null without any",
    "ContentVersion": "ours: the versions of a secret's or config's content",
    "Orchestration.RefuseHarm": "ours: whether a change that does harm needs consent",
    "Resources.SwapBytes": "ours: the swap of a node that has some",
    "SecretVersions": "ours: which version a task has",
    "ConfigVersions": "ours: which version a task has",
    "HostConfig.Umask": "its version of the schema is newer than the one in the file",
}


def resolved(schema):
    """Return a schema with its references and its parts put together."""
    if "$ref" in schema:
        return resolved(SCHEMA["definitions"][schema["$ref"].rpartition("/")[2]])
    if "allOf" not in schema:
        return schema
    parts = [resolved(part) for part in schema["allOf"]]
    if all("properties" not in part for part in parts):
        return parts[0]
    members = {name: one for part in parts for name, one in part.get("properties", {}).items()}
    return {**schema, "type": "object", "properties": members | schema.get("properties", {})}


def differences(value, schema, path=""):
    """Yield what in a value is not as the schema says. Go writes empty lists and maps as null."""
    schema = resolved(schema)
    kind = schema.get("type")
    if value is None:
        if kind in {"string", "integer", "boolean"} and not schema.get("x-nullable"):
            yield f"{path} is null and not {kind}"
        return
    is_number_by_mistake = kind == "integer" and isinstance(value, bool)
    if kind in TYPES and (not isinstance(value, TYPES[kind]) or is_number_by_mistake):
        yield f"{path} is {type(value).__name__} and not {kind}"
    elif value not in schema.get("enum", (value,)):
        yield f"{path} is {value!r}"
    elif kind == "array":
        for item in value:
            yield from differences(item, schema.get("items", {}), f"{path}[]")
    elif kind == "object":
        yield from _members(value, schema, path)


def _members(value, schema, path):
    known, others = schema.get("properties", {}), schema.get("additionalProperties")
    for name in schema.get("required", ()):
        if name not in value:
            yield f"{path} has no {name}"
    for name, item in value.items():
        if name in known or isinstance(others, dict):
            yield from differences(item, known.get(name, others), f"{path}.{name}")
        elif known and not others:
            yield f"{path}.{name} is unknown"


def test_differences_are_found():
    """Otherwise the next test could not fail."""
    schema = {
        "type": "object",
        "required": ["Needed"],
        "properties": {"Needed": {}, "Id": {"type": "string"}, "Size": {"type": "integer"}},
    }
    assert list(differences({"Needed": 1, "Id": "a", "Size": 1}, schema)) == []
    assert list(differences({"Id": 1, "Size": True, "Other": 1}, schema)) == [
        " has no Needed",
        ".Id is int and not string",
        ".Size is bool and not integer",
        ".Other is unknown",
    ]


@pytest.fixture
def full_node(node):
    """A node with one of each kind of object."""
    node.docker("network", "create", "-d", "overlay", "--attachable", "far")
    node.docker("network", "create", "near")
    for kind in ("secret", "config"):
        node.docker(kind, "create", f"{kind}1", "-", stdin="x")
    node.create("web", "--replicas", "2", "--network", "far", "--secret", "secret1",
                "--config", "config1", "--publish", "8080:80", "--limit-memory", "64M",
                "--mount", "type=volume,source=data,target=/data", "--constraint",
                "node.role==manager", "--health-cmd", "true",
                "--health-interval", "500ms")  # fmt: skip
    node.docker("run", "-d", "--name", "one", "--network", "near", "bb:1", "sleep", "1000")
    node.wait_running("web", 2)
    return node


def test_answers_are_as_the_schema_says(full_node):
    """Each path that reads something, for objects of services and of users."""
    client = Client(full_node.host.socket)
    tasks = client.json("GET", "/tasks")
    container = tasks[0]["Status"]["ContainerStatus"]["ContainerID"]
    names = {
        "/services/{id}": ["web"],
        "/networks/{id}": ["far", "near", "bridge", "ingress", "host", "docker_gwbridge"],
        "/nodes/{id}": ["self"],
        "/secrets/{id}": ["secret1"],
        "/configs/{id}": ["config1"],
        "/volumes/{name}": ["data"],
        "/images/{name}/json": ["bb:1"],
        "/images/{name}/history": ["bb:1"],
        "/tasks/{id}": [tasks[0]["ID"]],
        **{f"/containers/{{id}}/{verb}": ["one", container] for verb in ("json", "top", "stats")},
        "/containers/{id}/changes": ["one"],
    }
    queries = {
        "/containers/json": "?all=1&size=1",
        "/containers/{id}/stats": "?stream=0&one-shot=1",
        "/services": "?status=1",
        "/system/df": "?verbose=1",
    }
    # Logs and archives are no JSON; an exec has to be begun first.
    others = ("/logs", "/archive", "/export", "/attach/ws", "/exec/{id}/json")
    found, seen = [], 0
    for path, schema in SCHEMA["answers"].items():
        if path.endswith(others):
            continue
        for name in names[path] if "{" in path else [""]:
            place = path.replace("{id}", name).replace("{name}", name)
            answer = client.json("GET", place + queries.get(path, ""))
            found += [f"{place}: {one}" for one in differences(answer, schema)]
            seen += 1
    assert seen > 30
    assert [one for one in sorted(set(found)) if not any(text in one for text in EXPECTED)] == []
