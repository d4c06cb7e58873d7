"""Our client against Docker's own: the same tables, and the same JSON to the Engine."""

from __future__ import annotations

import base64
import json
import os
import re
import shlex
import shutil
import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from tests.golden.cli.conftest import Reply

DOCKER = shutil.which("docker")
# Our flags and texts are those of this client; an older one lacks some and words others otherwise.
MAJOR_LEAST = 28


def _major() -> int:
    """Return the first number of the client's version; 0 without one."""
    if DOCKER is None:
        return 0
    said = subprocess.run([DOCKER, "--version"], capture_output=True, text=True, check=True).stdout
    found = re.search(r"version (\d+)", said)
    return int(found[1]) if found else 0


pytestmark = pytest.mark.skipif(
    _major() < MAJOR_LEAST, reason=f"no docker client {MAJOR_LEAST} or newer is installed"
)

SAME_OUTPUT = [
    "service ls",
    "service ls -q",
    "service ls --format json",
    r"service ls --format 'table {{.Name}}\t{{lower .Mode}}\t{{.Ports}}'",
    "service ls --format '{{json .}}'",
    "network ls",
    "network ls --no-trunc --format json",
    "network inspect front -f '{{.Driver}} {{range .IPAM.Config}}{{.Subnet}}{{end}}'",
    "node ls",
    "node ls --format json",
    r"node ls --format 'table {{.Hostname}}\t{{.Self}}'",
    "service ps web2",
    "service ps agent web2",
    "service ps -q web2",
    "service ps nope",
    "node ps wkr01",
    "node ps -q",
    "service inspect --pretty web2 agent migrate",
    "node inspect --pretty mgr01 mgr03 wkr01",
    "node inspect self -f '{{.Spec.Labels}} {{.Status.Addr}} {{json .Status}}'",
    "node inspect self -f '{{.Spec.Labels.none}}'",
    "service inspect web2 -f '{{range .Endpoint.Ports}}{{.PublishedPort}} {{end}}{{.Spec.Name}}'",
    "service inspect agent -f '{{json .UpdateStatus}} {{len .Spec.TaskTemplate.Networks}}'",
    "service inspect agent -f '{{json .Spec.TaskTemplate.Placement.Constraints}}'",
    "swarm init",
    "swarm join-token worker",
    "swarm join-token -q manager",
    "swarm unlock-key",
    "swarm update --autolock=true",
    "swarm ca",
    "swarm ca --cert-expiry 5h",
    "swarm ca --rotate -d",
    "swarm ca --rotate -q",
    "swarm ca --rotate -d --external-ca protocol=cfssl,url=https://x",
    "swarm ca --rotate -d --ca-cert /nope",
    "swarm ca --rotate -d --ca-cert /dev/null",
    "swarm leave",
    "node demote mgr02 wkr01",
    "volume ls",
    "volume ls -q",
    "volume ls --format raw",
    "volume ls --format '{{.Name}} {{.Labels}} {{.Mountpoint}} {{.Scope}}'",
    "volume inspect data",
    "volume inspect data -f '{{.Options}} {{.Name}}'",
    "volume create",
    "volume create --label a=b -o type=nfs data",
    "volume rm data nope",
    "volume rm -f data",
    "volume prune --force --all",
    "volume prune --force --filter label=a",
    "image ls",
    "image ls --digests",
    "image history nginx",
    "image history --no-trunc --human=false nginx",
    "service scale -d web2=3 agent=2",
    "node promote mgr02 wkr01",
    "node rm nope wkr01",
    "service create --badflag",
    "service create",
    "service ls extra",
    "service create -d --limit-memory 5x x",
    "service create -d -p 80-82:80-81 x",
    "service create -d --mount type=volume x",
    "foo",
    "service foo",
]

# Each letter that means something to the splitting of words, beside others and in quotes.
WORDS = [
    "sh -c a#b#",
    "echo #no comment\n after #it",
    r'"a\b\"c\\d" \#e \  f\'g',
    r"""'a\b"#' "'#" ''"" x''#y""",
    "a\tb\rc\nd\x0be\x0cf\u2028g\xa0h",
]

CREATE = [
    "img",
    "--mode global --no-healthcheck img@sha256:" + "0" * 64,
    "--mode replicated-job --replicas 4 img sh -c true",
    "--mode replicated-job --replicas 4 --max-concurrent 2 img",
    "--mode global-job img",
    "--name web --replicas 0 -l a=b -l c --container-label x=y -e A=1 -e A=2 -e NOPE_X img cmd --x",
    "-p 80:80 -p 53 -p published=5,target=6,mode=host,protocol=sctp -p 90:100/udp img",
    "--mount type=volume,source=v,target=/v,volume-label=a=b,volume-driver=d,volume-opt=o=1 img",
    "--mount type=bind,src=/a,dst=/b,ro,bind-propagation=rslave,bind-recursive=disabled img",
    "--mount type=tmpfs,target=/t,tmpfs-size=10m,tmpfs-mode=1777 --mount target=/x img",
    "--limit-pids -1 img",
    "--limit-cpu .5 --limit-memory 512m --limit-pids 5 --reserve-cpu 1/4 --reserve-memory 1g img",
    "--restart-condition on-failure --restart-delay 3s --restart-max-attempts 4 img",
    "--restart-window 1m30s img",
    "--update-parallelism 0 --update-delay 5s --update-order start-first img",
    "--update-max-failure-ratio .2 --update-monitor 10s --update-failure-action rollback img",
    "--rollback-monitor 3s --stop-signal SIGINT --stop-grace-period 1h1m1.5s img",
    "--health-cmd 'curl x' --health-interval 5s --health-retries 3 --health-start-interval 1s img",
    "--health-start-period 1m --health-timeout 2s img",
    "--init --tty --read-only -w /w -u u:g --hostname '{{.Node.Hostname}}' --group g img",
    "--init=false --tty=false img",
    "--cap-add net_admin --cap-add CAP_CHOWN --cap-drop all --cap-drop chown img",
    "--ulimit nofile=1024:2048 --ulimit nproc=5 --sysctl a=b --oom-score-adj 10 img",
    "--log-driver json-file --log-opt max-size=1m --log-opt tag= img",
    "--endpoint-mode dnsrr --network front --network name=back,alias=x,alias=y,driver-opt=a=b img",
    "--secret cert img",
    "--secret source=key,target=k,uid=1,mode=0400 --config source=app,target=/a --config extra img",
    "--host one:1.2.3.4 --dns 8.8.8.8 --dns-option o --dns-search s.org img",
    "--constraint node.role==worker --constraint a==b --placement-pref spread=node.labels.z img",
    "--replicas-max-per-node 2 --replicas 3 --generic-resource gpu=2 img",
    "--entrypoint '/bin/sh -c \"a b\"' -dq img",
    "--isolation default img -e x",
    *(f"--entrypoint {shlex.quote(words)} img" for words in WORDS),
]

UPDATE = [
    "--force",
    "--image other:2 --args 'a \"b c\"' --entrypoint ''",
    "--replicas 7 --replicas-max-per-node 0",
    "--env-add A=9 --env-rm B",
    "--label-add new=1 --label-rm tier --container-label-add q --container-label-rm c",
    "--mount-add type=tmpfs,target=/t --mount-rm /data",
    "--mount-add type=volume,source=other,target=/data",
    "--publish-add 7000:70 --publish-rm 80 --publish-rm 53/udp",
    "--publish-rm published=9000,target=9000,mode=host",
    "--publish-add 8081:80",
    "--constraint-add a==b --constraint-rm node.role==worker",
    "--placement-pref-add spread=x --placement-pref-rm spread=node.labels.zone",
    "--network-add back --network-rm front",
    "--secret-add key --secret-rm cert --config-rm app --config-add extra",
    "--host-add three:10.1.1.3 --host-rm one --host-rm two:9.9.9.9",
    "--dns-add 1.1.1.1 --dns-rm 8.8.8.8 --dns-search-add a.org --dns-option-rm ndots:2",
    "--group-add wheel --group-rm staff",
    "--ulimit-add nproc=1:2 --ulimit-rm nofile --sysctl-add x=y --sysctl-rm net.core.somaxconn",
    "--cap-add chown --cap-drop net_admin --cap-add sys_time",
    "--cap-drop chown --cap-add RESET",
    "--generic-resource-add gpu=1",
    "--limit-memory 1g --reserve-cpu 0 --limit-pids 9",
    "--health-interval 3s",
    "--health-cmd ''",
    "--no-healthcheck",
    "--log-driver syslog --log-opt a=b",
    "--update-order stop-first --update-monitor 1s --rollback-delay 2s --restart-delay 1s",
    "--tty --read-only=true --hostname '' --user root --init=false --stop-grace-period 3s",
    "--endpoint-mode dnsrr",
]


@pytest.fixture
def docker(engine: Any) -> Callable[[str], Any]:
    """Run Docker's client against the fake Engine."""

    def run(line: str) -> subprocess.CompletedProcess[str]:
        environment = {**os.environ, "DOCKER_HOST": f"unix://{engine.path}", "TZ": "UTC"}
        environment.setdefault("DOCKER_CONFIG", "/nonexistent")
        return subprocess.run(
            [str(DOCKER), *shlex.split(line)],
            capture_output=True,
            text=True,
            env=environment,
            timeout=20,
            check=False,
        )

    return run


def ours(text: str) -> str:
    """Write the names of Docker's program as ours."""
    text = re.sub(
        "^docker: ", "swarm: ", text.replace("docker swarm ", "swarm "), flags=re.MULTILINE
    )
    return text.replace("docker ", "swarm ")


@pytest.mark.parametrize("line", SAME_OUTPUT)
def test_prints_what_docker_prints(
    line: str, swarm: Callable[..., Any], docker: Callable[[str], Any]
) -> None:
    """Outputs and exit codes are Docker's."""
    theirs = docker(line)
    mine = swarm(*shlex.split(line.removeprefix("swarm ")), now=time.time())
    assert ours(theirs.stdout) == mine.out
    assert ours(theirs.stderr) == mine.err
    assert theirs.returncode == mine.code


def pruned(value: Any) -> Any:
    """Leave out empty fields: to the Engine they are the same as absent ones."""
    if isinstance(value, dict):
        kept = {key: pruned(item) for key, item in value.items()}
        return {key: item for key, item in kept.items() if item not in ({}, [], "", 0, None)}
    return [pruned(item) for item in value] if isinstance(value, list) else value


def normalised(spec: Any) -> Any:
    """Sort what Docker's client leaves in the order of a Go map."""
    container = spec["TaskTemplate"]["ContainerSpec"]
    # Docker's client shortens the name of an image that it does not change.
    container["Image"] = container["Image"].removeprefix("docker.io/library/")
    container.get("Env", []).sort()
    for field in ("Secrets", "Configs", "Mounts"):
        container.get(field, []).sort(key=str)
    ports = (spec.get("EndpointSpec") or {}).get("Ports", [])
    ports.sort(key=str)
    return flat(pruned(spec))


def flat(value: Any, path: str = "") -> dict[str, Any]:
    """Write a tree as paths and leaves, which differ readably."""
    if isinstance(value, dict):
        parts = [flat(item, f"{path}.{key}") for key, item in value.items()]
    elif isinstance(value, list):
        parts = [flat(item, f"{path}[{at}]") for at, item in enumerate(value)]
    else:
        return {path: value}
    return {key: item for part in parts for key, item in part.items()}


@pytest.mark.parametrize("flags", CREATE)
def test_creates_what_docker_creates(
    flags: str, swarm: Callable[..., Any], docker: Callable[[str], Any], engine: Any
) -> None:
    """`service create` sends the same spec, zeros that mean something included."""
    theirs = docker(f"service create -d {flags}")
    assert theirs.returncode == 0, theirs.stderr
    expected = engine.posted("/services/create").json()
    engine.requests.clear()
    mine = swarm("service", "create", "-d", *shlex.split(flags))
    assert mine.code == 0, mine.err
    actual = engine.posted("/services/create").json()
    assert normalised(expected) == normalised(actual)
    for policy in ("UpdateConfig", "RollbackConfig"):
        assert expected.get(policy) == actual.get(policy)
    assert expected["Mode"] == actual["Mode"]
    assert (
        expected["TaskTemplate"]["ContainerSpec"]["Init"]
        == actual["TaskTemplate"]["ContainerSpec"]["Init"]
    )


@pytest.mark.parametrize("flags", UPDATE)
def test_updates_as_docker_updates(
    flags: str, swarm: Callable[..., Any], docker: Callable[[str], Any], engine: Any
) -> None:
    """`service update` sends the same spec and asks for the same version."""
    theirs = docker(f"service update -d {flags} web2")
    assert theirs.returncode == 0, theirs.stderr
    expected = engine.posted("/services/.*/update")
    engine.requests.clear()
    mine = swarm("service", "update", "-d", *shlex.split(flags), "web2")
    assert mine.code == 0, mine.err
    actual = engine.posted("/services/.*/update")
    assert normalised(expected.json()) == normalised(actual.json())
    assert expected.query["version"] == actual.query["version"]
    assert expected.query["registryAuthFrom"] == actual.query["registryAuthFrom"]


@pytest.mark.parametrize(
    "line",
    [
        "network connect front c1",
        "network connect --alias a --alias b --driver-opt k=v --ip 10.0.0.5 --ip6 fd00::5 front c1",
        "network disconnect -f front c1",
    ],
)
def test_connects_as_docker_connects(
    line: str, swarm: Callable[..., Any], docker: Callable[[str], Any], engine: Any
) -> None:
    """A single container joins and leaves a network by the same request."""
    path = f"/networks/front/{line.split()[1]}"
    assert docker(line).returncode == 0
    expected = engine.posted(path).json()
    engine.requests.clear()
    mine = swarm(*shlex.split(line))
    assert (mine.code, mine.out) == (0, "")
    assert pruned(expected) == pruned(engine.posted(path).json())


DEPLOY_PATH = "/stacks/v1/app/deploy"
STACK = """
version: "3.8"
services: {{web: {{image: "{image}"}}}}
networks: {{default: {{external: true, name: front}}}}
"""
HELPER = """#!/bin/sh
read -r registry
case $registry in
reg.example) echo '{"Username": "h", "Secret": "s3"}' ;;
*index.docker.io*) echo '{"Username": "<token>", "Secret": "t2"}' ;;
*) echo "credentials not found in native keychain"; exit 1 ;;
esac
"""


@pytest.fixture(
    params=[
        {"auths": {"reg.example": {"auth": "dTpw"}, "https://index.docker.io/v1/": {}}},
        {"auths": {"https://index.docker.io/v1/": {"auth": "dTpw", "identitytoken": "t1"}}},
        {"auths": {"https://reg.example/v2/": {"auth": "dTpw"}}},
        {"auths": {"reg.example": {}}, "credHelpers": {"reg.example": "test"}},
        {"auths": {"reg.example": {}}, "credsStore": "test"},
        {},
    ],
    ids=["password", "token", "address", "helper", "store", "logged-out"],
)
def login(swarm: object, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, request: Any) -> Path:
    """What `docker login` has left, in a directory that both clients take for the user's."""
    del swarm  # It has its own environment, which this one changes.
    (tmp_path / "config.json").write_text(json.dumps(request.param))
    helper = tmp_path / "docker-credential-test"
    helper.write_text(HELPER)
    helper.chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path))
    return tmp_path


@pytest.mark.parametrize("image", ["reg.example/web:1", "web:1", "other.example:5000/web:1"])
def test_sends_the_credentials_that_docker_sends(
    swarm: Callable[..., Any], docker: Callable[[str], Any], engine: Any, login: Path, image: str
) -> None:
    """To create and update services and to deploy stacks, wherever `docker login` keeps them."""
    (login / "stack.yml").write_text(STACK.format(image=image))

    def sent(path: str) -> dict[str, str]:
        if any(request.path == DEPLOY_PATH for request in engine.requests):
            header = engine.posted(DEPLOY_PATH).json()["Services"][-1]["RegistryAuth"]
        else:
            header = engine.posted(path).headers["X-Registry-Auth"]
        engine.requests.clear()
        found = json.loads(base64.urlsafe_b64decode(header))
        names = ("username", "password", "identitytoken")
        return {name: found[name] for name in names if found.get(name)}

    for line, path in (
        (f"service create -d --with-registry-auth {image}", "/services/create"),
        (f"service update -d --with-registry-auth --image {image} web2", "/services/.*/update"),
        (f"stack deploy --with-registry-auth -c {login}/stack.yml app", "/services/create"),
    ):
        theirs = docker(line)
        assert theirs.returncode == 0, theirs.stderr
        expected = sent(path)
        mine = swarm(*shlex.split(line))
        assert mine.code == 0, mine.err
        assert expected == sent(path)


PAIR = """
version: "3.8"
services: {one: {image: "reg.example/web:1"}, two: {image: "reg.example/web:1"}}
networks: {default: {external: true, name: front}}
"""


def test_a_deployment_asks_once_for_the_digest_of_an_image(
    swarm: Callable[..., Any], engine: Any, tmp_path: Path
) -> None:
    """So that all of its services run the same version, though another is pushed meanwhile."""
    digests = [f"sha256:{digit * 64}" for digit in "12"]

    def answer(_request: object) -> Reply:
        return Reply({"Descriptor": {"digest": digests.pop(0)}, "Platforms": []})

    engine.routes["GET /distribution/reg.example/web:1/json"] = answer
    (tmp_path / "stack.yml").write_text(PAIR)

    assert swarm("stack", "deploy", "-c", f"{tmp_path}/stack.yml", "app").code == 0

    created = [service["Spec"] for service in engine.posted(DEPLOY_PATH).json()["Services"]]
    images = [one["TaskTemplate"]["ContainerSpec"]["Image"] for one in created]
    assert images == [f"reg.example/web:1@sha256:{'1' * 64}"] * 2


@pytest.mark.parametrize(
    "line",
    [
        "ca --rotate -d --cert-expiry 5h",
        "ca --rotate -d --ca-cert ROOT --ca-key ROOT",
        "ca --rotate -d --ca-key ROOT",
        "ca --rotate -d --ca-cert ROOT --external-ca protocol=cfssl,url=https://x,a=b",
        "update --cert-expiry 5h --external-ca protocol=cfssl,url=https://x,cacert=ROOT",
    ],
)
def test_changes_the_root_as_docker_changes_it(
    line: str, swarm: Callable[..., Any], docker: Callable[[str], Any], engine: Any
) -> None:
    """`ca` and `update` ask the same of the daemon."""
    line = line.replace("ROOT", str(Path(__file__).parents[1] / "engine" / "root.pem"))
    theirs = docker(f"swarm {line}")
    assert theirs.returncode == 0, theirs.stderr
    expected = engine.posted("/swarm/update").json()
    engine.requests.clear()
    mine = swarm(*shlex.split(line))
    assert mine.code == 0, mine.err
    assert pruned(expected) == pruned(engine.posted("/swarm/update").json())


@pytest.mark.parametrize(
    "line",
    [
        "init --advertise-addr 10.0.0.1 --task-history-limit 3 --default-addr-pool 10.20.0.0/16",
        "init --autolock --availability drain --cert-expiry 48h --dispatcher-heartbeat 10s",
        "init --listen-addr 10.0.0.1 --data-path-port 7777 --force-new-cluster",
        "init --snapshot-interval 5 --max-snapshots 2 --default-addr-pool-mask-length 26",
    ],
)
def test_forms_the_swarm_that_docker_forms(
    line: str, swarm: Callable[..., Any], docker: Callable[[str], Any], engine: Any
) -> None:
    """`init` asks the same of the daemon."""
    assert docker(f"swarm {line}").returncode == 0
    expected = engine.posted("/swarm/init").json()
    engine.requests.clear()
    assert swarm(*shlex.split(line)).code == 0
    assert pruned(expected) == pruned(engine.posted("/swarm/init").json())


def test_a_stack_asks_registries_once(
    swarm: Callable[..., Any], engine: Any, tmp_path: Path
) -> None:
    """For each image, and no more of a registry that is away: that would take 5 s each time."""

    def answer(request: Any) -> Reply:
        if "away" in request.path:
            return Reply({"message": "cannot reach the registry"}, 503)
        return Reply({"Descriptor": {"digest": f"sha256:{'1' * 64}"}})

    engine.routes["GET /distribution/.*"] = answer
    images = ("web:1", "web:1", "db:1", "away.example/a:1", "away.example/b:1")
    services = ", ".join(f"s{i}: {{image: '{image}'}}" for i, image in enumerate(images))
    networks = "{default: {external: true, name: front}}"
    (tmp_path / "stack.yml").write_text(f"networks: {networks}\nservices: {{{services}}}")

    done = swarm("stack", "deploy", "-c", str(tmp_path / "stack.yml"), "app")

    assert done.code == 0, done.err
    asked = [one.path for one in engine.requests if one.path.startswith("/distribution/")]
    assert sorted(asked) == [
        f"/distribution/{image}/json" for image in ("away.example/a:1", "db:1", "web:1")
    ]
    created = [service["Spec"] for service in engine.posted(DEPLOY_PATH).json()["Services"]]
    pinned = [one["TaskTemplate"]["ContainerSpec"]["Image"].partition("@")[2] for one in created]
    assert [bool(digest) for digest in pinned] == [True, True, True, False, False]


WHOLE = """
version: "3.13"
services:
  web:
    image: web
    command: httpd -f
    environment: {A: 1, B: "x y", C: }
    ports: ["8095:80/udp", {target: 81, published: 8096, mode: host, protocol: tcp}]
    networks: {back: {aliases: [w]}, default: }
    volumes: ["data:/d:ro", "/etc:/e:ro,rslave", {type: tmpfs, target: /t, tmpfs: {size: 10}},
      {type: volume, source: data, target: /s, volume: {nocopy: true, subpath: x/y}}, /anonymous]
    secrets: [{source: key, uid: "7"}]
    configs: [{source: text, target: /c, mode: 0400}]
    healthcheck: {test: "true", interval: 2s, retries: 3}
    logging: {driver: json-file, options: {max-size: 1m}}
    labels: {a: b}
    stop_grace_period: 1s
    ulimits: {nofile: 1000, nproc: {soft: 1, hard: 2}}
    sysctls: {net.core.somaxconn: 1024}
    deploy:
      replicas: 2
      labels: {x: y}
      update_config: {parallelism: 2, order: start-first, delay: 1s, monitor: 2s}
      rollback_config: {failure_action: pause, max_failure_ratio: 0.5}
      restart_policy: {condition: on-failure, delay: 2s, max_attempts: 3, window: 5s}
      resources:
        limits: {cpus: "0.5", memory: 64M, pids: 5}
        reservations: {memory: 8M, generic_resources: [{discrete_resource_spec: {kind: g}}]}
      placement:
        constraints: ["node.role == manager"]
        preferences: [{spread: node.id}]
        max_replicas_per_node: 3
  db:
    image: reg.example/db:1
    entrypoint: [a, b]
    restart: "on-failure:4"
    cap_add: [NET_ADMIN]
    cap_drop: [ALL]
    dns: 1.1.1.1
    dns_search: [x.example]
    extra_hosts: ["a:1.2.3.4"]
    stop_signal: TERM
    init: true
    tty: true
    read_only: true
    stdin_open: true
    hostname: "{{.Node.Hostname}}"
    user: "5"
    working_dir: /w
    deploy: {mode: global, endpoint_mode: dnsrr}
networks:
  back: {attachable: true, ipam: {driver: x, config: [{subnet: 10.1.0.0/24}]}, labels: {a: b}}
volumes: {data: {labels: {q: r}, driver: d, driver_opts: {o: p}}}
secrets: {key: {file: stack.yml, labels: {a: b}}}
configs: {text: {file: stack.yml, template_driver: golang}}
"""


DEPENDENCIES = ".Labels.swarm.depends.on"
CORPUS = Path(__file__).parents[2] / "conformance" / "stacks"


def made_of(requests: list[Any], kind: str) -> list[Any]:
    """Return the secrets or configs that were created."""
    names = [one.json()["Name"] for one in requests if one.path == f"/{kind}/create"]
    return [{"ID": "n", "Version": {"Index": 1}, "Spec": {"Name": name}} for name in names]


@pytest.mark.parametrize(
    ("text", "resolve"),
    [
        (WHOLE, "never"),
        (WHOLE, "always"),
        *(((CORPUS / f"{name}.yml").read_text(), "never") for name in ("shop", "watch")),
    ],
)
def test_a_stack_is_what_docker_makes_of_it(
    text: str,
    resolve: str,
    *,
    swarm: Callable[..., Any],
    docker: Callable[[str], Any],
    engine: Any,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """All specs are the same, so that no task restarts when the clients take turns."""
    monkeypatch.setenv("TAG", "7")
    path = tmp_path / "stack.yml"
    path.write_text(text)
    (tmp_path / "vars").write_text("A=1\nTAG\n")
    for kind in ("networks", "secrets", "configs"):
        engine.routes[f"POST /{kind}/create"] = lambda _request: Reply({"Id": "n", "ID": "n"}, 201)
    for kind in ("secrets", "configs"):
        engine.routes[f"GET /{kind}/[^/]+"] = lambda _request: Reply({"message": "none"}, 404)
        engine.routes[f"GET /{kind}"] = lambda _request, kind=kind: Reply(
            made_of(engine.requests, kind)
        )
    engine.routes["GET /distribution/.*"] = lambda _request: Reply(
        {
            "Descriptor": {"digest": f"sha256:{'1' * 64}"},
            "Platforms": [{"architecture": "amd64", "os": "linux"}],
        }
    )
    line = f"stack deploy --resolve-image {resolve} -c {path} app"

    def created() -> dict[str, Any]:
        found = {}
        for request in engine.requests:
            if request.method == "POST":
                body = flat(pruned(request.json()))
                found[request.path, body[".Name"]] = body
        engine.requests.clear()
        return found

    theirs = docker(f"{line} --detach")
    assert theirs.returncode == 0, theirs.stderr
    expected = created()
    assert {path for path, _ in expected} >= {"/networks/create", "/services/create"}
    mine = swarm(*shlex.split(line))
    assert mine.code == 0, mine.err
    deployment = engine.posted(DEPLOY_PATH).json()
    deployment["Services"] = [service["Spec"] for service in deployment["Services"]]
    made = {
        (f"/{kind.lower()}/create", spec["Name"]): flat(pruned(spec))
        for kind in ("Networks", "Secrets", "Configs", "Services")
        for spec in deployment[kind]
    }
    differing = {
        f"{name}{field}": (theirs.get(field), made.get(name, {}).get(field))
        for name, theirs in expected.items()
        for field in sorted(theirs.keys() | made.get(name, {}).keys())
        # Docker's client ignores `depends_on`, and our leader looks the IDs up.
        if not field.endswith(("SecretID", "ConfigID"))
        if theirs.get(field) != made.get(name, {}).get(field) and field != DEPENDENCIES
    }
    assert differing == {}
