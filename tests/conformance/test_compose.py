"""Compose files against Docker Compose from conda-forge; `test_stacks.py` has Docker's client.

What Compose accepts must deploy, and mean the same as the canonical form that Compose prints.
"""

import os
import shutil
import subprocess
from pathlib import Path

import pytest

from proto.errors import InvalidError
from stack.conversion.requests import Conversion
from stack.loading.manifest import LoadSettings, load
from stack.plan.changes import changes_of, lines_of
from stack.printing import to_yaml
from stack.variables.interpolation import Variables
from tests.conformance.test_stacks import FILES, SERVICES, VARIABLES
from tests.long.machines.environments import conda_program

pytestmark = pytest.mark.skipif(
    shutil.which("micromamba") is None, reason="micromamba is needed to install Docker Compose"
)

AROUND = """
networks: {one: {}, two: {}}
volumes: {v: {}}
secrets: {s: {file: ./vars}}
configs: {c: {file: ./vars}}
"""
NEWER = [
    "cpus: 0.3",
    "scale: 3",
    "pids_limit: 50",
    "mem_limit: 64m\n    memswap_limit: 1g\n    mem_reservation: 8388608\n    mem_swappiness: 0",
    "group_add: [audio, 1001]",
    "dns_opt: [use-vc, 'ndots:2']",
    "label_file: ./labels\n    labels: {own: '1'}",
    "env_file: [{path: ./exported}, {path: ./nothing, required: false}]",
    "extra_hosts: {a: 10.0.0.1, b: ['10.0.0.2', '::1']}",
    "extra_hosts: ['a=[::1]']",
    "ports: [{name: web, target: '80', published: '8080', app_protocol: http}]",
    "ports: ['127.0.0.1:6000:6000', '::1:6000:6000']",
    "devices: [{source: /dev/fuse, target: /dev/f, permissions: rw}]",
    "gpus: all",
    "platform: linux/amd64\n    pull_policy: missing\n    runtime: runc\n    cpu_shares: 512",
    "post_start: [{command: 'true'}]\n    annotations: {a: b}\n    attach: false",
    "networks: {one: {priority: 5, gw_priority: 1, interface_name: lan}}",
    "volumes: ['./a:/b:z', {type: tmpfs, target: /t, tmpfs: {size: 64m, mode: 1023}}]",
    "healthcheck: {test: [CMD, x], interval: 1d, retries: '2'}",
    "command: null\n    entrypoint: null",
    "labels: {regex: '^/a$', price: 5$ each, nested: '${GONE:-${TAG}x}', on: '${TAG:+yes}'}",
    "deploy: {resources: {limits: {cpus: 2}}, update_config: {max_failure_ratio: '0.5'}}",
    "volumes_from: [other]",
    "network_mode: service:other",
]
BASE = """
services:
  web:
    image: i
    command: [serve]
    read_only: true
    init: true
    ports: ['5005:5005']
    volumes: ['./src:/www']
    env_file: ./vars
    environment: {A: '1', B: '2'}
    extra_hosts: {a: 10.0.0.1, b: 10.0.0.2}
    healthcheck: {test: [CMD, x]}
    deploy: {update_config: {delay: 5s}, labels: [a=1], placement: {constraints: [a==b]}}
  debug: {image: i}
"""
OVERRIDES = [
    "web: {ports: !override ['8080:80']}",
    "web: {volumes: !reset [], command: !reset null}",
    "web: {read_only: false, init: 'false', command: []}",
    "web: {environment: {A: !reset null}}",
    "web: {environment: !override {C: '3'}}",
    "web: {env_file: !reset []}",
    "web: {healthcheck: {disable: true}}",
    "web: {deploy: {update_config: {delay: 0s}, placement: {constraints: !override [c==d]}}}",
    "web: !override {image: j}",
    "debug: !reset null",
    "child: {extends: {file: 0.yml, service: web}, ports: !reset [], read_only: false}",
]
WHOLE = [
    "name: shop\nversion: '2.4'\nservices: {a: {image: i, init: true}}",
    "services: {a: {image: i, networks: [n]}}\nnetworks: {n: {driver: bridge, x-a: 1}}",
    (
        "services: {a: {image: i, networks: [n]}}\nnetworks: {n: {enable_ipv4: false, "
        "enable_ipv6: 'true', "
        "ipam: {config: [{subnet: 'fd00::/64', aux_addresses: {a: 'fd00::9'}}]}}}"
    ),
]
CASES = [
    *(
        (f"services:\n  other: {{image: i}}\n  web:\n    image: i\n    {line}\n{AROUND}",)
        for line in (*SERVICES, *NEWER)
    ),
    *((BASE, f"services: {{{line}}}") for line in OVERRIDES),
    *((text,) for text in WHOLE),
    *FILES,
]
REFUSED = ("volumes_from", "service:other")
"""A service could not work without these."""
DIFFERENT = (
    "8080-8082:80",  # Compose chooses one port of the range.
    "53:53/udp",  # Docker's client merges ports by their number alone.
)
"""Here the meaning is that of `docker stack`."""


@pytest.fixture(scope="module")
def compose():
    """The program."""
    return conda_program("docker-compose", "2.40")


def lines_of_changes(old, new):
    """Return the fields in which two results of `requests_of` differ."""
    return list(lines_of(changes_of(old, new)))


def requests_of(directory, texts, **more):
    """Return what a deployment would send, in a form that does not depend on spelling."""
    settings = LoadSettings(
        directory=str(directory),
        home="/home/u",
        variables=Variables(VARIABLES),
        read=lambda path: Path(path).read_text(),
        **more,
    )
    manifest = load([(f"{i}.yml", text) for i, text in enumerate(texts)], settings)
    conversion = Conversion("shop", manifest, ("devices",))
    services = conversion.services({"secrets": {}, "configs": {}})
    for spec in services.values():
        spec["Labels"].pop("swarm.depends.on", None)  # Compose prints a list with conditions.
        container = spec["TaskTemplate"]["ContainerSpec"]
        for key in {"Hosts", "Mounts"} & container.keys():
            container[key].sort(key=str)
        for secret in container.get("Secrets", ()):
            secret["File"]["Name"] = secret["File"]["Name"].removeprefix("/run/secrets/")
    return manifest, {"Services": services, "Networks": dict(conversion.networks())}


@pytest.mark.parametrize("texts", CASES)
def test_a_file_that_compose_accepts_deploys(compose, tmp_path, texts):
    """So do what Compose prints for it, and what `swarm stack config` prints."""
    arguments = []
    for i, text in enumerate(texts):
        (tmp_path / f"{i}.yml").write_text(text)
        arguments += ["-f", f"{i}.yml"]
    (tmp_path / "vars").write_text("F=from file\nTAG\n# nothing\n")
    (tmp_path / "labels").write_text('a="b c"\nown=0\n')
    (tmp_path / "exported").write_text('export A="b c"\n')
    done = subprocess.run(
        [compose, "-p", "shop", *arguments, "config"],
        cwd=tmp_path,
        env={"PATH": os.environ["PATH"], "HOME": "/home/u", **VARIABLES},
        capture_output=True,
        text=True,
        check=False,
    )
    if done.returncode:
        assert not any(line in texts[-1] for line in (*NEWER, *OVERRIDES, *WHOLE)), done.stderr
    elif any(word in texts[0] for word in REFUSED):
        with pytest.raises(InvalidError, match="not supported in stacks"):
            requests_of(tmp_path, texts)
    else:
        manifest, ours = requests_of(tmp_path, texts)
        assert requests_of(tmp_path, [to_yaml(manifest)])[1] == ours
        _, theirs = requests_of(tmp_path, [done.stdout])
        if not any(word in texts[0] for word in DIFFERENT):
            assert lines_of_changes(theirs, ours) == []
