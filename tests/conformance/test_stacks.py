"""Compose files: accepted, refused and understood as Docker's own client does it."""

from __future__ import annotations

import os
import shutil
import subprocess
from pathlib import Path

import pytest

from proto.errors import InvalidError
from stack.document import read_document
from stack.loading.manifest import LoadSettings, load
from stack.printing import plain, to_yaml
from stack.variables.interpolation import Variables

DOCKER = shutil.which("docker")
pytestmark = pytest.mark.skipif(DOCKER is None, reason="no docker client is installed")

VARIABLES = {"TAG": "7", "EMPTY": "", "PORT": "8081"}

SERVICES = [
    "command: sh -c 'a && b' # all",
    "command: [sleep, 10]",
    'command: ["sleep", "10"]',
    "entrypoint: [a, b]",
    "entrypoint: ''",
    "environment: [A=1, 'B = 2', TAG, GONE]",
    "environment: {A: 1, B: 1.50, C: null, TAG: '', D: 'yes'}",
    "environment: {A: true}",
    "env_file: ./vars",
    "env_file: ./nothing",
    "labels: {a: 1e3, b: ~}",
    "labels: [a=b=c, d]",
    "labels: [a, a]",
    "ports: ['80', '8080:80/udp', '90-91:90-91', 5000]",
    "ports: ['8080-8082:80']",
    "ports: ['1-2:3-5']",
    "ports: [22:22]",
    "ports: ['${PORT}:80', {target: 80, published: '${PORT}', mode: host}]",
    "ports: [{target: 80, published: '8080'}]",
    "ports: ['127.0.0.1:80:80']",
    "volumes: [/data, 'v:/data:ro,nocopy', './a:/b:rslave', '~/x:/y']",
    "volumes: ['ab:/b:ro:d']",
    "volumes: [{type: tmpfs, target: /t, tmpfs: {size: 5}}]",
    "volumes: [{type: bind, source: ../a, target: /b}]",
    "volumes: [{source: a, target: /b}]",
    "networks: [one, two]",
    "networks: {one: {aliases: [x]}, two: }",
    "configs: [c, {source: c, target: /c, mode: 0440}]",
    "secrets: [{source: s, uid: '7', mode: '0400'}]",
    "healthcheck: {test: curl -f localhost, interval: 90s, timeout: 1.5s, retries: 3}",
    "healthcheck: {disable: true}",
    "healthcheck: {interval: 10}",
    "stop_grace_period: 1m30s",
    "ulimits: {nofile: {soft: 1, hard: 2}, nproc: 5}",
    "ulimits: {nofile: {soft: 1}}",
    "extra_hosts: ['a:10.0.0.1', 'b=10.0.0.2']",
    "tty: yes",
    "tty: '${GONE:-yes}'",
    "init: '${GONE:-true}'",
    "user: 1000",
    "logging: {driver: json-file, options: {max-size: 1m, max-file: 3}}",
    "sysctls: [net.core.somaxconn=9]",
    "dns: 9.9.9.9",
    "restart: always",
    "mem_limit: 5m",
    "imagee: x",
    "hostname: '{{.Node.Hostname}}'",
    "hostname: {{.Node.Hostname}}",
    "hostname: $TAG.$$x",
    "hostname: a-${EMPTY:-e}",
    "hostname: $(date)",
    "hostname: ${GONE:?is missing}",
    "deploy: {replicas: '2'}",
    "deploy: {replicas: '${GONE:-2}', mode: replicated, endpoint_mode: dnsrr}",
    "deploy: {resources: {limits: {cpus: '0.5', memory: 64M, pids: 9}}}",
    "deploy: {resources: {reservations: {memory: 1g}}}",
    "deploy: {resources: {limits: {cpus: 0.5}}}",
    "deploy: {update_config: {parallelism: 0, delay: 120s, order: start-first}}",
    "deploy: {update_config: {order: first}}",
    "deploy: {restart_policy: {condition: any, delay: 5s, max_attempts: 3, window: 2m}}",
    "deploy: {placement: {constraints: [node.role == worker], preferences: [{spread: node.id}]}}",
    "deploy: {x-a: 1}",
    "x-mine: {a: 1}",
]

FILES = [
    ("",),
    ("services:",),
    ("services: {a: {image: i}}\nvolumes: {v: }\nnetworks: {n: , m: {external: true}}",),
    ("services: {a: {image: i}}\nvolumes: {v: {external: true, driver: x}}",),
    ("services: {a: {image: i}}\nsecrets: {s: {file: ./s}, t: {external: {name: u}}}",),
    ("services: {a: {image: i}}\nsecrets: {s: }",),
    ("services: {1: {image: i}}",),
    ("version: 3\nservices: {a: {image: i}}",),
    ('version: "3.6"\nservices: {a: {image: i, init: true}}',),
    ('version: "2.4"\nservices: {a: {image: i}}',),
    ("x-a: &a {image: i, labels: {b: c}}\nservices: {a: {<<: *a, labels: {d: e}}, b: *a}",),
    ("services: {a: {image: i}, a: {image: j}}",),
    ("services: {a: {image: i}}\nsurprise: 1",),
    (
        "services: {a: {image: i, ports: ['53:53', '53:53/udp'], environment: {A: 1, B: 2}}}",
        "services: {a: {image: j, ports: ['53:54'], environment: [A=3, C]}, b: {image: k}}",
    ),
    (
        "services: {a: {image: i, volumes: ['v:/a'], logging: {driver: x, options: {a: b}}}}",
        "services: {a: {volumes: ['w:/a', 'u:/0'], logging: {driver: y}, deploy: {replicas: 0}}}",
    ),
    ('version: "3.9"\nservices: {a: {image: i}}', "services: {a: {image: i}}"),
    ("services: {a: {image: i, depends_on: [c, b]}, b: {image: i}, c: {image: i}}",),
]

AS_IN_COMPOSE = (
    *("{A: true}", "[a, a]", "'8080'", "'0400'", "tty: yes", "init: '$", "mem_limit", "$(date)"),
    *("replicas: '2'", "cpus: 0.5", "x-a: 1", '"3.6"', '"2.4"', '"3.9"'),
)
"""Parts of the cases that Docker's client refuses; `test_compose.py` has their meaning."""


def compare(directory: Path, texts: tuple[str, ...]) -> None:
    """Give files to both clients."""
    arguments = []
    for i, text in enumerate(texts):
        (directory / f"{i}.yml").write_bytes(text.encode())
        arguments += ["-c", f"{i}.yml"]
    (directory / "vars").write_text("F=from file\nTAG\n# nothing\n")
    done = subprocess.run(
        [str(DOCKER), "stack", "config", *arguments],
        cwd=directory,
        env={"PATH": os.environ["PATH"], "HOME": "/home/u", **VARIABLES},
        capture_output=True,
        text=True,
        check=False,
    )
    around = LoadSettings(
        directory=str(directory),
        home="/home/u",
        variables=Variables(VARIABLES),
        read=lambda path: Path(path).read_text(),
    )
    files = [(f"{i}.yml", text) for i, text in enumerate(texts)]
    if done.returncode and any(part in texts[0] for part in AS_IN_COMPOSE):
        assert load(files, around)["services"]
        return
    if done.returncode:
        with pytest.raises(InvalidError) as caught:
            load(files, around)
        assert caught.value.message
        return
    manifest = load(files, around)
    for service in manifest["services"].values():
        for port in service.get("ports", ()):
            port.pop("host_ip", None)  # which Docker's client drops
    assert plain(manifest) == read_document(done.stdout, "docker").value
    # What is printed says the same when it is read again.
    again = load([("again.yml", to_yaml(manifest))], around)
    assert plain(again) == plain(manifest)
    assert (
        load([("theirs.yml", done.stdout)], around)["services"].keys() == again["services"].keys()
    )


@pytest.mark.parametrize("name", ["shop", "watch"])
def test_larger_files_mean_the_same(tmp_path: Path, name: str) -> None:
    """Made of what real stack files contain."""
    path = Path(__file__).parent / "stacks" / f"{name}.yml"
    compare(tmp_path, (path.read_bytes().decode(),))


@pytest.mark.parametrize("line", SERVICES)
def test_a_services_key_means_the_same(tmp_path: Path, line: str) -> None:
    """Both refuse it, or both read the same from it."""
    compare(tmp_path, (f"services:\n  web:\n    image: i\n    {line}\n",))


@pytest.mark.parametrize("texts", FILES)
def test_files_mean_the_same(tmp_path: Path, texts: tuple[str, ...]) -> None:
    """The rest of a file, and several files together."""
    compare(tmp_path, texts)
