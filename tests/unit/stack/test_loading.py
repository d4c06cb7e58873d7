"""What compose files may say beyond Docker's client, and how mistakes are told."""

from __future__ import annotations

import itertools

import pytest

from proto.errors import InvalidError
from proto.services.portaddresses import read_addresses
from stack.conversion.requests import Conversion
from stack.conversion.warnings import warnings_of
from stack.loading.manifest import LoadSettings, Manifest, load
from stack.printing import to_yaml
from stack.variables.interpolation import Variables

FILES = {
    "/s/base.yml": "services: {web: {image: base, environment: {A: 1}, labels: [x=1]}}",
    "/s/more.yml": "services: {db: {image: db}}\nvolumes: {data: {}}",
    "/s/circle.yml": "include: [circle.yml]\nservices: {}",
    "/s/vars": "A=1\n",
    "/s/empty.yml": "services: {}",
    "/s/list.yml": "services: [a]",
    "/s/db/db.yml": (
        "services: {db: {image: 'd:$TAG-$DB', env_file: vars, volumes: ['./data:/d']}}\n"
        "configs: {c: {file: c.txt}}\nx-a: theirs"
    ),
    "/s/db/.env": "TAG=2\nDB=2",
    "/s/db/vars": "IN=db",
    "/s/db/other.env": "DB=3",
    "/s/db/base.yml": (
        "services: {base: {volumes: ['./base:/b'], extends: {file: ../more/more.yml, service: m}}}"
    ),
    "/s/more/more.yml": "services: {m: {env_file: vars, extends: n}, n: {image: i}}",
    "/s/more/vars": "IN=more",
    "/s/long": f"LONG={200_000 * 'x'}",
    "/s/names": 100 * "LONG\n",
}


def read(*texts: str, profiles: frozenset[str] = frozenset(), **variables: str) -> Manifest:
    """Load files that lie in /s."""

    def content(path: str) -> str:
        if path not in FILES:
            raise FileNotFoundError(2, "No such file or directory")
        return FILES[path]

    settings = LoadSettings(
        directory="/s",
        home="/home/u",
        variables=Variables(variables),
        read=content,
        profiles=profiles,
    )
    return load([(f"{i}.yml", text) for i, text in enumerate(texts)], settings)


@pytest.mark.parametrize(
    ("text", "sentence"),
    [
        ("services:\n  web:\n    imagee: x", "0.yml:3:5: services.web.imagee is not a known key "),
        ("services:\n  web:\n    imagee: x", "did you mean image?"),
        ("services:\n  web: {image: 5}", "0.yml:2:9: services.web.image must be a string"),
        (
            "services: {a: {image: i, ports: [80, 99999]}}",
            "services.a.ports[1] is not a valid port",
        ),
        ("services: {a: {deploy: {replicas: -1}}}", "a.deploy.replicas must be 0 or more, not -1"),
        ("services: {a: {hostname: '${A'}}", "use $$"),
        ("services: {a: {hostname: '${A:?set it}'}}", "the required variable A is missing"),
        (
            "services: {a: {hostname: '" + 5000 * "${A:-" + 5000 * "}" + "'}}",
            "expressions are nested more than 50 levels deep",
        ),
        ("services: {a: {extends: b}}", "refers to the service b, which does not exist"),
        ("services: {a: {extends: b}, b: {extends: a}}", "extends a service that extends this"),
        ("include: [circle.yml]\nservices: {}", "includes circle.yml, which includes this"),
        ("version: [x]", "0.yml:1:1: version must be a string"),
        (
            "services: {a: {volumes_from: [b]}}",
            "services.a.volumes_from is not supported in stacks: use a top-level volume",
        ),
        ("services: {a: {env_file: [{path: ''}]}}", "a.env_file[0] refers to the file /s: "),
        (
            "services: {a: {env_file: gone}}",
            "refers to the file /s/gone: no such file or directory",
        ),
        (
            "configs: {c: {content: x, file: y}}\nservices: {}",
            "has file and content, which are mutually exclusive",
        ),
        (
            "secrets: {s: {environment: GONE}}\nservices: {}",
            'the variable "GONE", which is not set',
        ),
        ("services: {a: [}", "0.yml:1:16: "),
        ("services: {a: {extends: {file: list.yml, service: a}}}", "list.yml:1:1: services must"),
        (
            "services: {a: {extends: {file: base.yml, service: wep}}}",
            "not exist; did you mean web?",
        ),
        (
            "services: {a: {extends: {service: ''}}}",
            "0.yml:1:16: services.a.extends needs the name",
        ),
        ("include: [{path: []}]", "0.yml:1:11: include[0] needs the path of a file"),
        ("include: [{file: x}]", "0.yml:1:12: include[0].file is not a known key here"),
        (
            "services:\n  web: {image: i, depends_on: {dbb: {}}}\n  db: {image: i}",
            (
                "0.yml:2:32: services.web.depends_on.dbb refers to the service dbb, which does "
                "not exist"
            ),
        ),
        (
            "services: {a: {depends_on: [b]}, b: {profiles: [x]}}",
            "refers to the service b, which is only active with the profile x",
        ),
        (
            "services: {a: {depends_on: {b: {}}}, b: {depends_on: {a: {required: true}}}}",
            "creates a dependency cycle: a -> b -> a",
        ),
        ("services: {a: {depends_on: {a: {}}}}", "creates a dependency cycle: a -> a"),
    ],
)
def test_a_mistake_is_told_with_its_place(text: str, sentence: str) -> None:
    """File, line, column and path; and what to do."""
    with pytest.raises(InvalidError) as caught:
        read(text)
    assert sentence in caught.value.message


def test_a_file_of_aliases_is_refused_at_once() -> None:
    """Nine lines that stand for a billion values."""
    lines = ["a: &a [x, x, x, x, x, x, x, x, x]"]
    for former, name in itertools.pairwise("abcdefghij"):
        lines.append(f"{name}: &{name} [{', '.join([f'*{former}'] * 9)}]")
    with pytest.raises(InvalidError, match="more than 500000 values, with aliases expanded"):
        read("\n".join(lines))


@pytest.mark.parametrize(
    ("text", "sentence"),
    [
        ("x-a: &a {k: v}\nx-b: [" + 300_000 * "*a, " + "]", "with aliases expanded"),
        ("x-a: &a {k: v}\nx-b: {<<: [" + 300_000 * "*a, " + "]}", "with aliases expanded"),
        ("x-a: " + 200 * "[" + 200 * "]", "values are nested more than 100 levels deep"),
        (
            "x-a0: &a0 []\n" + "".join(f"x-a{i}: &a{i} [*a{i - 1}]\n" for i in range(1, 200)),
            "values are nested more than 100 levels deep",
        ),
        (
            "services:\n  s0: {image: a}\n"
            + "".join(f"  s{i}: {{extends: s{i - 1}}}\n" for i in range(1, 100)),
            "is part of an extends chain of more than 50 services",
        ),
        (
            f"services:\n  s: {{image: a, dns: [{', '.join(f'd{i}' for i in range(1000))}]}}\n"
            + "".join(f"  s{i}: {{extends: s}}\n" for i in range(600)),
            "more than 500000 values in the stack",
        ),
        ("include: [" + 101 * "empty.yml, " + "]\nservices: {}", "includes more than 100 files"),
        ("services: {a: {ports: ['1-65535:1-65535']}}", "has more than 10000 ports"),
        ("x-a: [" + 600_000 * "a," + "]", "0.yml:1:6: there are more than 500000 values"),
        (f"x-a: &a {200_000 * 'x'}\nx-b: [" + 100 * "*a, " + "]", "with aliases expanded"),
        (
            f"x-a:\n  ? &a {200_000 * 'x'}\nx-b: [" + 100 * "{? *a }, " + "]",
            "with aliases expanded",
        ),
        (
            f"services:\n  s: {{image: a, labels: [{200_000 * 'x'}]}}\n"
            + "".join(f"  s{i}: {{extends: s}}\n" for i in range(100)),
            "more than 500000 values in the stack",
        ),
        (f"services: {{a: {{command: '{300_000 * 'a '}'}}}}", "has more than 262144 characters"),
        ("services: {a: {command: !!python/object/apply:os.system [id]}}", "is not supported in"),
    ],
)
def test_short_files_that_stand_for_much_are_refused(text: str, sentence: str) -> None:
    """Before any memory or time is spent on them."""
    with pytest.raises(InvalidError) as caught:
        read(text)
    assert sentence in caught.value.message


@pytest.mark.parametrize(
    "service",
    ["{hostname: $LONG}", "{environment: [LONG]}", "{env_file: long}", "{env_file: names}"],
)
def test_long_variables_are_not_used_without_end(service: str) -> None:
    """A few lines could fill the memory with them."""
    text = "services:\n" + "".join(f"  s{i}: {service}\n" for i in range(100))
    with pytest.raises(InvalidError, match="make the stack more than 5000000 characters longer"):
        read(text, LONG=200_000 * "x")


@pytest.mark.parametrize(
    ("text", "value"),
    [
        ("07", 7),
        ("09", 9.0),
        ("0x_", "0x_"),
        ("1_000", 1000),
        ("18446744073709551616", 18446744073709551616.0),
        ("1e999", "1e999"),
        (5000 * "9", 5000 * "9"),
    ],
)
def test_numbers_are_those_that_docker_reads(text: str, value: object) -> None:
    """Such as the months 08 and 09, which are not octal numbers."""
    found = read(f"x-a: {text}\nservices: {{}}")["x-a"]
    assert (found, type(found)) == (value, type(value))


def test_files_include_and_extend_others() -> None:
    """What a service says itself wins."""
    found = read(
        "include: [more.yml]\n"
        "services: {web: {extends: {file: base.yml, service: web}, environment: {A: 2, B: 3}}}"
    )
    assert sorted(found["services"]) == ["db", "web"]
    assert found["services"]["web"] == {
        "image": "base",
        "environment": {"A": "2", "B": "3"},
        "labels": {"x": "1"},
    }
    assert found["volumes"] == {"data": {}}


def test_paths_refer_to_the_directory_of_their_file() -> None:
    """As in the Compose specification; an included directory has variables of its own."""
    text = (
        "include: [{INCLUDE}]\nx-a: ours\n"
        "services: {web: {extends: {file: db/base.yml, service: base}, volumes: ['./w:/w']}}"
    )
    found = read(text.replace("{INCLUDE}", "db/db.yml"), TAG="1")
    web, db = found["services"]["web"], found["services"]["db"]
    assert [volume["source"] for volume in web["volumes"]] == ["/s/db/base", "/s/w"]
    assert (web["image"], web["environment"]) == ("i", {"IN": "more"})
    assert (db["image"], db["environment"]) == ("d:1-2", {"IN": "db"})
    assert db["volumes"][0]["source"] == "/s/db/data"
    assert found["configs"] == {"c": {"file": "/s/db/c.txt"}}
    assert found["x-a"] == "ours"
    assert read(to_yaml(found)) == found

    include = "{path: [db/db.yml, empty.yml], env_file: db/other.env, project_directory: more}"
    db = read(text.replace("{INCLUDE}", include), TAG="1")["services"]["db"]
    assert (db["image"], db["environment"]) == ("d:1-3", {"IN": "more"})
    assert db["volumes"][0]["source"] == "/s/more/data"


def test_extensions_are_printed_in_order() -> None:
    """The same file gives the same text."""
    text = "".join(f"x-{letter}: 1\n" for letter in "gcafbed")
    assert to_yaml(read(f"{text}services: {{}}")).splitlines()[2:] == [
        f"x-{letter}: 1" for letter in "abcdefg"
    ]


def test_services_of_other_profiles_are_left_out() -> None:
    """Those without a profile are always there."""
    text = "services: {a: {image: i}, b: {image: i, profiles: [debug]}}"
    assert set(read(text)["services"]) == {"a"}
    assert set(read(text, profiles=frozenset({"debug"}))["services"]) == {"a", "b"}


def test_nested_variables() -> None:
    """As in the Compose specification."""
    text = "services: {a: {image: '${A:-${B:-c}}${A:+x}'}}"
    assert read("services: {a: {image: a:$T-b}}", T="1")["services"]["a"]["image"] == "a:1-b"
    assert read(text)["services"]["a"]["image"] == "c"
    assert read(text, B="b")["services"]["a"]["image"] == "b"
    assert read(text, A="a")["services"]["a"]["image"] == "ax"


@pytest.mark.parametrize(
    ("text", "sentence"),
    [
        ("services: {a: {}}", "service a: the key image is missing"),
        ("services: {a: {image: i, networks: [n]}}", "undefined network 'n'"),
        ("services: {a: {image: i, volumes: ['vol:/v']}}", "undefined volume 'vol'"),
        ("services: {a: {image: i, secrets: [s]}}", "undefined secret 's'"),
        ("services: {a: {image: i, deploy: {mode: some}}}", "unknown mode: some"),
        ("services: {a: {image: i, volumes: [{type: x, target: /t}]}}", "volume type 'x' at /t"),
    ],
)
def test_what_cannot_be_deployed_is_told_before_anything_is_made(text: str, sentence: str) -> None:
    """Docker's client finds some of it only half-way."""
    with pytest.raises(InvalidError, match=sentence):
        Conversion("app", read(text)).services({"secrets": {}, "configs": {}})
    (fault,) = Conversion("app", read(text)).faults()
    assert fault.startswith("service a: ")
    assert sentence in fault


def test_each_service_that_cannot_be_deployed_is_named() -> None:
    """Not only the first; an image's name is checked as well, which managers do otherwise."""
    text = "services: {a: {image: 'A:1'}, b: {image: 'b:1'}, c: {image: c, networks: [n]}}"
    assert list(Conversion("app", read(text)).faults()) == [
        "service a: invalid reference format: repository name (library/A) must be lowercase",
        "service c: undefined network 'n': define it under networks",
    ]


def test_addresses_in_compose_files_are_those_of_the_tasks() -> None:
    """Docker's client ignores them when it deploys a stack."""
    text = "services: {a: {image: i, networks: {n: {ipv4_address: 10.0.5.10}}}}\nnetworks: {n: {}}"
    (service,) = Conversion("app", read(text)).services({"secrets": {}, "configs": {}}).values()
    (network,) = service["TaskTemplate"]["Networks"]
    assert network["DriverOpts"] == {"swarm.ip": "10.0.5.10"}


def test_networks_have_what_network_create_has() -> None:
    """Of the newer specification, which Docker's client does not read."""
    config = "[{subnet: 10.5.0.0/24, gateway: 10.5.0.9, ip_range: 10.5.0.128/25}]"
    text = (
        "services: {a: {image: i, networks: [n]}}\n"
        f"networks: {{n: {{enable_ipv6: true, ipam: {{config: {config}}}}}}}"
    )
    (network,) = Conversion("app", read(text)).networks()
    assert network.body is not None
    assert network.body["EnableIPv6"] is True
    assert network.body["IPAM"]["Config"] == [
        {"Subnet": "10.5.0.0/24", "Gateway": "10.5.0.9", "IPRange": "10.5.0.128/25"}
    ]


@pytest.mark.parametrize(
    ("ports", "address"),
    [
        ('"127.0.0.1:8080:80", "127.0.0.1:8081:81"', "127.0.0.1"),
        ("{published: 8080, target: 80, host_ip: 127.0.0.1}", "127.0.0.1"),
        ('"8080:80"', None),
        ('"127.0.0.1:8080:80", "8081:81"', None),
    ],
)
def test_ports_may_answer_at_one_address(ports: str, address: str | None) -> None:
    """It is the service's, and not each port's."""
    found = read(f"services: {{a: {{image: i, ports: [{ports}]}}}}")
    (service,) = Conversion("app", found).services({"secrets": {}, "configs": {}}).values()
    assert service["Labels"].get("swarm.publish.address") == address
    assert read(to_yaml(found)) == found


def test_a_part_of_a_volume_is_mounted() -> None:
    """And not the whole volume; resources without a description ask for nothing."""
    volume = "{type: volume, source: v, target: /t, volume: {subpath: x}}"
    generic = "deploy: {resources: {reservations: {generic_resources: [{}]}}}"
    found = read(f"services: {{a: {{image: i, volumes: [{volume}], {generic}}}}}\nvolumes: {{v: }}")
    (service,) = Conversion("app", found).services({"secrets": {}, "configs": {}}).values()
    (mount,) = service["TaskTemplate"]["ContainerSpec"]["Mounts"]
    assert mount["VolumeOptions"]["Subpath"] == "x"
    assert "Resources" not in service["TaskTemplate"]


def test_dependencies_are_created_first_and_reach_the_managers() -> None:
    """A list only gives an order; what need not exist and does not is left out."""
    found = read(
        "services: {web: {image: i, depends_on: {db: {condition: service_healthy},"
        " gone: {condition: service_started, required: false}}}, db: {image: i, depends_on: [a]}}",
        "services: {web: {depends_on: [a]}, a: {image: i, deploy: {labels: {x: y}}}}",
    )
    services = Conversion("app", found).services({"secrets": {}, "configs": {}})
    assert list(services) == ["app_a", "app_db", "app_web"]
    labels = [service["Labels"].get("swarm.depends.on") for service in services.values()]
    assert labels == [None, "a", "db=healthy,a"]
    assert read(to_yaml(found)) == found


def test_a_label_for_dockers_client_wins() -> None:
    """One file then means the same to both clients."""
    text = (
        "services: {db: {image: i}, web: {image: i, depends_on: [db],"
        " deploy: {labels: {swarm.depends.on: db=healthy}}}}"
    )
    services = Conversion("app", read(text)).services({"secrets": {}, "configs": {}})
    assert services["app_web"]["Labels"]["swarm.depends.on"] == "db=healthy"


def test_keys_of_our_own_become_labels() -> None:
    """Docker's client ignores them; for it the same labels may stand in the file, and win."""
    found = read(
        "services: {a: {image: i, x-file-update: swap, x-file-signal: HUP},"
        " b: {image: i, x-file-update: swap, deploy: {labels: {swarm.file.update: roll}}}}"
    )
    assert read(to_yaml(found)) == found
    services = Conversion("app", found).services({"secrets": {}, "configs": {}})
    labels = {name: service["Labels"] for name, service in services.items()}
    assert labels["app_a"]["swarm.file.update"] == "swap"
    assert labels["app_a"]["swarm.file.signal"] == "HUP"
    assert labels["app_b"]["swarm.file.update"] == "roll"
    with pytest.raises(InvalidError, match="x-file-signal is 'NOPE': use a signal such as"):
        read("services: {a: {image: i, x-file-signal: NOPE}}")
    found = read("services: {a: {image: i, x-priority: 80, x-update-steps: [1, pause, 10%]}}")
    assert found["services"]["a"]["x-priority"] == "80"
    with pytest.raises(InvalidError, match="x-priority is 101: use a number from 1 to 100"):
        read("services: {a: {image: i, x-priority: 101}}")
    assert found["services"]["a"]["x-update-steps"] == "1,pause,10%"
    with pytest.raises(InvalidError, match="x-update-steps is '50%,10%': use steps such as"):
        read("services: {a: {image: i, x-update-steps: '50%,10%'}}")


def test_access_to_nodes_is_honoured_where_it_is_allowed() -> None:
    """Elsewhere the keys are ignored, as by Docker's client, and a warning says what to type."""
    found = read("services: {a: {image: i, privileged: true, devices: ['/dev/fuse'], pid: host}}")
    ignored, way = warnings_of(found)
    assert "devices, pid, privileged" in ignored
    assert "swarm update --allow privileged,devices,host-pid" in way

    allowed = ("privileged", "devices", "host-pid")
    assert list(warnings_of(found, allowed)) == []
    files: dict[str, dict[str, str]] = {"secrets": {}, "configs": {}}
    for words, count in (((), 0), (("devices",), 1), (allowed, 3)):
        (service,) = Conversion("app", found, words).services(files).values()
        labels = service["TaskTemplate"]["ContainerSpec"]["Labels"]
        assert len([name for name in labels if name.startswith("swarm.")]) == count


@pytest.mark.parametrize(
    ("asked", "label"),
    [
        ("{count: 2, capabilities: [gpu]}", "2"),
        ("{driver: nvidia, capabilities: [gpu, utility]}", "all"),
        ("{device_ids: ['0', GPU-3a], capabilities: [gpu]}", "device=0,GPU-3a"),
    ],
)
def test_reserved_gpus_are_devices_of_the_node(asked: str, label: str) -> None:
    """So they need the same permission of the cluster."""
    reserved = f"deploy: {{resources: {{reservations: {{devices: [{asked}]}}}}}}"
    found = read(f"services: {{a: {{image: i, {reserved}}}}}")
    ignored, way = warnings_of(found)
    assert "deploy.resources.reservations.devices" in ignored
    assert "swarm update --allow devices" in way
    assert list(warnings_of(found, ["devices"])) == []
    (service,) = Conversion("app", found, ["devices"]).services({}).values()
    assert service["TaskTemplate"]["ContainerSpec"]["Labels"]["swarm.gpus"] == label


def test_other_reserved_devices_are_refused() -> None:
    """Nodes say nothing of them."""
    reserved = "deploy: {resources: {reservations: {devices: [{capabilities: [tpu]}]}}}"
    found = read(f"services: {{a: {{image: i, {reserved}}}}}")
    with pytest.raises(InvalidError, match="services can only reserve GPUs"):
        list(warnings_of(found))


def test_a_loopback_port_stays_private_beside_a_public_one() -> None:
    """The public one needs no label, so older nodes serve it too."""
    found = read('services: {a: {image: i, ports: ["80:80", "127.0.0.1:5432:5432"]}}')
    (service,) = Conversion("app", found).services({"secrets": {}, "configs": {}}).values()
    find_address = read_addresses(service["Labels"])
    assert (find_address("tcp", 80), find_address("tcp", 5432)) == ("", "127.0.0.1")
    assert "swarm.publish.address" not in service["Labels"]
