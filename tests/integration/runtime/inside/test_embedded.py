"""Archives and secret variables in real containers, with and without a user namespace."""

import asyncio
import tempfile
from pathlib import Path

import msgspec
import pytest

from proto.errors import RuntimeFailedError
from tests.support.taskarchives import FOLDER, link_to, open_archive, pack_entries, pack_folder
from worker.runtime.api import ContainerFile, ContainerMount, ContainerVariables, ExecCommand
from worker.runtime.processes import listed_processes
from worker.runtime.spec.secretvalues import SecretValues

FILE = pack_entries(("content", b"file "))


@pytest.fixture(params=[False, True])
def has_user_ranges(request):
    """Each test runs in both ways."""
    return request.param


@pytest.fixture
def tmp_path():
    """A directory that the root of a user namespace can enter."""
    with tempfile.TemporaryDirectory(prefix="swarm-test-", dir="/run") as path:
        Path(path).chmod(0o755)
        yield Path(path)


@pytest.fixture
def volume(tmp_path):
    """An empty volume, whose records are in its parent."""
    (tmp_path / "volume/_data").mkdir(parents=True)
    return tmp_path / "volume/_data"


@pytest.fixture
def start(runtime, config):
    """Starts a container as the user `web`, and returns its ID."""

    async def start_container(files, script="sleep 1000", **fields):
        wanted = config(script, user="web", **fields)
        if own := await runtime.make_namespaces(wanted.id):
            wanted = msgspec.structs.replace(
                wanted, user_namespace=own, netns_path=own.network_path
            )
        await runtime.create(wanted, files)
        await runtime.start(wanted.id)
        return wanted.id

    return start_container


async def run_shell(runtime, container, script):
    """Return the output of a script, through one pipe, since two would not keep its order."""
    return (await runtime.exec(container, ("sh", "-c", f"exec 2>&1; {script}"), timeout=60))[
        1
    ].decode()


def mount_seed(volume, target, **fields):
    """Return the mount of a volume that has a seed."""
    return ContainerMount("bind", target, str(volume), seed_record=str(volume.parent), **fields)


async def test_files_are_read_only_and_take_other_mounts(runtime, start, volume, tmp_path):
    """Mount points are also created behind links, which never lead to the node's files."""
    app = {
        "run": {"data": b"#!/bin/sh\nprintf 'ran '", "mode": 0o4700},
        "v1": FOLDER,
        "current": link_to("/app/v1"),
        "out": link_to(tmp_path),
    }
    targets = ("/app/current/a/b", "/app/out/new", "/app/modules/c", "/run/secrets/d", "/ro/e")
    files = [
        open_archive("/app", pack_folder(app)),
        *(open_archive(target, FILE) for target in targets),
        ContainerFile("/app/conf/key", b"key "),
        ContainerFile("/run/secrets/key", b"key"),
    ]
    mounts = (
        ContainerMount("bind", "/app/modules", str(volume)),
        ContainerMount("bind", "/ro", str(volume), read_only=True, fill_record=str(volume.parent)),
        ContainerMount("tmpfs", "/app/tmp"),
    )
    container = await start(files, mounts=mounts, working_dir="/app/deep/here")
    script = f"""/app/run; cat {" ".join(targets)} /app/conf/key; pwd
    stat -c '%a %u:%g' /app/run; touch /app/tmp/new /app/new"""
    assert (await run_shell(runtime, container, script)).splitlines() == [
        "ran file file file file file key /app/deep/here",
        "700 1000:1000",
        "touch: /app/new: Read-only file system",
    ]
    assert not (tmp_path / "new").exists()
    assert not list(Path(runtime.directory_of(container), "archives").iterdir())
    await runtime.swap_files(container, [*files[:-1], ContainerFile("/run/secrets/key", b"new")])
    assert await run_shell(runtime, container, "cat /run/secrets/key") == "new"


async def test_a_link_cannot_move_files_over_dev(start):
    """The runtime would follow their links."""
    files = [open_archive("/a", pack_folder({"b": link_to("/dev")})), open_archive("/a/b")]
    with pytest.raises(RuntimeFailedError, match="cannot be mounted over"):
        await start(files)


async def test_two_containers_share_one_seed(runtime, start, volume):
    """One mounts a file of it, and the other a folder that it lacks."""
    seed = pack_folder({"app.db": b"seed "})
    first, second = await asyncio.gather(
        *(
            start(
                [open_archive("/app"), open_archive("/app/x", seed, is_seed=True)],
                mounts=(mount_seed(volume, "/app/x", subpath=subpath),),
            )
            for subpath in ("app.db", "logs/web")
        )
    )
    assert await run_shell(runtime, first, "printf more >> /app/x; cat /app/x") == "seed more"
    assert await run_shell(runtime, second, "touch /app/x/log") == ""
    assert [path.stat().st_uid for path in (volume, *volume.rglob("*"))] == [1000] * 5


async def test_secret_variables_stay_in_memory(make, start, place, until_said):
    """A new daemon has them for commands, and hides them in probes' output and in top."""
    value, name = "sesame\té\nopen", "${secret:KEY}"
    values = SecretValues({name: value}, frozenset({"URL"}))
    container = await start(
        [ContainerVariables("", msgspec.json.encode(values))],
        f"""test "$URL" = 'db:{name}' && echo same; sleep 1000; true""",
        env=(f"URL=db:{name}", f"TEXT={name}"),
    )
    await until_said(container, "same")
    runtime = make()
    probe = f"""test "$URL" = 'db:{name}' && printf %s "$URL" """
    assert await run_shell(runtime, container, probe) == f"db:{name}"
    argv = ("sh", "-c", 'echo "$URL" $TEXT $0', name)
    command = await runtime.begin(container, ExecCommand(argv))
    assert (await command.outputs["stdout"].read()).decode() == f"db:{value} {name} {name}\n"
    await command.wait()
    command.close()
    pids, directory = await runtime.processes(container), runtime.directory_of(container)
    _, rows = await listed_processes(pids, ["-ef"], directory)
    assert f"'db:{name}'" in rows[0][-1]
    files = [path for path in place.rglob("*") if path.is_file() and not path.is_symlink()]
    holders = {path for path in files if path.stat().st_size and b"sesame" in path.read_bytes()}
    assert {path.is_relative_to(f"{directory}/files") for path in holders} == {True}
