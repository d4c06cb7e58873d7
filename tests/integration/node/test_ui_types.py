"""A daemon's responses have the types of `engine/schema/responses.py`, which the UI relies on."""

import io
import json
import tarfile
from typing import Any, Literal, Union, is_typeddict

from engine.schema import responses as types
from engine.ui.rows import ServiceRow, TaskRow
from tests.integration.cluster.conftest import _eventually as until
from tests.integration.node.client import Client
from tools.uitypes import is_object, list_members, split_type


def find_mismatches(value, declared, seen, path=""):
    """Return where a value does not have a type. `seen` gets the types of the objects in it."""
    kind, arguments = split_type(declared)
    if kind is Union:
        return min((find_mismatches(value, part, seen, path) for part in arguments), key=len)
    if kind in {list, dict} and isinstance(value, kind):
        items = value.values() if kind is dict else value
        return [text for item in items for text in find_mismatches(item, *arguments, seen, path)]
    if is_object(kind) and isinstance(value, dict):
        seen.add(kind)
        found = []
        for member in list_members(kind):
            *outer, name = member.path
            holder = value.get(outer[0]) if outer else value
            if holder and name in holder:
                found += find_mismatches(holder[name], member.kind, seen, f"{path}.{name}")
            elif holder is not None and not member.is_optional:
                found.append(f"{path}.{name} is missing")
        return found
    plain = {Any: object, bytes: str, float: int | float}.get(
        kind, dict if is_object(kind) else kind
    )
    fits = value in arguments if kind is Literal else isinstance(value, plain)
    return [] if fits else [f"{path} is {value!r}"]


def test_mismatches_are_found():
    """Otherwise the next test could not fail."""
    rows = [{"Kind": "other", "Quorum": None, "Node": "n1"}]
    assert find_mismatches(rows, list[types.WatchStatus], set()) == [
        ".Kind is 'other'",
        ".Quorum is None",
        ".Leader is missing",
    ]


def pack_dockerfile(text):
    """Return a build context."""
    archive, entry = io.BytesIO(), tarfile.TarInfo("Dockerfile")
    entry.size = len(text)
    with tarfile.open(fileobj=archive, mode="w") as tar:
        tar.addfile(entry, io.BytesIO(text))
    return archive.getvalue()


def test_responses_have_their_declared_types(node):
    """Objects with few and with many members; every declared type occurs."""
    client, seen = Client(node.host.socket), set()

    def check(kind, path, method="GET", body=None):
        status, text = client.ask(method, path, body)
        assert status < 300, text
        lines = [json.loads(line) for line in text.splitlines()]
        assert find_mismatches(lines, list[kind], seen, path) == []
        return lines

    check(types.VolumeList, "/volumes")
    check(types.ClusterVolumeList, "/volumes?node=*")
    for kind in ("secret", "config"):
        node.docker(kind, "create", kind, "-", stdin="x")
        check(list[types.StoredFile], f"/{kind}s")
    node.docker("network", "create", "-d", "overlay", "far")
    node.create(
        *("web", "--network", "far", "--secret", "secret", "--config", "config", "-p", "8080:80"),
        *("--mount", "source=data,target=/data", "--reserve-memory", "8M"),
    )
    spec = {"Name": "bare", "TaskTemplate": {"ContainerSpec": {"Image": "bb:1"}}}
    spec["Mode"] = {"Replicated": {"Replicas": 0}}
    client.json("POST", "/services/create", spec)
    version = check(types.Service, "/services/bare")[0]["Version"]["Index"]
    check(types.UpdateResult, f"/services/bare/update?version={version}", "POST", spec)
    node.docker("run", "-d", "--name", "one", "-p", "8081:80", "bb:1", "sleep", "1000")
    check(types.CreatedId, "/containers/create", "POST", {"Image": "bb:1", "Cmd": ["true"]})
    (created,) = check(types.CreatedId, "/containers/one/exec", "POST", {"Cmd": ["true"]})
    check(types.Exec, f"/exec/{created['Id']}/json")
    node.wait_running("web", 1)
    cron = spec | {"Name": "cron", "Labels": {"swarm.job.schedule": "@yearly"}}
    cron["Mode"] = {"ReplicatedJob": {}}
    client.json("POST", "/services/create", cron)
    until(lambda: "NextExecution" in check(types.Service, "/services/cron")[0].get("JobStatus", ()))
    node.docker("service", "update", "--detach", "--force", "--no-resolve-image", "cron")
    until(lambda: check(types.Service, "/services/cron")[0]["JobStatus"].get("Runs"))

    for row in check(list[types.ListedContainer], "/containers/json?all=1&node=*")[0]:
        check(types.Container, f"/containers/{row['Id']}/json")
    check(list[types.Service], "/services")
    check(types.StoredFile, "/secrets/secret")
    check(types.Service, "/services/bare?insertDefaults=1")
    check(list[types.ClusterNode], "/nodes")
    check(list[types.Network], "/networks")
    check(types.Swarm, "/swarm")
    check(types.VolumeList, "/volumes")
    check(types.ClusterVolumeList, "/volumes?node=*")
    check(types.ProgressLine, "/build", "POST", pack_dockerfile(b"FROM bb:1\nCOPY Dockerfile /"))
    check(list[types.BuildCacheEntry], "/build/v1/cache")
    check(types.PruneResult, "/build/prune", "POST")
    rows = {"node": types.ClusterNode, "service": ServiceRow, "task": TaskRow}
    watched = types.WatchRows | types.WatchSynced | types.WatchChanged | types.WatchStatus
    for line in check(watched, "/watch/v1?until=1"):
        for row in line.get("Put", ()):
            assert find_mismatches(row, rows[line["Kind"]], seen) == []

    unseen = {name for name, kind in vars(types).items() if is_typeddict(kind) and kind not in seen}
    assert unseen == {"InCollection", "_ClusterObject"}  # These are only base classes.
    assert seen >= set(rows.values())
