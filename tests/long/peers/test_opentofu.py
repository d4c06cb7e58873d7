"""OpenTofu's Docker provider creates, updates and destroys the same site on Swarm and on Docker.

Both programs come from conda-forge. OpenTofu runs in the host's network namespace, where its only
registry of images is the test's, and takes the provider from a directory.
"""

import json
import os
import shutil
import signal
import subprocess
from pathlib import Path
from typing import NamedTuple

import pytest

from lab.image import make_rootfs_tar
from lab.lab import Lab
from tests.long.machines.environments import conda_program
from tests.support import needs
from tests.support.labnames import own_name
from tests.support.mockregistry import MockRegistry, layer, listener_in

SITE = Path(__file__).with_name("scenarios") / "site.tf"
RELEASES = (1, 2)
IDLE = ["sh", "-c", "trap 'exit 0' TERM; sleep 999 & wait"]
# Swarm always shows a network's gateway, since scripts read it.
GATEWAY_CHANGES = {
    "docker_network.subnet_only: ['delete', 'create']",
    "docker_network.subnet_only.ipam_config.0.gateway",
}


class Outcome(NamedTuple):
    """By release, what a second plan would change and what containers see; what is left at last."""

    changes: dict
    seen: dict
    left: set


def run(*command, **options):
    """Return the output of a command that has to succeed."""
    done = subprocess.run(
        command, capture_output=True, text=True, timeout=600, check=False, **options
    )
    assert done.returncode == 0, done.stdout[-1000:] + done.stderr
    return done.stdout


def prepare_tofu(host, folder):
    """Write the project, and return a function that runs `tofu` in it."""
    program = conda_program("tofu", package="opentofu")
    prefix = program.parents[1]
    if not (prefix / "plugins").exists():
        install = ("micromamba", "install", "-qy", "-p", prefix, "-c", "conda-forge")
        run(*install, "terraform-provider-docker")
    shutil.copy(SITE, folder)
    (folder / "context").mkdir()
    (folder / "context/Dockerfile").write_text("ARG BASE\nFROM $BASE\nRUN cp /tag /built\n")
    mirror = f'filesystem_mirror {{ path = "{prefix}/plugins" }}'
    (folder / ".tofurc").write_text(f"provider_installation {{\n{mirror}\n}}\n")
    env = {"PATH": os.environ["PATH"], "HOME": str(folder), "DOCKER_HOST": f"unix://{host.socket}"}
    command = ("nsenter", "-t", str(host.init_pid), "--net", program)
    return lambda verb, *words: run(*command, verb, "-no-color", *words, cwd=folder, env=env)


def flatten(path, value):
    """Yield the path and the value of each attribute that is set."""
    if isinstance(value, dict | list):
        for key, member in value.items() if isinstance(value, dict) else enumerate(value):
            yield from flatten(f"{path}.{key}", member)
    elif value:
        yield path, value


def list_changes(plan):
    """Return a plan's actions, and the attributes that cause them with their values."""
    found = {}
    for resource in plan["resource_changes"]:
        name, change = resource["address"], resource["change"]
        if change["actions"] != ["no-op"]:
            found[f"{name}: {change['actions']}"] = change.get("replace_paths")
            before, after, unknown = (
                dict(flatten(name, change[key])) for key in ("before", "after", "after_unknown")
            )
            for path in before.keys() | after.keys():
                is_known = not any(f"{path}.".startswith(f"{key}.") for key in unknown)
                if is_known and before.get(path) != after.get(path):
                    found[path] = before.get(path), after.get(path)
    return found


def read_site(host):
    """Return the files that the site's containers were given, and a limit that is updated."""
    docker = (needs.program("docker"), "-H", f"unix://{host.socket}")
    tasks = run(*docker, "ps", "-q", "--filter=label=com.docker.swarm.service.name=shop").split()
    return [
        run(*docker, "exec", tasks[0], "cat", "/run/secrets/password", "index.html", "/tag"),
        run(*docker, "exec", "plain", "cat", "/built"),
        run(*docker, "exec", "rich", "cat", "/etc/app/settings"),
        int(run(*docker, "inspect", "--format={{.HostConfig.Memory}}", "rich")) >> 20,
    ]


def list_objects(host):
    """Return the names of an engine's objects, without the containers of tasks."""
    docker = (needs.program("docker"), "-H", f"unix://{host.socket}")
    kinds = ("service", "secret", "config", "network", "volume")
    lists = (
        *((kind, "ls", "--format={{.Name}}") for kind in kinds),
        ("ps", "--all", "--filter=is-task=false", "--format={{.Names}}"),
        ("images", "--filter=dangling=false", "--format={{.Repository}}:{{.Tag}}"),
    )
    return {name for command in lists for name in run(*docker, *command).split()}


def run_life_cycle(host, folder):
    """Apply each release and plan it again, then destroy the site."""
    tofu, registry = prepare_tofu(host, folder), MockRegistry()
    make_rootfs_tar(rootfs := folder / "rootfs.tar")
    for tag in (*map(str, RELEASES), "tool"):
        registry.image(tag, [rootfs.read_bytes(), layer({"tag": tag.encode()})], {"Cmd": IDLE})
    changes, seen, before = {}, {}, list_objects(host)
    with registry.serving(listener_in(host, 5000)):
        tofu("init")
        for release in RELEASES:
            (folder / "terraform.tfvars").write_text(f"release = {release}\n")
            applied = tofu("apply", "-auto-approve")
            for kind in ("container", "service") if seen else ():
                assert f"docker_{kind}.rich: Modifications complete" in applied, "updated in place"
            seen[release] = [*read_site(host), "migrated" in tofu("output", "job")]
            (folder / f"plan-{release}.txt").write_text(tofu("plan", "-out=plan"))
            changes[release] = list_changes(json.loads(tofu("show", "-json", "plan")))
        tofu("destroy", "-auto-approve")
    return Outcome(changes, seen, list_objects(host) - before)


@pytest.fixture(scope="module")
def docker(make_docker):
    """A dockerd in swarm mode."""
    return make_docker(1, 0, pulls=True)[0]


@pytest.fixture(scope="module")
def theirs(docker, tmp_path_factory):
    """The outcome on Docker in swarm mode."""
    return run_life_cycle(docker.host, tmp_path_factory.mktemp("docker"))


@pytest.fixture(scope="module")
def ours(tmp_path_factory):
    """The outcome on Swarm."""
    needs.root()
    lab = Lab(own_name("tofu"))
    lab.up(1, 0)
    try:
        return run_life_cycle(lab.host("m1"), tmp_path_factory.mktemp("swarm"))
    finally:
        lab.down()


@pytest.mark.parametrize("release", RELEASES)
def test_containers_get_what_was_applied(ours, release):
    """Secrets, configs, pulled and built images, uploads, limits, and the output of a job."""
    files = f"password {release}\npage {release}\n{release}"
    assert ours.seen[release] == [files, str(release), "uploaded\n", 64 * release, True]


@pytest.mark.parametrize("release", RELEASES)
def test_second_plan_shows_no_more_than_with_docker(ours, theirs, release):
    """The provider plans some changes for ever, also with Docker."""
    changes = ours.changes[release]
    assert changes.keys() - theirs.changes[release].keys() == GATEWAY_CHANGES, changes


def test_docker_adds_the_gateway_at_its_next_start(docker):
    """So its users get `GATEWAY_CHANGES` too, but later."""
    docker.docker("network", "create", "--subnet=172.31.0.0/24", "late")
    docker.kill(signal.SIGTERM)
    docker.start()
    assert '"Gateway": "172.31.0.1"' in docker.docker("network", "inspect", "late")


def test_destroy_leaves_only_the_kept_images(ours):
    """They have `keep_locally`."""
    assert ours.left == {f"127.0.0.1:5000/web:{release}" for release in RELEASES}
