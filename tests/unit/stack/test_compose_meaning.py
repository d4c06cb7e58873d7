"""Keys with Compose's meaning; `tests/conformance` compares merges and env files with Compose."""

import pytest

from gotext import template
from stack.conversion.requests import Conversion
from stack.conversion.warnings import warnings_of
from stack.loading.manifest import LoadSettings, load
from stack.report import LoadError
from stack.variables.interpolation import Variables

FILES = {"/p/Dockerfile": "FROM i", "/p/env": 'PW="p w"\r\nSHELL_SET\r\nU=${PW}!'}


def _read(path):
    if path not in FILES:
        raise FileNotFoundError(2, "No such file or directory")
    return FILES[path]


def _load(web, db="", top="", variables=None, *, is_compose=True, **more):
    text = f"services: {{web: {{image: i, {web}}}, db: {{image: i, {db}}}}}\n{top}"
    said = []
    settings = LoadSettings(
        directory="/p",
        home="/h",
        variables=Variables(variables or {}),
        read=_read,
        warn=said.append,
        is_compose=is_compose,
        **more,
    )
    manifest = load([("f", text)], settings)
    return manifest, [*said, *warnings_of(manifest)]


def _convert(*texts, name="web", **more):
    """Return a spec with the members of its task and container; there must be no warning."""
    manifest, said = _load(*texts, **more)
    assert said == []
    specs = Conversion("s", manifest).drop_faulty().services({"secrets": {}, "configs": {}})
    task = specs[f"s_{name}"]["TaskTemplate"]
    return task | task["ContainerSpec"] | specs[f"s_{name}"]


def _tmpfs(target, **options):
    return [{"Type": "tmpfs", "Target": target, "TmpfsOptions": options}]


@pytest.mark.parametrize(
    ("keys", "member", "expected"),
    [
        ("shm_size: 1k", "Mounts", _tmpfs("/dev/shm", SizeBytes=1024)),
        ("tmpfs: '/t:rw,mode=700,uid=5'", "Mounts", _tmpfs("/t", Mode=448, Options=[["uid", "5"]])),
        ("network_mode: host, hostname: h", "Networks", [{"Target": "host"}]),
        ("network_mode: none, ports: [80]", "EndpointSpec", {"Ports": []}),
        ("restart: no", "RestartPolicy", {"Condition": "none"}),
        ("entrypoint: ''", "Command", [""]),
        ("cpu_quota: 50000", "Resources", {"Limits": {"NanoCPUs": 500_000_000}}),
        ("security_opt: [seccomp=unconfined]", "Privileges", {"Seccomp": {"Mode": "unconfined"}}),
        ("env_file: env", "Env", ["PW=p w", "SHELL_SET=1", "U=p w!"]),
        ("environment: [SHELL_SET=]", "Env", ["SHELL_SET="]),
    ],
)
def test_key_applies(keys, member, expected):
    """None gets a warning."""
    assert _convert(keys, variables={"SHELL_SET": "1"})[member] == expected


def test_harmless_keys_change_nothing():
    """Nor does an unused secret need its file."""
    keys = "expose: [80], pull_policy: always, ipc: private, develop: {watch: []}, runtime: runc"
    top = "networks: {default: {driver: bridge}}\nsecrets: {unused: {file: gone}}"
    assert _convert(f"{keys}, volumes: ['/a:/a:z']", "", top) == _convert("volumes: ['/a:/a']")
    assert _load("", "", top)[0]["secrets"] == {}


def test_names_become_aliases():
    """A container's name replaces the generated one."""
    database = _convert("links: ['db:sql']", "container_name: box, hostname: h", name="db")
    assert database["Networks"][0]["Aliases"] == ["box", "h", "sql", "db"]
    assert _convert("")["Networks"][0]["Aliases"] == ["s-web-1", "web"]


@pytest.mark.parametrize("text", ["a/{{ .ID }}", "{{", "{{{x}}}", "a {{- b -}} c", "{{{{{"])
def test_braces_are_text(text):
    """The node's expansion gives the text back."""
    (entry,) = _convert(f"environment: {{A: '{text}'}}")["Env"]
    assert template.expand(entry, template.Struct(), template.Budget(10_000)) == f"A={text}"


def test_server_with_restart_no_is_not_one_off():
    """A warning says so."""
    assert _convert("restart: no")["Labels"]["swarm.job.once"] == "true"
    manifest, (warning,) = _load("restart: no, ports: [80]")
    spec = Conversion("s", manifest).services({})["s_web"]
    assert "restart is ignored" in warning
    assert {"swarm.job.once", "RestartPolicy"}.isdisjoint(spec["Labels"] | spec["TaskTemplate"])


def test_loopback_ports_stay_private():
    """Also with an IPv6 twin, or as the default of a network."""
    option = "com.docker.network.bridge.host_binding_ipv4: 127.0.0.1"
    for spec in (
        _convert("ports: ['127.0.0.1:80:80', '[::1]:80:80']"),
        _convert("ports: ['80:80']", "", f"networks: {{default: {{driver_opts: {{{option}}}}}}}"),
    ):
        assert spec["Labels"]["swarm.publish.address"] == "127.0.0.1"


def test_volumes_from_copies_mounts():
    """A service's own mount wins."""
    manifest, _ = _load("volumes_from: ['db:ro'], volumes: [/b]", "volumes: ['./a:/a', '/x:/b']")
    assert manifest["services"]["web"]["volumes"] == [
        {"type": "project", "source": "/p/a", "target": "/a", "read_only": True},
        {"type": "volume", "target": "/b"},
    ]


def test_compose_variables():
    """The stack's name and --profile win over them."""
    texts = "user: $COMPOSE_PROJECT_NAME", "profiles: [b]", "name: file"
    variables = {"COMPOSE_PROJECT_NAME": "shell", "COMPOSE_PROFILES": "a, b"}
    for more, user, count in (
        ({}, "file", 1),
        ({"variables": variables}, "shell", 2),
        ({"variables": variables, "stack": "s", "profiles": frozenset("a")}, "s", 1),
    ):
        services = _load(*texts, **more)[0]["services"]
        assert (services["web"]["user"], len(services)) == (user, count)


@pytest.mark.parametrize(
    ("keys", "policy"),
    [("build: .", "build"), ("build: gone", None), ("build: ., pull_policy: always", "always")],
)
def test_build_with_an_image(keys, policy):
    """It is pulled only on request, or without its source."""
    assert _load(keys)[0]["services"]["web"].get("pull_policy") == policy


@pytest.mark.parametrize(
    "keys",
    [
        *("ports: ['127.0.0.1:1:1', '1:2']", "ports: ['[::1]:1:1']", "network_mode: 'service:db'"),
        *("links: [gone]", "links: ['db:web']", "external_links: ['a:b']", "restart: never"),
        *("volumes_from: [db]", "volumes_from: [web]", "volumes_from: ['container:c']"),
        *("post_start: [{command: a}]", "security_opt: ['seccomp:a.json']", "tmpfs: '/t:big'"),
        *("shm_size: -5", "mem_limit: 99999999999999g", "cpus: -1", "cpus: '1e30'", "scale: 1e30"),
        *("pids_limit: -5", "ulimits: {nofile: -5}"),
        *("stop_grace_period: -1s", "ulimits: {nofile: {soft: x, hard: 1}}", "env_file: gone"),
        *("deploy: {update_config: {max_failure_ratio: nan}}", "cpu_quota: 99999999999999"),
    ],
)
def test_problems_are_reported_together(keys):
    """What was read can still be converted, for the leader's checks."""
    with pytest.raises(LoadError) as caught:
        _load(keys, "runtime: other, scale: 2")
    assert len(caught.value.problems) == 2
    assert f"services.web.{keys.partition(':')[0]}" in caught.value.message
    assert "s_db" in Conversion("s", caught.value.manifest).drop_faulty().services({})


def test_other_meaning_gets_one_warning():
    """A file that means the same gets none."""
    keys = "volumes: ['./a:/a', /b], env_file: env"
    (warning,) = _load(keys, "volumes: ['./c:/c']", is_compose=False)[1]
    assert warning.count("\n  - ") == 2
    assert "must exist on each node (db, web)" in warning
    assert _load("volumes: ['/a:/a']", is_compose=False)[1] == []
