"""Every build client against one manager and one worker, with no variable set."""

import base64
import contextlib
import io
import json
import os
import re
import shutil
import signal
import subprocess
import sys
import tarfile
from pathlib import Path

import docker
import pytest

from tests.long.machines.environments import conda_program
from tests.support import needs
from tests.support.registries import PASSWORD, USER, serving

pytestmark = pytest.mark.long

SWARM = str(Path(sys.executable).with_name("swarm"))
PLUGINS = {"buildx": "0.34", "compose": "2.40"}
ALL = pytest.mark.parametrize("client", ["swarm", "buildx", "classic"])
WITH_SESSION = pytest.mark.parametrize("client", ["swarm", "buildx"])


class Clients:
    """The clients of one manager. Only `buildx` and `compose` have plugins."""

    def __init__(self, cluster, directory):
        self.cluster = cluster
        self.socket = f"unix://{cluster.host('m1').socket}"
        self.configs = {name: directory / name for name in ("plain", "buildx", "compose")}
        # Before version 23, Docker's client speaks to BuildKit by itself.
        self.is_old = "version 20." in cluster.docker("m1", "--version").stdout

    def _install_plugin(self, name):
        plugin = self.configs[name] / "cli-plugins" / f"docker-{name}"
        if not plugin.exists():
            if shutil.which("micromamba") is None:
                pytest.skip(f"{name} comes from conda-forge, and micromamba is not installed")
            plugin.parent.mkdir(parents=True)
            plugin.symlink_to(conda_program(plugin.name, PLUGINS[name]))

    def command(self, client, *arguments):
        """Return a command line and its environment."""
        if client in PLUGINS:
            self._install_plugin(client)
        program = SWARM if client == "swarm" else needs.program("docker")
        config = self.configs.get(client, self.configs["plain"])
        environment = {**os.environ, "DOCKER_HOST": self.socket, "DOCKER_CONFIG": str(config)}
        if self.is_old and client == "classic":
            environment["DOCKER_BUILDKIT"] = "0"
        if self.is_old and client == "buildx" and arguments[0] == "build":
            arguments = ("buildx", *arguments)
        return [program, *map(str, arguments)], environment

    def run(self, client, *arguments, data=b"", fails=False, variables=()):
        """Run a client; return both outputs."""
        command, environment = self.command(client, *arguments)
        done = subprocess.run(
            command,
            env=environment | dict(variables),
            input=data,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            timeout=120,
            check=False,
        )
        output = done.stdout.decode(errors="replace")
        assert (done.returncode != 0) == fails, output
        return output

    def build(self, client, *arguments, **more):
        """Run `build`."""
        return self.run(client, "build", *arguments, **more)

    def shell(self, image, script, host="m1"):
        """Return the output of a script in an image."""
        run = ("run", "--rm", "--network", "none", image, "sh", "-c", script)
        return self.cluster.docker(host, *run).stdout

    def inspect(self, image, host="m1"):
        """Return an image's description."""
        return self.cluster.api(host, "GET", f"/images/{image}/json")


@pytest.fixture(scope="module")
def clients(make_cluster, rootfs, tmp_path_factory):
    """A manager and a worker with the image `bb:1`."""
    cluster = make_cluster("bc", 1, 1, is_formed=True)
    cluster.docker("m1", "swarm", "update", "--dispatcher-heartbeat", "20s")
    for host in ("m1", "w1"):
        cluster.docker(host, "import", str(rootfs), "bb:1")
    return Clients(cluster, tmp_path_factory.mktemp("clients"))


def write(directory, files):
    """Create files by their relative paths, and return the directory."""
    for name, content in files.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text(content)
    return directory


def archive_of(files, mode="w:gz"):
    """Return a tar archive with some texts."""
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode=mode) as archive:
        for name, content in files.items():
            member = tarfile.TarInfo(name)
            member.size = len(content)
            archive.addfile(member, io.BytesIO(content.encode()))
    return buffer.getvalue()


def check_build(clients, client, tmp_path):
    """Build with the usual flags, change the context, and build again."""
    dockerfile = (
        "FROM bb:1 AS app\nARG WORD\nCOPY . /app\nRUN echo said $WORD | tee /said\n"
        "FROM bb:1\nRUN false\n"
    )
    files = {"Dockerfile": dockerfile, "a": "1", "gone/b": "", "logs/x": "", "logs/keep": ""}
    context = write(tmp_path / "app", files | {".dockerignore": "logs\n!logs/keep\n.d*\nD*\n"})
    (context / "link").symlink_to("/etc/passwd")
    (context / "a").chmod(0o4751)
    tag, iidfile = f"{client}:1", tmp_path / "id"
    flags = ("-t", tag, "--target", "app", "--build-arg", f"WORD={client}", "--label", "k=v")
    assert f"said {client}" in clients.build(client, *flags, "--iidfile", iidfile, context)
    image = clients.inspect(tag)
    assert (image["Id"], image["Config"]["Labels"]) == (iidfile.read_text(), {"k": "v"})
    listing = "cd /app; echo $(find . | sort) $(readlink link) $(stat -c %a:%u a) $(cat a)"
    expected = ". ./a ./gone ./gone/b ./link ./logs ./logs/keep /etc/passwd 4751:0 1\n"
    assert clients.shell(tag, listing) == expected
    assert clients.build(client, "-q", *flags, context).splitlines()[-1] == image["Id"]
    (context / "gone/b").unlink()
    (context / "gone").rmdir()
    write(context, {"a": "2", "gone": ""})
    output = clients.build(client, *flags, context)
    assert clients.shell(tag, "cat /app/a; test -f /app/gone") == "2"
    return output


@pytest.mark.capability("swarm build")
def test_swarm_build_sends_only_changed_files(clients, tmp_path):
    """The output also says that the image has entered the cluster's store."""
    output = check_build(clients, "swarm", tmp_path)
    assert "transferred 2 of 5 files" in output
    assert "cluster" in output.splitlines()[-1]


@pytest.mark.capability("docker buildx build")
def test_buildx_sends_only_changed_files(clients, tmp_path):
    """`docker build` with the plugin."""
    assert "transferred 2 of 5 files" in check_build(clients, "buildx", tmp_path)


@WITH_SESSION
def test_fixed_and_distant_times_do_not_hide_a_content(clients, client, tmp_path):
    """Two projects have one directory name, and a file with the same size and time."""
    times = (10**9, 10**9, 10**10, 10**9 + 0.5, 10**9 + 0.5)
    for project, seconds in zip("12345", times, strict=True):
        dockerfile = "FROM bb:1\nCOPY f /\nRUN echo has $(cat /f)\n"
        folder = write(tmp_path / project / "app", {"Dockerfile": dockerfile, "f": project})
        os.utime(folder / "f", (seconds, seconds))
        assert f"has {project}" in clients.build(client, "--no-cache", folder)
    for project in "45":
        output = clients.build(client, "-t", f"project{project}", tmp_path / project / "app")
        assert clients.shell(f"project{project}", "cat /f") == project, output


def test_docker_build_without_buildx_has_the_classic_output(clients, tmp_path):
    """Scripts match on these lines."""
    lines = check_build(clients, "classic", tmp_path).splitlines()
    assert any(line.startswith("Step ") and line.endswith(" : COPY . /app") for line in lines)
    short_id = clients.inspect("classic:1")["Id"][7:19]
    assert lines[-2:] == [f"Successfully built {short_id}", "Successfully tagged classic:1"]
    dockerfile = "FROM bb:1\nENV NEW=1\nARG A\nLABEL a=b\n"
    context = write(tmp_path / "metadata", {"Dockerfile": dockerfile})
    for value, cached in (("1", 0), ("1", 3), ("2", 1)):
        output = clients.build("classic", "-t", "plain", "--build-arg", f"A={value}", context)
        assert output.count("Using cache") == cached
        assert output.endswith("Successfully tagged plain:latest\n")


@ALL
def test_a_failure_names_its_line_and_output(clients, client, tmp_path):
    """Clients with a session also print the lines of the file."""
    write(tmp_path, {"Dockerfile": "FROM bb:1\n\nRUN echo $((6 * 7))nd; exit 3\n"})
    output = clients.build(client, tmp_path, fails=True)
    assert "Dockerfile:3" in output
    assert "42nd" in output
    assert client == "classic" or "3 | >>> RUN echo" in output


@ALL
def test_context_and_dockerfile_from_standard_input(clients, client, tmp_path):
    """An archive, a Dockerfile alone, and a Dockerfile for a directory."""
    dockerfile = "FROM bb:1\nCOPY f /\nRUN echo from $(cat /f)\n"
    archive = archive_of({"sub/Other": dockerfile, "f": f"{client}-archive"})
    assert f"from {client}-archive" in clients.build(client, "-f", "sub/Other", "-", data=archive)
    write(tmp_path, {"f": f"{client}-folder"})
    output = clients.build(client, "-f", "-", tmp_path, data=dockerfile.encode())
    assert f"from {client}-folder" in output
    alone = f"FROM bb:1\nRUN echo {client}$((1 + 1))\n".encode()
    assert f"{client}2" in clients.build(client, "-", data=alone)


@pytest.fixture(scope="module")
def site(clients, tmp_path_factory, eventually):
    """The URL of a server on the manager's host with an archive, a Dockerfile and a repository."""
    files = {"Dockerfile": "FROM bb:1\nCOPY f /\nRUN echo from $(cat /f)\n", "f": "afar"}
    files["docker-bake.json"] = json.dumps({"target": {"default": {"tags": ["from-git:1"]}}})
    root, source = tmp_path_factory.mktemp("site"), write(tmp_path_factory.mktemp("git"), files)
    (root / "context.tar.gz").write_bytes(archive_of(files))
    (root / "policy.tar.gz").write_bytes(archive_of(files | {"Dockerfile.rego": ""}))
    write(root, {"Dockerfile": "FROM bb:1\nRUN echo from a$(echo far)\n"})
    script = "git init -q && git add . && git -c user.name=a -c user.email=a@b commit -qm a"
    subprocess.run(["sh", "-c", script], cwd=source, check=True)
    subprocess.run(["git", "clone", "-q", "--bare", source, root / "app.git"], check=True)
    network = ("nsenter", "-t", str(clients.cluster.host("m1").init_pid), "--net")
    commands = {
        8099: (sys.executable, "-m", "http.server", "-b", "127.0.0.1", "-d", root, "8099"),
        9418: ("git", "daemon", "--listen=127.0.0.1", "--export-all", f"--base-path={root}"),
    }
    with contextlib.ExitStack() as stack:
        for port, command in commands.items():
            server = subprocess.Popen(
                [*network, *command], stderr=subprocess.DEVNULL, start_new_session=True
            )
            stack.enter_context(server)
            stack.callback(os.killpg, server.pid, signal.SIGTERM)
            eventually(
                lambda p=port: f":{p} " in clients.cluster.host("m1").exec("ss", "-ltn").stdout
            )
        yield "http://127.0.0.1:8099"


@WITH_SESSION
def test_remote_contexts(clients, client, site):
    """The node fetches them."""
    for url in (f"{site}/context.tar.gz", f"{site}/Dockerfile", "git://127.0.0.1/app.git"):
        assert "from afar" in clients.build(client, "--no-cache", url)
    assert "404" in clients.build(client, f"{site}/none", fails=True)
    keep = ("--build-arg", "BUILDKIT_CONTEXT_KEEP_GIT_DIR=1", "-f", "-")
    text = b"FROM bb:1\nCOPY .git/HEAD /\n"
    clients.build(client, *keep, "git://127.0.0.1/app.git?submodules=false&mtime=commit", data=text)
    if client == "buildx":
        assert "source policy" in clients.build(client, f"{site}/policy.tar.gz", fails=True)


@WITH_SESSION
def test_secrets_agents_and_named_contexts(clients, client, tmp_path):
    """The step lists the agent's keys with this machine's ssh-add."""
    program = needs.program("ssh-add")
    libraries = subprocess.run(["ldd", program], capture_output=True, text=True, check=True).stdout
    (tmp_path / "tools").mkdir()
    for path in (program, *re.findall(r"(/\S+) \(", libraries)):
        shutil.copy(path, tmp_path / "tools")
    key = tmp_path / "key"
    subprocess.run(["ssh-keygen", "-qt", "ed25519", "-N", "", "-f", key], check=True)
    dockerfile = (
        "FROM base\nCOPY --from=other link/x /x\nCOPY . /app\n"
        "RUN --mount=type=secret,id=a --mount=type=secret,id=b --mount=type=secret,id=none "
        "--mount=type=ssh,required --mount=from=tools,target=/t "
        "/t/ld-* --library-path /t /t/ssh-add -l && "
        "echo got $(cat /run/secrets/a /run/secrets/b /x) $(ls /app) $(grep -c given /etc/hosts)\n"
    )
    files = {"app/Dev": dockerfile, "app/Dev.dockerignore": "Dev*\n.*", "app/.dockerignore": "*"}
    write(tmp_path, files | {"app/kept": "", "other/real/x": "3", "secret": "1"})
    (tmp_path / "other/link").symlink_to("real")
    output = clients.build(
        *(client, "--no-cache", "-f", tmp_path / "app/Dev", "--ssh", f"default={key}"),
        *("--secret", f"id=a,src={tmp_path}/secret", "--secret", "id=b,env=SECOND"),
        *("--build-context", f"other={tmp_path}/other", "--add-host", "given:host-gateway"),
        *("--build-context", f"tools={tmp_path}/tools"),
        *("--build-context", "base=docker-image://bb:1", tmp_path / "app"),
        variables={"SECOND": "2"},
    )
    listed = subprocess.run(["ssh-keygen", "-lf", key], capture_output=True, text=True, check=True)
    assert listed.stdout.split()[1] in output
    assert "got 123 kept 1" in output


def test_credentials_reach_a_registry(clients, tmp_path, eventually):
    """Two clients push, and each pulls its base image."""
    address, host = "127.0.0.1:5000", clients.cluster.host("m1")
    command = serving(tmp_path / "registry", address, is_locked=True)
    pair = base64.b64encode(f"{USER}:{PASSWORD}".encode()).decode()
    context = write(tmp_path / "app", {"Dockerfile": "ARG BASE=bb:1\nFROM $BASE\nCOPY . /\n"})
    network = ("nsenter", "-t", str(host.init_pid), "--net")
    quiet = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
    with subprocess.Popen([*network, *command], **quiet) as registry:
        try:
            eventually(lambda: ":5000 " in host.exec("ss", "-ltn").stdout)
            clients.build("swarm", "--push", "-t", f"{address}/none", context, fails=True)
            for config in clients.configs.values():
                write(config, {"config.json": json.dumps({"auths": {address: {"auth": pair}}})})
            for client in ("swarm", "buildx"):
                clients.build(client, "--push", "--load", "-t", f"{address}/{client}", context)
                clients.run("swarm", "image", "rm", f"{address}/{client}")
            for client, base in (("swarm", "buildx"), ("buildx", "swarm"), ("classic", "swarm")):
                clients.build(client, "--pull", "--build-arg", f"BASE={address}/{base}", context)
        finally:
            registry.terminate()


@WITH_SESSION
def test_files_are_exported(clients, client, tmp_path):
    """As a directory and as an archive."""
    dockerfile = (
        "FROM bb:1 AS b\nRUN mkdir -p /o/d && seq 200000 > /o/d/f && ln -s /d/f /o/l\n"
        "FROM scratch\nCOPY --from=b /o /\n"
    )
    context, out = write(tmp_path / "app", {"Dockerfile": dockerfile}), tmp_path / "out"
    clients.build(client, "-o", out, context)
    assert (out / "d/f").read_text().split() == [str(n) for n in range(1, 200001)]
    assert (out / "l").readlink() == Path("/d/f")
    clients.build(client, "-o", f"type=tar,dest={out}.tar", context)
    with tarfile.open(f"{out}.tar") as archive:
        assert archive.getnames() == ["d", "d/f", "l"]
        assert archive.extractfile("d/f").read() == (out / "d/f").read_bytes()


@ALL
def test_an_interrupt_stops_the_step(clients, client, tmp_path, eventually):
    """Its process ends on the node."""
    write(tmp_path, {"Dockerfile": "FROM bb:1\nRUN sleep 98765\n"})

    def is_running():
        return "sleep 98765" in clients.cluster.host("m1").exec("ps", "-eo", "args").stdout

    command, environment = clients.command(client, "build", tmp_path)
    quiet = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
    with subprocess.Popen(command, env=environment, start_new_session=True, **quiet) as process:
        try:
            eventually(is_running)
            os.killpg(process.pid, signal.SIGINT)
            process.wait(60)
        finally:
            process.kill()
    assert process.returncode != 0
    eventually(lambda: not is_running())


def test_docker_py_builds(clients, site, tmp_path):
    """From a directory and a URL, and with an error for an archive that leaves the context."""
    write(tmp_path, {"Dockerfile": "FROM bb:1\nARG A\nRUN echo $A > /a\n"})
    with contextlib.closing(docker.DockerClient(clients.socket, version="auto")) as api:
        image, _ = api.images.build(path=str(tmp_path), tag="py:1", buildargs={"A": "b"}, gzip=True)
        assert image.tags == ["py:1"]
        assert clients.shell("py:1", "cat /a") == "b\n"
        large = {"A": "x" * 50000}
        api.images.build(path=str(tmp_path), buildargs=large)
        api.images.build(path=f"{site}/context.tar.gz", tag="py:2", quiet=True)
        assert clients.shell("py:2", "cat /f") == "afar"
        hostile = io.BytesIO(archive_of({"Dockerfile": "FROM bb:1", "../x": ""}))
        with pytest.raises(docker.errors.APIError, match="leads out of the context"):
            api.images.build(fileobj=hostile, custom_context=True)


def test_a_build_is_cancelled_by_its_id(clients):
    """Its output ends with the error."""
    path = clients.cluster.host("m1").socket
    with contextlib.closing(docker.APIClient(f"unix://{path}", version="auto")) as api:
        body = archive_of({"Dockerfile": "FROM bb:1\nRUN echo begun; sleep 98765\n"})
        lines = api.post(f"{api.base_url}/build?buildid=b", data=body, stream=True).iter_lines(1)
        assert {"stream": "begun\n"} in map(json.loads, filter(None, lines))
        assert api.post(f"{api.base_url}/build/cancel?id=b").status_code == 200
        assert json.loads(next(filter(None, lines)))["error"] == "the build was cancelled"
        assert list(filter(None, lines)) == []


def test_compose_builds_and_starts_without_buildx(clients, tmp_path):
    """Two services share their context."""
    services = {
        name: {
            "build": {"context": ".", "args": {"NAME": name}},
            "command": "cat /name /f",
            "network_mode": "none",
        }
        for name in ("one", "two")
    }
    dockerfile = "FROM bb:1\nARG NAME\nCOPY f /\nRUN echo -n $NAME > /name\n"
    files = {"compose.yml": json.dumps({"services": services}), "f": "!\n"}
    write(tmp_path, files | {"Dockerfile": dockerfile})
    project = ("compose", "compose", "-p", "shop", "-f", tmp_path / "compose.yml")
    output = clients.run(*project, "up", "--build")
    assert "one!" in output
    assert "two!" in output
    clients.run(*project, "down")


def test_bake_builds_one_target_on_another(clients, tmp_path):
    """The targets also share a session for their context."""
    targets = {
        "base": {"context": str(tmp_path), "dockerfile-inline": "FROM bb:1\nCOPY f /one\n"},
        "top": {
            "context": str(tmp_path),
            "dockerfile-inline": "FROM below\nCOPY f /two\n",
            "contexts": {"below": "target:base"},
            "tags": ["baked:1"],
        },
    }
    write(tmp_path, {"bake.json": json.dumps({"target": targets}), "f": "x"})
    bake = ("buildx", "bake", f"--allow=fs.read={tmp_path}", "-f", tmp_path / "bake.json", "top")
    clients.run("buildx", *bake)
    assert clients.shell("baked:1", "cat /one /two") == "xx"


def test_unsupported_features_are_named(clients, tmp_path):
    """Nothing is ignored silently."""
    write(tmp_path, {"Dockerfile": "FROM bb:1\n"})
    assert "--check or --call is not supported" in clients.build(
        "buildx", "--check", tmp_path, fails=True
    )
    assert "ignored memory" in clients.build("classic", "--memory", "1g", tmp_path)


def test_source_policies_judge_sources_by_name(clients, site, tmp_path):
    """Buildx's default policy stops nothing, and one that needs more than a name is an error."""
    dockerfile = (
        f"FROM bb:1\nCOPY Dockerfile /\nADD {site}/Dockerfile /a\nADD git://127.0.0.1/app.git /b\n"
    )
    write(tmp_path, {"Dockerfile": dockerfile})
    default = {"BUILDX_DEFAULT_POLICY": "1"}
    assert "default_policy" in clients.build("buildx", tmp_path, variables=default)
    clients.build("buildx", "git://127.0.0.1/app.git", variables=default)
    for rule, error in (
        ('input.image.repo == "other"', ""),
        ('input.image.repo == "bb"', '"docker-image://docker.io/library/bb:1" not allowed'),
        ('input.git.host == "127.0.0.1"', '"git://127.0.0.1/app.git" not allowed'),
        ('input.http.path == "/Dockerfile"', f'"{site}/Dockerfile" not allowed'),
        ('input.image.user == "root"', "by their names only"),
    ):
        policy = f"default allow := true\nallow := false if {rule}\n"
        write(
            tmp_path, {"Dockerfile.rego": f'package docker\n{policy}decision := {{"allow": allow}}'}
        )
        assert error in clients.build("buildx", tmp_path, fails=bool(error))


def test_bake_reads_its_definition_from_git(clients, site):
    """An error names its cause, though bake takes it for a missing file."""
    bake = ("buildx", "buildx", "bake")
    clients.run(*bake, "git://127.0.0.1/app.git")
    assert clients.shell("from-git:1", "cat /f") == "afar"
    assert "cannot fetch git://" in clients.run(*bake, "git://127.0.0.1/none.git", fails=True)
    assert "is not supported" in clients.run(*bake, f"{site}/context.tar.gz", fails=True)


@WITH_SESSION
def test_one_build_has_several_outputs(clients, client, tmp_path):
    """The image is stored, and its files are exported."""
    context = write(tmp_path / "app", {"Dockerfile": "FROM scratch\nCOPY f /\n", "f": client})
    outputs = ("-o", "type=docker", "-o", f"type=local,dest={tmp_path}/out")
    clients.build(client, "-t", f"both:{client}", *outputs, context)
    assert (tmp_path / "out/f").read_text() == client
    assert clients.inspect(f"both:{client}")["RepoTags"] == [f"both:{client}"]


def test_a_refused_name_fails_the_build(clients, tmp_path):
    """With each client and on each node; a tag with a host is not meant for the store."""
    clients.run("swarm", "repo", "create", "fixed", "--immutable-tags", "*")
    write(tmp_path, {"Dockerfile": "FROM scratch\nCOPY f /\n", "f": "old"})
    for _ in range(2):
        clients.build("swarm", "-t", "fixed:1", "-t", "example.com/fixed:1", tmp_path)
    write(tmp_path, {"f": "new"})
    for client, *more in (["swarm"], ["buildx"], ["classic"], ["swarm", "--builder", "w1"]):
        output = clients.build(client, *more, "-q", "-t", "fixed:1", tmp_path, fails=True)
        assert "is not in the cluster's image store: fixed:1" in output
        assert "immutable" in output
    clients.build("swarm", "--local", "-t", "fixed:1", tmp_path)


def test_a_name_means_the_newest_build_wherever_it_was_made(clients, tmp_path):
    """For `run`, `save` and `tag`, and for a name that does not enter the store."""
    write(tmp_path, {"Dockerfile": "FROM bb:1\nARG V\nRUN echo -n $V > /v\n"})

    def build(name, version, *options):
        flags = ("-q", "-t", name, "--build-arg", f"V={version}", *options)
        return re.search(r"sha256:\w+", clients.build("swarm", *flags, tmp_path))[0]

    there = ("--builder", "w1")
    for name, options in (("example.com/same:1", there), ("same:local", (*there, "--local"))):
        build(name, "old")
        assert build(name, "new", *options) == clients.inspect(name)["Id"]
    for name in ("same:run", "same:save", "same:tag"):
        newest = build(name, "far", *there)
    assert clients.shell("same:run", "cat /v") == "far"
    clients.run("classic", "save", "-o", tmp_path / "saved.tar", "same:save")
    with tarfile.open(tmp_path / "saved.tar") as archive:
        (saved,) = json.load(archive.extractfile("manifest.json"))
    assert (saved["RepoTags"], newest[7:] in saved["Config"]) == (["same:save"], True)
    clients.run("classic", "tag", "same:tag", "example.com/same:2")
    assert clients.inspect("example.com/same:2")["Id"] == newest

    near = build("same:run", "near")
    run = ("container", "run", "--node", "w1", "-d", "--network", "none", "same:run", "true")
    container = clients.run("swarm", *run).strip()
    assert clients.cluster.api("w1", "GET", f"/containers/{container}/json")["Image"] == near
    flags = ("-t", "same:run", "--build-arg", "V=published", tmp_path)
    clients.cluster.swarm("w1", "build", *flags)
    clients.run("swarm", "image", "publish", "--node", "w1", "same:run")
    assert clients.shell("same:run", "cat /v") == "published"


def test_the_cache_is_listed_and_pruned_with_its_contexts(clients, tmp_path):
    """By each client's own commands."""
    write(tmp_path, {"Dockerfile": "FROM bb:1\nCOPY f /\n", "f": "pruned"})
    contexts = clients.cluster.host("m1").state / "build/contexts"
    for client, prefix in (("swarm", "builder"), ("buildx", "buildx"), ("classic", "builder")):
        clients.build("swarm", tmp_path)
        records = clients.cluster.api("m1", "GET", "/system/df")["BuildCache"]
        local = [record["ID"] for record in records if record["Type"] == "source.local"]
        assert sorted(local) == sorted(path.name for path in contexts.iterdir()) != []
        assert client == "classic" or local[0] in clients.run(client, prefix, "du")
        assert local[0] in clients.run(client, prefix, "prune", "--all", "--force")
        assert not clients.cluster.api("m1", "GET", "/system/df")["BuildCache"]
        assert list(contexts.iterdir()) == []


def test_a_build_moves_to_a_worker_and_is_published(clients, tmp_path):
    """By `--builder`, and by the label for Docker's clients. The base image is the store's."""
    write(tmp_path, {"Dockerfile": "FROM bb:1\nCOPY f /\n", "f": "by "})
    clients.build("swarm", "-t", "stored-base:1", tmp_path)
    write(tmp_path, {"Dockerfile": "FROM stored-base:1\nARG A\nCOPY f /g\nRUN echo $A >> /f\n"})
    moved = ("--builder", "w1", "--build-arg", "A=flag", "-t", "moved:1", tmp_path)
    clients.build("swarm", *moved)
    assert clients.shell("moved:1", "cat /f", "w1") == "by flag\n"
    assert "moved" in clients.run("swarm", "image", "ls", "--cluster")
    assert "source.local" in clients.run("swarm", "builder", "du", "--builder", "w1")
    assert "nowhere" in clients.build("swarm", "--builder", "nowhere", tmp_path, fails=True)
    clients.run("swarm", "node", "update", "--label-add", "swarm.builder=true", "w1")
    try:
        for client in ("buildx", "classic"):
            tag = f"labelled:{client}"
            clients.build(client, "--build-arg", f"A={client}", "-t", tag, tmp_path)
            assert clients.inspect(tag, "w1")["Id"] == clients.inspect(tag)["Id"]
        clients.build("buildx", "--build-arg", "A=host", "-t", "example.com/moved", tmp_path)
        assert clients.shell("example.com/moved", "cat /f") == "by host\n"
        unnamed = clients.build("classic", "-q", "--build-arg", "A=id", tmp_path).split()[-1]
        assert clients.inspect(unnamed, "w1")["Id"] == clients.inspect(unnamed)["Id"]
    finally:
        clients.run("swarm", "node", "update", "--label-rm", "swarm.builder", "w1")


def test_a_base_that_another_node_has_rebuilt_comes_from_the_store(clients, tmp_path):
    """A node's published tag yields to the store. One that has stayed local wins, and warns."""
    base = write(tmp_path / "base", {"Dockerfile": "FROM bb:1\nARG V\nRUN echo $V > /v\n"})
    child = write(tmp_path / "child", {"Dockerfile": "FROM moving:1\nRUN echo v=$(cat /v)\n"})
    here, there = (), ("--builder", "w1")

    def rebuild(version, *options):
        clients.build("swarm", "-t", "moving:1", "--build-arg", f"V={version}", *options, base)

    rebuild(1)
    for version, builder, user in ((2, there, here), (3, here, there)):
        rebuild(version, *builder)
        output = clients.build("swarm", *user, child)
        assert f"v={version}" in output
        assert user == here or "from the cluster's image store" in output
    assert "although" not in clients.build("swarm", child)
    rebuild(4, "--local")
    output = clients.build("swarm", child)
    assert "v=4" in output
    assert "although the cluster's image store has another image" in output


@ALL
def test_a_laptop_builds_over_tls(clients, client, tmp_path):
    """With a client certificate, from another host."""
    cluster, certificates = clients.cluster, tmp_path / "certificates"
    cluster.swarm("m1", "client", "create", client, "-o", str(certificates))
    context = write(tmp_path / "app", {"Dockerfile": "FROM bb:1\nCOPY f /\n", "f": client * 500000})
    command, environment = clients.command(client, "build", "-t", f"tls:{client}", context)
    environment |= {
        "DOCKER_HOST": f"tcp://{cluster.host('m1').address}:2377",
        "DOCKER_CERT_PATH": str(certificates),
        "DOCKER_TLS_VERIFY": "1",
    }
    network = ("nsenter", "-t", str(cluster.host("w1").init_pid), "--net")
    done = subprocess.run(
        [*network, *command], env=environment, capture_output=True, timeout=120, check=False
    )
    assert done.returncode == 0, done.stderr
    assert clients.shell(f"tls:{client}", "wc -c < /f") == f"{len(client) * 500000}\n"
