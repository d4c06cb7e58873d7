"""Nothing in a compose file is dropped silently, and all errors are reported at once."""

import pytest

from proto.errors import InvalidError
from stack.conversion.requests import Conversion
from stack.conversion.warnings import warnings_of
from stack.loading.manifest import LoadSettings, load
from stack.variables.interpolation import Variables, expand

FILES = {
    "/s/quoted.env": 'TITLE="Corner shop"\nPLAIN=a#b\nNOTE=x # why\n',
    "/s/large.yml": "x-a: &a [" + 999 * "a," + "]\nx-b: [" + 200 * "*a," + "]",
}


def read(*texts, **variables):
    """Return the manifest and all warnings."""
    said = []
    settings = LoadSettings(
        directory="/s",
        home="/h",
        variables=Variables(variables),
        read=FILES.__getitem__,
        warn=said.append,
    )
    manifest = load([(f"{i}.yml", text) for i, text in enumerate(texts)], settings)
    return manifest, "\n".join([*said, *warnings_of(manifest)])


def service(body):
    """Return a file with one service."""
    return f"services: {{a: {{image: i, {body}}}}}"


@pytest.mark.parametrize(
    ("texts", "warning"),
    [
        ([service("hostname: $GONE")], "are not set, and count as empty: GONE"),
        ([service("env_file: quoted.env")], "quoted.env: env_file keeps quotes"),
        ([service("env_file: quoted.env")], "check TITLE, NOTE"),
        ([service("environment: ['KEY = v']")], 'a name that begins with "KEY "'),
        ([service("environment: ['PW:hunter2']")], 'a name that begins with "PW:"'),
        ([service("secrets: [{source: s, mode: 440}]")], "means the permissions 0670: write 0440"),
        ([service("x-file-updat: swap")], "is ignored; did you mean x-file-update?"),
        ([service("deploy: {x-priority: 5}")], "x-priority is ignored: put it beside deploy"),
        ([service("volumes: ['/a:/b:ro,Z']")], "the volume option Z is ignored"),
        ([service("secrets: [{source: s, taget: x}]")], "secrets.taget is ignored"),
        ([service("secrets: [{source: s, mode: '${M:-0400}'}]")], "is decimal: write 0o400"),
        ([service("networks: {n: {priority: 1}}")], "networks.priority is ignored"),
        ([service("pull_policy: always, cpu_shares: 2")], "options: cpu_shares, pull_policy"),
        ([service("restart: 'no'")], "set deploy.restart_policy.condition: none"),
        ([service("network_mode: host")], "declare it as external"),
        (
            [service("cpus: 3, deploy: {resources: {limits: {cpus: 2}}}")],
            "cpus is ignored, because",
        ),
        ([service("depends_on: [gone]")], "0.yml:1:39: services.a.depends_on[0] is ignored"),
        ([service("ports: ['0.0.0.0:80:80', '[::]:80:80']")], "ports has several items for one"),
        ([service("depends_on: [a]")], "it is part of a dependency cycle"),
        ([service("dns: !overide [x]")], 'the tag "!overide" is ignored'),
        ([service("") + "\n---\nservices: {}"], "only the first YAML document is read"),
        (["networks: {n: {external: true, driver: x}}"], "these keys are ignored: driver"),
        (["networks: {n: {driver: bridge}}"], "so overlay is used"),
        ([service("user: u"), service("user: ''")], "services.a.user is empty, so the earlier"),
        ([service("ports: [80]"), service("ports: []")], "use !reset to remove it"),
        ([service("ports: ['53:53']"), service("ports: ['53:53/udp']")], "ports loses 53/tcp"),
        ([service("ports: [80]"), service("ports: [81]")], "ports loses 80/tcp"),
        (["networks: {n: {driver: x}}", "networks: {n: {name: x}}"], "without driver"),
        (
            ["services: {a: {depends_on: [c]}, b: {extends: a}, c: {}}"],
            "does not inherit depends_on",
        ),
    ],
)
def test_what_has_no_effect_gets_a_warning(texts, warning):
    """It names the setting."""
    assert warning in read(*texts)[1]


def convert(*texts):
    """Return the spec of the service."""
    return Conversion("app", read(*texts)[0]).services({"secrets": {}, "configs": {}})["app_a"]


BRIDGE = "networks: {n: {driver_opts: {com.docker.network.bridge.%s}}}"


@pytest.mark.parametrize(
    ("texts", "error"),
    [
        ([service("cpuset: '0'")], "a.cpuset is not supported"),
        ([service("cpu_quota: 5000")], "a.cpu_quota is not supported"),
        ([service("runtime: runsc")], "a.runtime is not supported"),
        ([service("ipc: none")], "a.ipc is not supported"),
        ([service("storage_opt: {size: 1G}")], "a.storage_opt is not supported"),
        ([service("security_opt: ['seccomp=strict.json']")], "a.security_opt is not supported"),
        ([service("security_opt: [no-new-privileges=yes]")], "a.security_opt is not supported"),
        ([service("network_mode: none, ports: [80]")], "cannot be combined with ports"),
        ([service("mem_limit: 8m, deploy: {resources: {limits: {memory: 1g}}}")], "is below"),
        ([service("ports: ['[::1]:8080:80']")], "on all addresses, not only on ::1"),
        ([service("ports: ['127.0.0.1::80', '81:81']")], "not only on 127.0.0.1"),
        (
            [service("ports: ['127.0.0.1:80:80'], deploy: {labels: [swarm.publish.address=]}")],
            "not only on 127.0.0.1",
        ),
        ([BRIDGE % "enable_icc: 'false'"], "enable_icc"),
        ([BRIDGE % "host_binding_ipv4: 127.0.0.1"], "host_binding_ipv4"),
        (["networks: {n: {external: true, internal: true}}"], "cannot restrict it"),
        (["networks: {n: {internal: true}}", "networks: {n: {name: x}}"], "without internal"),
    ],
)
def test_restriction_that_cannot_be_applied_is_refused(texts, error):
    """A warning would let the service run without it."""
    with pytest.raises(InvalidError, match=error):
        convert(*texts)


def test_restrictions_are_applied():
    """Keys that only loosen something keep their warning."""
    bind = "{type: bind, source: /a, target: /a, bind: {recursive: disabled}}"
    text = service(f"network_mode: none, tmpfs: '/run:size=1k,noexec', volumes: [{bind}]")
    task = convert(text)["TaskTemplate"]
    assert task["Networks"] == [{"Target": "none"}]
    mounts = task["ContainerSpec"]["Mounts"]
    assert mounts[0]["BindOptions"] == {"NonRecursive": True}
    assert mounts[1]["TmpfsOptions"] == {"SizeBytes": 1024, "Options": [["noexec"]]}
    assert read(text)[1] == ""
    loose = service("security_opt: ['seccomp=unconfined'], userns_mode: host")
    assert "options: security_opt, userns_mode" in read(loose)[1]


def test_an_ordinary_file_gets_no_warning():
    """Nor do defaults, a file that is declared raw, or a deliberate override."""
    body = "restart: always, env_file: [{path: quoted.env, format: raw}], ports: ['${P:-80}:80']"
    manifest, said = read(service(body) + "\n---\n", service("ports: ['80:81'], tty: false"))
    assert said == ""
    assert manifest["services"]["a"]["environment"]["TITLE"] == '"Corner shop"'


@pytest.mark.parametrize(
    ("text", "value"),
    [
        ("${H:-$2y$05$SET.x}", "$2y$05$SET.x"),
        ("${R:-^/a$}", "^/a$"),
        ("${R:-^/${SET}$}", "^/1$"),
        ("${R:-$SET}", "1"),
        ("${SET:-$2y$05$x}", "1"),
        ("$(date) costs 5$ $$SET $SET$", "$(date) costs 5$ $SET 1$"),
    ],
)
def test_a_dollar_sign_that_begins_no_expression_is_kept(text, value):
    """In a default, it makes the names without braces literal too."""
    variables = Variables({"SET": "1"})
    assert (expand(text, variables), variables.unset) == (value, set())


def test_all_errors_are_reported_at_once():
    """In several files, services and sections, also those of variables."""
    first = """services:
  a:
    imagee: x
    ports: [80, 99999, nope]
    hostname: ${A:?set it}
    user: ${B:?this too}
  b: {image: i, volumes_from: [a], tty: 1, tty: 2}
  c: 5
volumes: {v: {drivr: x}}
surprise: 1
"""
    with pytest.raises(InvalidError) as caught:
        read(first, "services: {d: {pid: 'service:a'}}")
    places = sorted(line.split(": ")[0] for line in caught.value.message.splitlines())
    assert places == sorted(
        [
            *("0.yml:3:5", "0.yml:4:17", "0.yml:4:24", "0.yml:5:5", "0.yml:6:5", "0.yml:7:17"),
            *("0.yml:7:44", "0.yml:7:44", "0.yml:8:3", "0.yml:9:15", "0.yml:10:1", "1.yml:1:16"),
        ]
    )


def test_an_error_about_indentation_names_the_tab():
    """It is invisible in an editor."""
    with pytest.raises(InvalidError, match=r"0.yml:2:1: this line has a tab"):
        read("services:\n\ta: {image: i}\n")


def many(body, count):
    """Return a file with many services."""
    return "services:\n" + "".join(f"  s{i}: {{image: i, {body}}}\n" for i in range(count))


@pytest.mark.parametrize(
    "text",
    [
        many("ports: ['1-9999:1-9999']", 100),
        "include: [large.yml, large.yml, large.yml]",
        many("volumes: ['data:/d']", 200) + f"volumes: {{data: {{labels: [{200_000 * 'x'}]}}}}",
        f"x-a: &a {90 * 'x'}\nx-b: [" + 200_000 * "*a," + "]",
    ],
    ids=["ports", "includes", "definitions", "short aliases"],
)
def test_the_limit_counts_the_whole_stack_after_expansion(text):
    """Each part alone is below it."""
    with pytest.raises(InvalidError, match="more than 500000 values"):
        read(text)


def test_a_thousand_services_may_share_their_settings():
    """Values from aliases have no smaller limit of their own."""
    shared = "x-env: &env {" + ", ".join(f"V{i}: v" for i in range(60)) + "}\n"
    manifest, _ = read(shared + many("environment: *env", 1000))
    assert len(manifest["services"]) == 1000


def test_keys_for_single_containers_become_those_of_a_service():
    """The swap is what `memswap_limit` has beyond the memory."""
    body = "cpus: 0.5, mem_limit: 8m, memswap_limit: 12m, pids_limit: 9, scale: 2, group_add: [7]"
    (spec,) = Conversion("app", read(service(body))[0]).services({}).values()
    assert spec["Mode"] == {"Replicated": {"Replicas": 2}}
    assert spec["TaskTemplate"]["ContainerSpec"]["Groups"] == ["7"]
    assert spec["TaskTemplate"]["Resources"] == {
        "Limits": {"NanoCPUs": 500_000_000, "MemoryBytes": 8 << 20, "Pids": 9},
        "SwapBytes": 4 << 20,
    }


def test_profiles_that_have_no_effect_get_a_warning():
    """With --prune their services would be removed."""
    text, said = service("profiles: [debug]"), []
    assert "COMPOSE_PROFILES is ignored" in read(text, COMPOSE_PROFILES="debug")[1]
    settings = LoadSettings(
        directory="/s",
        home="/h",
        variables=Variables({}),
        read=FILES.__getitem__,
        profiles=frozenset({"debg"}),
        warn=said.append,
    )
    load([("0.yml", text)], settings)
    assert said == ['no service has the profile "debg"; did you mean debug?']


@pytest.mark.parametrize(
    "body", ["environment: 'P=${P}'", "healthcheck: 'ping -p${P}'", "tty: $P", "cap_add: $P"]
)
def test_an_error_does_not_show_a_variable(body):
    """It may be a password."""
    with pytest.raises(InvalidError, match="not a string with a variable") as caught:
        read(service(body), P="hunter2")
    assert "hunter2" not in caught.value.message


@pytest.mark.parametrize(
    ("body", "error"),
    [("stop_grace_period: 10", "with a unit, such as 10s"), ("labels: *gone", 'alias "\\*gone"')],
)
def test_an_error_says_what_to_write(body, error):
    """Quoting the number would not help, and the parser does not name an alias."""
    with pytest.raises(InvalidError, match=error):
        read(service(body))


@pytest.mark.parametrize(
    ("files", "is_set", "warning"),
    [
        (["no-new-privileges"], True, ""),
        (["'no-new-privileges:true'"], True, ""),
        (["no-new-privileges=true"], True, ""),
        (["no-new-privileges", "'no-new-privileges:false'"], False, ""),
        (["seccomp=unconfined"], False, "Ignoring unsupported options: security_opt"),
        (["no-new-privileges, seccomp=unconfined"], True, "only no-new-privileges is applied"),
    ],
)
def test_security_opt_sets_no_new_privileges(files, is_set, warning):
    """The last file wins, and other options are still reported."""
    manifest, said = read(*(service(f"security_opt: [{options}]") for options in files))
    (spec,) = Conversion("s", manifest).services({}).values()
    privileges = spec["TaskTemplate"]["ContainerSpec"].get("Privileges")
    assert privileges == ({"NoNewPrivileges": True} if is_set else None)
    assert warning in said if warning else said == ""
