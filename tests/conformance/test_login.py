"""`swarm login` and `docker login` on the same configuration, against a registry with passwords."""

from __future__ import annotations

import asyncio
import json
import os
import pty
import sys
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any

import pytest

from tests.support.registries import PASSWORD, USER

if TYPE_CHECKING:
    from pathlib import Path

    from tests.conformance.conftest import Docker

pytestmark = pytest.mark.integration

Run = Callable[..., Awaitable[tuple[int, str, str]]]
SECRET = f"{PASSWORD}\n".encode()

# A credential helper as Docker's clients call it, which keeps everything in one file.
_HELPER = """#!/bin/sh
exec {python} -c '
import json, pathlib, sys
file = pathlib.Path("{store}")
known = json.loads(file.read_text()) if file.exists() else {{}}
given = sys.stdin.read()
if sys.argv[1] == "store":
    given = json.loads(given)
    known[given["ServerURL"]] = given
elif given not in known:
    sys.exit("credentials not found in native keychain")
elif sys.argv[1] == "erase":
    del known[given]
else:
    print(json.dumps(known[given]))
file.write_text(json.dumps(known))
' "$1"
"""


@pytest.fixture
def clients(docker: Docker, tmp_path: Path) -> dict[str, Run]:
    """Give functions that run either client with the same configuration."""
    environment = {
        **os.environ,
        "PATH": f"{tmp_path}:{os.environ['PATH']}",
        "DOCKER_HOST": f"unix://{docker.path}",
        "DOCKER_CONFIG": str(tmp_path / "config"),
    }

    def runner(*program: str) -> Run:
        async def run(*words: str, stdin: bytes = b"") -> tuple[int, str, str]:
            process = await asyncio.create_subprocess_exec(
                *(*program, *words),
                env=environment,
                stdin=asyncio.subprocess.PIPE,
                stdout=asyncio.subprocess.PIPE,
                stderr=asyncio.subprocess.PIPE,
            )
            async with asyncio.timeout(60):
                out, err = await process.communicate(stdin)
            assert process.returncode is not None
            return process.returncode, out.decode(), err.decode()

        return run

    return {"docker": runner("docker"), "swarm": runner(sys.executable, "-m", "cli.start")}


def configuration(folder: Path) -> Any:
    """Read the configuration that both clients share."""
    return json.loads((folder / "config" / "config.json").read_text())


async def test_both_say_and_store_the_same(
    clients: dict[str, Run], locked_registry: str, tmp_path: Path
) -> None:
    """A good password, a wrong one, none, the stored one again, and nothing after the logout."""
    by_stdin = ("login", "-u", USER, "--password-stdin", locked_registry)
    steps: list[tuple[tuple[str, ...], bytes]] = [
        (("login", "-u", USER, "-p", PASSWORD, locked_registry), b""),
        (by_stdin, b"wrong"),
        (by_stdin, SECRET),
        (("login", "-u", USER, "--password-stdin", f"http://{locked_registry}/v2/"), SECRET),
        (("login", "--password-stdin", locked_registry), b"x"),
        (("login", "-p", "x", "--password-stdin", locked_registry), b"x"),
        (("login", "-u", USER, locked_registry), b""),
        (("logout", locked_registry), b""),
        (("logout", locked_registry), b""),
        (("login", locked_registry), b""),
    ]
    found: dict[str, list[object]] = {"docker": [], "swarm": []}
    for name, client in clients.items():
        for words, given in steps:
            answer = await client(*words, stdin=given)
            found[name].append((words, answer, configuration(tmp_path)))
        (tmp_path / "config" / "config.json").unlink()

    assert found["swarm"] == found["docker"]


@pytest.mark.parametrize(("one", "other"), [("docker", "swarm"), ("swarm", "docker")])
async def test_each_uses_the_credentials_of_the_other(
    clients: dict[str, Run], locked_registry: str, one: str, other: str
) -> None:
    """Without asking for them again."""
    login = ("login", "-u", USER, "--password-stdin", locked_registry)
    assert (await clients[one](*login, stdin=SECRET))[0] == 0

    code, out, errors = await clients[other]("login", locked_registry)

    assert (code, out) == (0, "Login Succeeded\n")
    assert f"Authenticating with existing credentials... [Username: {USER}]" in errors


@pytest.mark.parametrize("member", ["credsStore", "credHelpers"])
@pytest.mark.parametrize("way", [("docker", "swarm"), ("swarm", "docker")])
async def test_helpers_keep_the_secrets(
    clients: dict[str, Run],
    locked_registry: str,
    tmp_path: Path,
    member: str,
    way: tuple[str, str],
) -> None:
    """The file has none of them; what one client gives to the helper, the other finds there."""
    one, other = way
    program, store = tmp_path / "docker-credential-test", tmp_path / "keychain"
    program.write_text(_HELPER.format(python=sys.executable, store=store))
    program.chmod(0o755)
    chosen = "test" if member == "credsStore" else {locked_registry: "test"}
    (tmp_path / "config" / "config.json").write_text(json.dumps({member: chosen}))
    login = ("login", "-u", USER, "--password-stdin", locked_registry)

    assert await clients[one](*login, stdin=SECRET) == (0, "Login Succeeded\n", "")
    assert configuration(tmp_path) == {"auths": {locked_registry: {}}, member: chosen}
    assert (await clients[other]("login", locked_registry))[1] == "Login Succeeded\n"
    assert (await clients[other]("logout", locked_registry))[0] == 0
    assert json.loads(store.read_text()) == {}
    assert configuration(tmp_path) == {"auths": {}, member: chosen}


async def test_a_person_is_asked_without_an_echo(
    docker: Docker, locked_registry: str, tmp_path: Path
) -> None:
    """For the name, then for the password, which the terminal does not show."""
    controller, terminal = pty.openpty()
    process = await asyncio.create_subprocess_exec(
        *(sys.executable, "-m", "cli.start", "login", locked_registry),
        env={
            **os.environ,
            "DOCKER_HOST": f"unix://{docker.path}",
            "DOCKER_CONFIG": str(tmp_path / "config"),
        },
        stdin=terminal,
        stdout=terminal,
        stderr=terminal,
        start_new_session=True,
    )
    os.close(terminal)
    shown = b""
    for prompt, typed in ((b"Username: ", USER), (b"Password: ", PASSWORD)):
        while prompt not in shown:
            shown += await asyncio.to_thread(os.read, controller, 1000)
        os.write(controller, f"{typed}\n".encode())
    async with asyncio.timeout(60):
        while b"Login Succeeded" not in shown:
            shown += await asyncio.to_thread(os.read, controller, 1000)
        assert await process.wait() == 0
    os.close(controller)

    assert PASSWORD.encode() not in shown


async def test_what_others_wrote_is_kept(
    clients: dict[str, Run], locked_registry: str, tmp_path: Path
) -> None:
    """Members that nobody here knows, the mode, and a link to a file elsewhere."""
    elsewhere, link = tmp_path / "elsewhere.json", tmp_path / "config" / "config.json"
    elsewhere.write_text(json.dumps({"theirs": {"a": 1}, "auths": {"other:1": {"auth": "eDp5"}}}))
    elsewhere.chmod(0o640)
    link.symlink_to(elsewhere)

    login = ("login", "-u", USER, "--password-stdin", locked_registry)
    assert (await clients["swarm"](*login, stdin=SECRET))[0] == 0
    assert (await clients["swarm"]("logout", locked_registry))[0] == 0

    assert link.is_symlink()
    assert elsewhere.stat().st_mode & 0o777 == 0o640
    assert json.loads(elsewhere.read_text()) == {
        "theirs": {"a": 1},
        "auths": {"other:1": {"auth": "eDp5"}},
    }


async def test_one_registry_may_have_no_helper(
    clients: dict[str, Run], locked_registry: str, tmp_path: Path
) -> None:
    """An empty name in `credHelpers` keeps its credentials in the file, whatever others have."""
    chosen = {"credsStore": "absent", "credHelpers": {locked_registry: ""}}
    (tmp_path / "config" / "config.json").write_text(json.dumps(chosen))
    login = ("login", "-u", USER, "--password-stdin", locked_registry)

    for one, other in (("docker", "swarm"), ("swarm", "docker")):
        assert (await clients[one](*login, stdin=SECRET))[0] == 0
        assert configuration(tmp_path)["auths"][locked_registry]["auth"]
        assert (await clients[other]("login", locked_registry))[1] == "Login Succeeded\n"
        assert (await clients[other]("logout", locked_registry))[0] == 0
        assert configuration(tmp_path)["auths"] == {}


async def test_an_image_for_all_needs_no_helper(
    clients: dict[str, Run], locked_registry: str, tmp_path: Path
) -> None:
    """Without the named program, the registry is asked without credentials, and the user told."""
    (tmp_path / "config" / "config.json").write_text('{"credsStore": "absent"}')

    code, _, errors = await clients["swarm"]("image", "pull", f"{locked_registry}/web:1")

    assert code == 1
    assert "WARNING: no credentials are sent: cannot run the credential helper" in errors
    assert "Error response from daemon: " in errors


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ('{"auths": null}', ""),
        ('{"auths": []}', "'auths' is not a JSON object"),
        ('{"credHelpers": "x"}', "'credHelpers' is not a JSON object"),
        ('{"auths": {"ADDRESS": "x"}}', "the saved credentials for ADDRESS are not a JSON object"),
        ('{"auths": {"ADDRESS": {"auth": 5}}}', "the saved credentials for ADDRESS are not base64"),
    ],
)
async def test_a_damaged_configuration_is_named(
    clients: dict[str, Run], locked_registry: str, tmp_path: Path, text: str, reason: str
) -> None:
    """And is left as it is."""
    written = text.replace("ADDRESS", locked_registry)
    (tmp_path / "config" / "config.json").write_text(written)

    code, _, errors = await clients["swarm"]("login", locked_registry)

    assert code == 1
    expected = reason.replace("ADDRESS", locked_registry) or "Cannot perform an interactive login"
    assert expected in errors
    assert "internal error" not in errors
    assert (tmp_path / "config" / "config.json").read_text() == written
