"""`swarm context` and `docker context` on the same store: each does what the other does."""

from __future__ import annotations

import io
import json
import os
import subprocess
import sys
import tarfile
import time
from collections.abc import Callable
from pathlib import Path

import pytest

from manager.authority.root import create_root
from tests.support import needs

pytestmark = pytest.mark.integration

Run = Callable[..., tuple[int, str, str]]


@pytest.fixture
def files(tmp_path: Path) -> Path:
    """Give a directory with a certificate and its key."""
    folder = tmp_path / "certificates"
    folder.mkdir()
    root = create_root(time.time())
    for name, content in (
        ("ca.pem", root.certificate_pem),
        ("cert.pem", root.certificate_pem),
        ("key.pem", root.key_pem),
    ):
        (folder / name).write_text(content)
    return folder


def runner(program: str, configuration: Path) -> Run:
    """Return a function that runs a client with a configuration directory of its own."""
    others = ("DOCKER_HOST", "SWARM_HOST", "DOCKER_CONTEXT", "DOCKER_CERT_PATH")
    kept = {name: value for name, value in os.environ.items() if name not in others}
    command = (
        [needs.program("docker")] if program == "docker" else [sys.executable, "-m", "cli.start"]
    )

    def run(*arguments: str, **environment: str) -> tuple[int, str, str]:
        done = subprocess.run(
            [*command, *arguments],
            env={**kept, "DOCKER_CONFIG": str(configuration), **environment},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=60,
            check=False,
        )
        shown = (done.stdout, done.stderr)
        return done.returncode, *(text.replace(str(configuration), "CONFIG") for text in shown)

    return run


def tree(folder: Path) -> dict[str, tuple[int, object]]:
    """Return each file of a configuration with its mode and content."""
    return {
        str(path.relative_to(folder)): (path.stat().st_mode & 0o777, content_of(path))
        for path in sorted(folder.rglob("*"))
        if path.is_file()
    }


def content_of(path: Path) -> object:
    """Return the value of a JSON file, and the text of others."""
    return json.loads(path.read_text()) if path.suffix == ".json" else path.read_text()


def steps(files: Path) -> list[tuple[str, ...]]:
    """Return commands that make, change and remove contexts, some of them in vain."""
    paths = f"ca={files}/ca.pem,cert={files}/cert.pem,key={files}/key.pem"
    tls = f"host=tcp://m1:2377,{paths}"
    return [
        ("create", "prod", "--description", "My prod", "--docker", tls),
        ("create", "prod", "--docker", tls),
        ("create", "bad name", "--docker", tls),
        ("create", "x", "--docker", tls),
        ("create", "default", "--docker", tls),
        ("create", "plain", "--docker", "host=tcp://m2:2377,skip-tls-verify=true"),
        ("create", "copy", "--from", "prod"),
        ("create", "copy2", "--from", "copy"),
        ("inspect", "prod", "copy2"),
        ("inspect", "-f", "{{.Name}} {{.Endpoints.docker.Host}} {{json .TLSMaterial}}", "prod"),
        ("show",),
        ("use", "prod"),
        ("show",),
        ("ls", "-q"),
        ("rm", "prod"),
        ("rm", "default"),
        ("rm", "none"),
        ("update", "copy", "--description", "changed"),
        ("update", "copy", "--docker", "host=tcp://m3:2377"),
        ("inspect", "copy"),
        ("update", "default", "--description", "changed"),
        ("rm", "-f", "prod"),
        ("rm", "plain", "copy2"),
        ("use", "copy"),
        ("use", "default"),
    ]


def test_both_say_and_store_the_same(tmp_path: Path, files: Path) -> None:
    """After each step of a long way."""
    one, other = tmp_path / "one", tmp_path / "other"
    for folder in (one, other):
        folder.mkdir()
    docker, swarm = runner("docker", one), runner("swarm", other)

    for step in steps(files):
        assert swarm("context", *step) == docker("context", *step), step
        assert tree(other) == tree(one), step


def test_each_reads_what_the_other_wrote(tmp_path: Path, files: Path) -> None:
    """The list, the chosen context, and archives."""
    docker, swarm = (runner(program, tmp_path) for program in ("docker", "swarm"))
    tls = f"host=tcp://m1:2377,ca={files}/ca.pem,cert={files}/cert.pem,key={files}/key.pem"
    assert docker("context", "create", "theirs", "--docker", tls)[0] == 0
    made = ("--host", "m2", "--cert-path", str(files), "--description", "by swarm")
    assert swarm("context", "create", "ours", *made)[0] == 0
    assert swarm("context", "use", "ours")[0] == 0

    lists = [json_rows(run("context", "ls", "--format", "json")[1]) for run in (docker, swarm)]
    for row in (row for rows in lists for row in rows if row["Name"] == "default"):
        del row["DockerEndpoint"]  # Each has its own daemon on this machine.
    assert lists[0] == lists[1]
    for exporting, importing in ((docker, swarm), (swarm, docker)):
        for name in ("ours", "theirs"):
            archive = tmp_path / "archive.tar"
            assert exporting("context", "export", name, str(archive))[0] == 0
            assert archive.stat().st_mode & 0o777 == 0o600
            assert importing("context", "import", "back", str(archive))[0] == 0
            before, after = (
                json.loads(docker("context", "inspect", one)[1]) for one in (name, "back")
            )
            for member in ("Endpoints", "Metadata", "TLSMaterial"):
                assert after[0][member] == before[0][member]
            assert docker("context", "rm", "back")[0] == 0
            archive.unlink()


def json_rows(text: str) -> list[dict[str, object]]:
    """Return the rows of a list in JSON."""
    return [json.loads(line) for line in text.splitlines()]


def test_the_same_context_is_chosen(tmp_path: Path) -> None:
    """By flag, by variables in their order, by the file."""
    docker, swarm = (runner(program, tmp_path) for program in ("docker", "swarm"))
    for name in ("aa", "bb"):
        assert swarm("context", "create", name, "--host", f"{name}:1")[0] == 0
    assert swarm("context", "use", "aa")[0] == 0

    for arguments, environment, wanted in (
        ((), {}, "aa"),
        ((), {"DOCKER_CONTEXT": "bb"}, "bb"),
        ((), {"DOCKER_HOST": "tcp://c:1", "DOCKER_CONTEXT": "bb"}, "default"),
        (("-c", "bb"), {"DOCKER_HOST": "tcp://c:1"}, "bb"),
        (("--context", "none"), {}, "none"),
    ):
        shown = [run(*arguments, "context", "show", **environment) for run in (docker, swarm)]
        assert [one[1] for one in shown] == [f"{wanted}\n"] * 2


def test_a_missing_context_and_two_choices_are_refused(tmp_path: Path) -> None:
    """No command goes to another cluster than the one that was named."""
    swarm = runner("swarm", tmp_path)

    missing = swarm("-c", "none", "node", "ls")
    both = swarm("-c", "none", "-H", "tcp://a:1", "node", "ls")

    assert missing[0] == both[0] == 1
    assert 'context "none": context not found; list contexts' in missing[2]
    assert "cannot specify both --host and --context" in both[2]


def packed(*members: tuple[str, bytes]) -> bytes:
    """Return a tar archive."""
    data = io.BytesIO()
    with tarfile.open(fileobj=data, mode="w") as archive:
        for name, content in members:
            entry = tarfile.TarInfo(name)
            entry.size = len(content)
            archive.addfile(entry, io.BytesIO(content))
    return data.getvalue()


@pytest.mark.parametrize(
    ("data", "sentence"),
    [
        (b"nonsense", "not a valid context archive"),
        (b"", "not a valid context archive"),
        (b"PK\x03\x04nonsense", "not a valid context archive"),
        (packed(), "meta.json is missing"),
        (packed(("meta.json", b"[]")), "meta.json is missing"),
        (packed(("meta.json", b"{")), "not a valid context archive"),
        (packed(("meta.json", b"{}"), ("tls/../../x", b"")), "unexpected file in context archive"),
        (
            packed(("meta.json", b"{}"), ("tls/docker/..", b"")),
            "unexpected file in context archive",
        ),
        (packed(("meta.json", b"{}"), ("/etc/passwd", b"")), "unexpected file in context archive"),
        (packed(("meta.json", b" " * (11 << 20))), "larger than 10 MiB"),
    ],
)
def test_hostile_archives_are_refused(tmp_path: Path, data: bytes, sentence: str) -> None:
    """Nothing of them is stored."""
    (tmp_path / "archive").write_bytes(data)

    code, _, errors = runner("swarm", tmp_path)(
        "context", "import", "aa", str(tmp_path / "archive")
    )

    assert code == 1
    assert sentence in errors
    assert [path.name for path in tmp_path.iterdir()] == ["archive"]
