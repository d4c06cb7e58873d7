"""With Compose's meaning, files deploy as what `docker compose config` makes of them."""

import os
import subprocess

import pytest

from stack.printing import to_yaml
from tests.conformance import test_compose
from tests.conformance.test_compose import BASE, OVERRIDES, VARIABLES, lines_of_changes, requests_of

compose, pytestmark = test_compose.compose, test_compose.pytestmark

FILES = {
    "vars": "F=from file\nTAG\nGONE\nA=file\nHIDDEN=file\n",
    "more": 'A=later\nexport PW="p@ss word" # why\nL=\'$F\'\nU=${F}/${TAG}/${B}\nY: 1\nM="a\nb"\n',
    "raw": 'R="a" # ${F}\n',
    "sub/.env": "INNER=1\nTAG=inner\n",
    "sub/vars": "SUB=${TAG}\n",
    "sub/c.yml": "services: {in: {image: 'i:$TAG$INNER', env_file: vars, volumes: ['./d:/d']}}",
}
PAIRS = [
    ("env_file: vars, environment: {A: own, B: b}", "env_file: [more, {path: raw, format: raw}]"),
    ("env_file: vars, environment: {TAG: '', HIDDEN: null}", "environment: [E=]"),
    ("environment: {A: a, B: b, TAG: t}", "environment: {A: null, B: '', TAG: null}"),
    ("env_file: gone", "env_file: !override [vars]"),
    ("user: u, working_dir: /w, command: c", "user: '', working_dir: '', command: null"),
    ("entrypoint: e, command: c, dns: [1.1.1.1]", "entrypoint: [], dns: []"),
    ("entrypoint: e", "entrypoint: null"),
    ("ports: ['53:53', '80', '90:90']", "ports: ['53:53/udp', '81', '90:90']"),
    ("volumes: ['vol:/a', './x:/b', /c]", "volumes: ['./y:/a:ro', 'vol:/c']"),
    ("secrets: [s, {source: s, target: b}]", "secrets: [{source: s, target: c}]"),
    ("networks: {n: {aliases: [a]}}", "networks: {n: {aliases: [b]}, default: null}"),
    ("networks: {n: {aliases: [a]}}", "networks: [n]"),
    ("dns: [1.1.1.1], tmpfs: /a", "dns: [1.1.1.1, 2.2.2.2], tmpfs: ['/b:size=1m,exec']"),
    ("extra_hosts: ['a:10.0.0.1']", "extra_hosts: {a: 10.0.0.2, b: 10.0.0.3}"),
    ("logging: {options: {a: b}}", "logging: {driver: local, options: {c: d}}"),
    ("logging: {driver: syslog, options: {a: b}}", "logging: {driver: local}"),
    ("healthcheck: {test: a, retries: 2}", "healthcheck: {test: [CMD, b]}"),
    ("ulimits: {nofile: {soft: 1, hard: 2}, nproc: 3}", "ulimits: {nofile: 5}"),
    ("shm_size: 1gb, restart: always, cpu_quota: 50000", "restart: no"),
    ("links: ['db:sql'], hostname: h", "volumes_from: ['db:ro'], container_name: box"),
    ("network_mode: host", "labels: {project: $COMPOSE_PROJECT_NAME}"),
    ("depends_on: {db: {condition: service_healthy}}", "labels: [a]"),
    ("command: 'irc --join #a b'", "labels: [a]"),
]
AROUND = """
networks: {n: {internal: true}}
volumes: {vol: {name: kept}}
secrets: {s: {file: vars}}
"""
DB = "db: {image: i, volumes: ['./data:/data', /cache]}"
CASES = [
    *(
        (
            f"services: {{{DB}, web: {{image: i, {first}}}}}{AROUND}",
            f"services: {{web: {{{second}}}}}",
        )
        for first, second in PAIRS
    ),
    *(
        (
            (
                f"services: {{{DB}, base: {{image: i, profiles: [x], {first}}}, "
                f"web: {{extends: base, profiles: !reset [], {second}}}}}{AROUND}"
            ),
        )
        for first, second in PAIRS
    ),
    *((BASE, f"services: {{{line}}}") for line in OVERRIDES),
    (
        f"services: {{w: {{image: i, volumes: ['vol:/v'], networks: [n], secrets: [s]}}}}{AROUND}",
        "networks: {n: {labels: [a=b]}}\nvolumes: {vol: {external: true}}",
        "secrets: {s: {name: x, file: raw}}",
    ),
    ("include: [sub/c.yml]", "services: {in: {environment: [A=1]}}"),
    ("services: {web: {extends: {file: sub/c.yml, service: in}}}",),
]


@pytest.mark.parametrize("texts", CASES)
def test_files_mean_what_compose_prints(compose, tmp_path, texts):
    """So does what `swarm stack config` prints."""
    (tmp_path / "sub").mkdir()
    for name, text in (FILES | {f"{i}.yml": text for i, text in enumerate(texts)}).items():
        (tmp_path / name).write_text(text)
    printed = subprocess.check_output(
        [compose, "-p", "shop", *(f"--file={i}.yml" for i in range(len(texts))), "config"],
        cwd=tmp_path,
        env={"PATH": os.environ["PATH"], "HOME": "/home/u", **VARIABLES},
        text=True,
    )
    manifest, ours = requests_of(tmp_path, texts, is_compose=True, stack="shop")
    for text in (printed, to_yaml(manifest)):
        other, theirs = requests_of(tmp_path, [text], is_compose=True)
        assert lines_of_changes(theirs, ours) == [], texts
        for name, service in manifest["services"].items():
            expected = other["services"][name].get("depends_on", {})
            assert service.get("depends_on", {}).keys() == expected.keys()
