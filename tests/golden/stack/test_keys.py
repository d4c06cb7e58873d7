"""`docs/reference/compose-keys.md` lists all compose file keys; SWARM_REWRITE=1 rewrites it.

What it says is tried out: a key is honoured if it changes the requests to the cluster. The lists of
keys beside this file are those of two schemas, without anything else that these contain: that of
stack files 3.13 (github.com/docker/cli, `cli/compose/schema/data`) and that of the Compose
specification (github.com/compose-spec/compose-spec, `schema`; both Apache License 2.0). In them `*`
is a name that users choose, and `#` an item of a list.
"""

from __future__ import annotations

import copy
import os
import re
from functools import cache
from pathlib import Path
from typing import Any

import yaml

from proto.errors import InvalidError
from stack.builds import plan_builds
from stack.conversion.requests import Conversion
from stack.conversion.warnings import warnings_of
from stack.loading.manifest import LoadSettings, load
from stack.variables.interpolation import Variables
from tests.support.packages import ROOT

HERE = Path(__file__).parent
PAGE = ROOT / "docs/reference/compose-keys.md"
KEYS = sorted({*(HERE / "stack-3.13.txt").read_text().split()}
    | {*(HERE / "compose-specification.txt").read_text().split()})  # fmt: skip
EFFECTS = HONOURED, WARNED, REFUSED = ("Supported", "Ignored with a warning", "Refused")
IGNORED = "no effect with this value"
HEAD = f"""\
# Compose keys

<!-- `make gen` writes this page. Do not edit it. -->

What [`swarm stack deploy`](../stacks.md#supported-keys) does with each key.
[Compose mode](../compose.md#compose-keys) supports some more, and so does a cluster that
[allows devices and privileges](../services.md#devices-and-privileges).
`*` is a name that you choose, and `#` an item of a list.
If a mapping is not supported, neither are its keys.

| Keys of | {" | ".join(EFFECTS)} |
|---|---|---|---|
"""

BASE = """
services:
  s:
    image: i
    networks: {n: {}}
    volumes: [{type: volume, source: v, target: /v}]
    secrets: [{source: f}]
    configs: [{source: f}]
  other: {image: j, hostname: x}
  third: {image: j, hostname: y}
networks: {n: {}}
volumes: {v: {}, w: {}}
secrets: {f: {file: f}, g: {file: f}}
configs: {f: {file: f}, g: {file: f}}
"""
# The names that stand for `*` in the file above.
NAMES = {
    "services": "s", "networks": "n", "volumes": "v", "secrets": "f", "configs": "f",
    "depends_on": "other", "ulimits": "nofile",
}  # fmt: skip
BIND = {"type": "bind", "source": "/x", "target": "/v"}
DISCRETE = {"discrete_resource_spec": {"kind": "x"}}
FILE_SOURCES = ("content", "environment", "driver", "external")
AROUND: dict[str, tuple[str, object]] = {
    "include.#": ("include.#", {"path": "x"}),
    "services.*.build.secrets.#": ("services.*.build.secrets.#", {"source": "f"}),
    "services.*.depends_on.*.required": ("services.other.profiles", ["x"]),
    "services.*.env_file.#": ("services.*.env_file.#", {"path": "env"}),
    "services.*.env_file.#.required": ("services.*.env_file.#", {"path": "gone"}),
    "services.*.env_file.#.format": ("services.*.env_file.#", {"path": "quoted"}),
    "services.*.network_mode": ("services.*.networks", {}),
    "services.*.memswap_limit": ("services.*.mem_limit", "8m"),
    "services.*.extends.file": ("services.*.extends", {"service": "other"}),
    "services.*.extends.service": ("services.*.extends", {"service": "other"}),
    "services.*.ports.#": ("services.*.ports.#", {"target": 80}),
    "services.*.ulimits.*": ("services.*.ulimits.*", {"soft": 1, "hard": 1}),
    "services.*.volumes.#.bind": ("services.*.volumes.#", BIND),
    "services.*.volumes.#.tmpfs": ("services.*.volumes.#", {"type": "tmpfs", "target": "/v"}),
    **{f"secrets.*.{key}": ("secrets.*", {}) for key in FILE_SOURCES},
    **{f"configs.*.{key}": ("configs.*", {}) for key in FILE_SOURCES},
}
"""What has to stand at a path before the keys below the first one say anything."""

VALUES: tuple[object, ...] = (
    *("x", "1", "1s", "64m", 1, 2, True, ["x"], ["x=y"], {"x": "y"}, {"x": 1}, {}, [{"x": "y"}]),
)
EXAMPLES: dict[str, object] = {
    "version": "3.8",
    "networks": {"n": {"internal": True}},
    "secrets": {"f": {"name": "x"}},
    "configs": {"f": {"name": "x"}},
    "volumes": {"v": {"name": "x"}},
    "networks.*.ipam": {"driver": "x"},
    "networks.*.ipam.config": [{"subnet": "10.0.0.0/24"}],
    "include": ["x"],
    "include.#.path": "y",
    "include.#.env_file": "env",
    "include.#.project_directory": "/y",
    "services.*.build.secrets": ["f"],
    "services.*.build.secrets.#.source": "g",
    "services.*.configs": [],
    "services.*.configs.#.source": "g",
    "services.*.secrets": [],
    "services.*.security_opt": ["no-new-privileges:true"],
    "services.*.secrets.#.source": "g",
    "services.*.credential_spec": {"file": "x"},
    "services.*.depends_on": ["other"],
    "services.*.depends_on.*.condition": "service_healthy",
    "services.*.depends_on.*.required": False,
    "services.*.deploy": {"replicas": 2},
    "services.*.deploy.mode": "global",
    "services.*.deploy.resources.reservations.devices": [{"capabilities": ["gpu"]}],
    "services.*.deploy.placement": {"constraints": ["x"]},
    "services.*.deploy.placement.preferences": [{"spread": "x"}],
    "services.*.deploy.resources": {"limits": {"pids": 1}},
    "services.*.deploy.resources.limits": {"pids": 1},
    "services.*.deploy.resources.reservations": {"memory": "1m"},
    "services.*.deploy.resources.reservations.generic_resources": [DISCRETE],
    "services.*.deploy.resources.reservations.generic_resources.#.discrete_resource_spec": {
        "kind": "x"
    },
    "services.*.deploy.restart_policy": {"condition": "none"},
    "services.*.deploy.rollback_config": {"order": "start-first"},
    "services.*.deploy.rollback_config.order": "start-first",
    "services.*.deploy.update_config": {"order": "start-first"},
    "services.*.deploy.update_config.order": "start-first",
    "services.*.env_file": "env",
    "services.*.env_file.#.path": "more",
    "services.*.env_file.#.required": False,
    "services.*.env_file.#.format": "raw",
    "services.*.label_file": "env",
    "services.*.cgroup": "host",
    "services.*.ipc": "host",
    "services.*.network_mode": "none",
    "services.*.volumes.#.bind.recursive": "disabled",
    "services.*.gpus": "all",
    "services.*.volumes.#.image": {"subpath": "x"},
    "networks.*.enable_ipv4": False,
    "services.*.extends": "other",
    "services.*.extends.service": "third",
    "services.*.extends.file": "y",
    "services.*.healthcheck": {"retries": 1},
    "services.*.logging": {"driver": "x"},
    "services.*.restart": "on-failure:3",
    "services.*.ports": ["80:80"],
    "services.*.ports.#.host_ip": "10.0.0.1",
    "services.*.volumes.#.source": "w",
    "services.*.volumes.#.type": "bind",
    "services.*.volumes.#.bind": {"propagation": "x"},
    "services.*.volumes.#.tmpfs": {"size": 1},
    "services.*.volumes.#.volume": {"nocopy": True},
}
"""What the values above do not show."""


def place(document: Any, path: str) -> tuple[Any, Any]:
    """Return what contains the value at a path, and its key there; make what is missing above."""
    parts = path.split(".")
    for i, part in enumerate(parts):
        key: Any = 0 if part == "#" else NAMES.get(parts[i - 1], "x") if part == "*" else part
        if isinstance(document, list) and not document:
            document.append({})
        if i == len(parts) - 1:
            break
        inner: object = [] if parts[i + 1] == "#" else {}
        if key != 0 and not isinstance(document.get(key), type(inner)):
            document[key] = inner
        document = document[key]
    return document, key


def requests(document: object) -> tuple[str, str]:
    """Return what a file asks of the cluster, and the warnings about it."""
    return requests_of_text(yaml.dump(document, Dumper=yaml.CSafeDumper))


@cache
def requests_of_text(text: str) -> tuple[str, str]:
    """Load each text once: most keys are compared with the same file."""
    files = {
        "/s/env": "A=1",
        "/s/more": "A=2",
        "/s/quoted": "A='2'",
        "/y/.env": "A=3",
        **{
            f"/s/{name}": f"services: {{other: {{image: {name}$A}}, {name}: {{image: {name}$A}}}}"
            for name in "xy"
        },
    }

    def read(path: str) -> str:
        if path not in files:
            raise FileNotFoundError(2, "No such file or directory")
        return files[path]

    variables = Variables({"x": "1"})
    said = []
    settings = LoadSettings(
        directory="/s", home="/h", variables=variables, read=read, warn=said.append, builds_all=True
    )
    manifest = load([("f", text)], settings)
    builds, manifest = plan_builds("app", manifest, settings)
    conversion = Conversion("app", manifest)
    found = (
        builds,
        manifest["version"],
        manifest.get("name"),
        conversion.networks(),
        [conversion.files(section) for section in ("secrets", "configs")],
        conversion.services({"secrets": {}, "configs": {}}),
    )
    return repr(found), "".join([*said, *warnings_of(manifest)])


def effect_of(key: str) -> str:
    """Try a key with several values, and say what becomes of it."""
    effects = {}
    for value in (EXAMPLES[key],) if key in EXAMPLES else VALUES:
        document = yaml.load(BASE, yaml.CSafeLoader)
        for start, (path, content) in AROUND.items():
            if f"{key}.".startswith(f"{start}."):
                parent, name = place(document, path)
                parent[name] = copy.deepcopy(content)
        parent, name = place(document, key)
        try:
            before = requests(document)
        except InvalidError:
            before = ("", "")
        parent[name] = copy.deepcopy(value)
        try:
            after = requests(document)
        except InvalidError as error:
            if re.search(rf"\b{name} is not (a known key here|supported in stacks)", error.message):
                return REFUSED
            effects[error.message] = ""
            continue
        if before[0] != after[0]:
            return HONOURED
        if before[1] and not after[1]:
            return HONOURED  # It silences a warning.
        effects[WARNED if before[1] != after[1] else IGNORED] = ""
    assert WARNED in effects, f"{key} is dropped silently, or needs an example: {[*effects]}"
    return WARNED


def table_rows() -> str:
    """Return the table without its head."""
    effects: dict[str, str] = {}
    rows: dict[str, dict[str, list[str]]] = {}
    for key in KEYS:
        above = [key.rsplit(".", i)[0] for i in range(1, key.count(".") + 1)]
        if any(effects.get(one, HONOURED) != HONOURED for one in above):
            continue  # What is said of a mapping is said of its keys.
        effects[key] = effect_of(key)
        parent, _, name = key.rpartition(".")
        row = rows.setdefault(parent, {effect: [] for effect in EFFECTS})
        row[effects[key]].append(f"`{name}`")
    lines = [
        f"| {f'`{parent}`' if parent else 'the file'} | "
        + " | ".join(", ".join(row[effect]) for effect in EFFECTS)
        + " |"
        for parent, row in sorted(rows.items())
    ]
    return "\n".join(lines) + "\n"


def test_the_page_says_what_becomes_of_each_key() -> None:
    """None of either schema is missing."""
    found = HEAD + table_rows()
    if os.environ.get("SWARM_REWRITE") == "1":
        PAGE.write_text(found)
    assert PAGE.read_text() == found
