"""What `swarm stack config` says beside its result."""

from __future__ import annotations

from pathlib import Path

import pytest

from cli.main import run

STACK = "services: {a: {image: 'i:${TAG}', volumes: ['data:/x']}}"


@pytest.mark.parametrize("is_expanded", [True, False])
def test_what_deploy_would_refuse_is_a_warning(
    tmp_path: Path, capfd: pytest.CaptureFixture[str], *, is_expanded: bool
) -> None:
    """The result is there all the same. Nothing can be said of values that are not expanded."""
    path = tmp_path / "stack.yml"
    path.write_text(STACK)
    flags = [] if is_expanded else ["--skip-interpolation"]
    assert run(["stack", "config", "-c", str(path), *flags]) == 0
    out, err = capfd.readouterr()
    assert "source: data" in out
    assert ("service a: undefined volume 'data'" in err) is is_expanded


def test_variables_of_a_file_are_named(
    tmp_path: Path, capfd: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Wherever they are used, since Docker's client reads no such file."""
    monkeypatch.delenv("TAG", raising=False)
    path = tmp_path / "stack.yml"
    path.write_text(
        "secrets: {s: {environment: KEY}}\n"
        "services: {a: {image: 'i:$TAG', secrets: [s], env_file: vars, environment: [OWN]}}"
    )
    (tmp_path / "vars").write_text("LISTED\n")
    (tmp_path / ".env").write_text("TAG='1'\nKEY=k\nLISTED=l\nOWN=o\nNOT=n\n")
    assert run(["stack", "config", "-c", str(path)]) == 0
    out, err = capfd.readouterr()
    assert "image: i:1\n" in out
    assert err == "Variables from .env: KEY, LISTED, OWN, TAG\n\n"


def test_a_file_without_an_end_is_refused(capfd: pytest.CaptureFixture[str]) -> None:
    """Before it fills the memory."""
    assert run(["stack", "config", "-c", "/dev/zero"]) == 1
    assert capfd.readouterr().err == "open /dev/zero: it is larger than 16 MiB\n"


@pytest.fixture
def config(tmp_path, monkeypatch, capfd):
    """Write files into the current directory, and run `stack config` without options."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("TAG", raising=False)

    def write_and_run(files):
        for name, data in files.items():
            (tmp_path / name).write_bytes(data if isinstance(data, bytes) else data.encode())
        return run(["stack", "config"]), *capfd.readouterr()

    return write_and_run


def test_the_usual_files_are_found(config):
    """As in Docker Compose, with the override file, and the user is told."""
    assert "has no compose.yaml" in config({})[2]
    _, out, err = config(
        {
            "docker-compose.yml": "name: shop\nservices: {a: {image: i}}",
            "docker-compose.override.yml": "services: {a: {image: j}}",
        }
    )
    assert err == "Using docker-compose.yml and docker-compose.override.yml\n"
    assert "name: shop\nservices:\n  a:\n    image: j\n" in out


@pytest.mark.parametrize("encoding", ["utf-16", "utf-16-le", "utf-16-be", "utf-32", "latin-1"])
@pytest.mark.parametrize("name", ["compose.yaml", "vars"])
def test_other_encodings_are_rejected_with_the_remedy(config, name, encoding):
    """The error names the file."""
    texts = {"compose.yaml": "services: {a: {image: i, env_file: vars}} # é", "vars": "CITY=Köln"}
    files = {key: text.encode(encoding if key == name else "utf-8") for key, text in texts.items()}
    code, _, error = config(files)
    assert (code, name in error, "save the file as UTF-8" in error) == (1, True, True)


def test_files_from_windows_are_read(config):
    """Compose files, `.env` and env files."""
    texts = {
        "compose.yaml": "services:\r\n  a: {image: 'i:$TAG', env_file: vars}\r\n",
        ".env": "TAG=7\r\n",
        "vars": "CITY=Köln\r\n",
    }
    _, out, _ = config({name: text.encode("utf-8-sig") for name, text in texts.items()})
    assert "image: i:7\n" in out
    assert "CITY: Köln\n" in out


def test_lines_may_end_in_a_carriage_return(config):
    """Otherwise the first variable would have the whole file as its value."""
    files = {"compose.yaml": "services: {a: {image: 'i:$TAG'}}", ".env": "TAG=7\rA=b\r"}
    assert "image: i:7\n" in config(files)[1]


@pytest.mark.parametrize(
    ("dotenv", "code", "said"),
    [
        (b"set -a\nTAG=7\n", 0, "line 1 is skipped"),
        (b"# gr\xfcn\nCOLOUR=gr\xfcn\nURL=${HOST:?set it}\nTAG=7\n", 0, "from .env: TAG"),
        (b"TAG=7$word\n", 0, "the value of TAG uses a variable that is not set"),
        (b"TAG=gr\xfcn\n", 1, ".env:1: TAG is not valid UTF-8"),
        ("TAG=7\n".encode("utf-16"), 1, ".env: it is not UTF-8 text"),
        (b'A=1\nTAG="7\n', 1, ".env:2: the value of TAG has an unterminated quote"),
        (b"A=${B:?set it}\nTAG=$A\n", 1, ".env:1: A cannot be expanded"),
    ],
)
def test_only_the_used_part_of_dotenv_has_to_be_valid(config, dotenv, code, said):
    """A stack without variables does not read it at all."""
    plain = config({".env": dotenv, "compose.yaml": "services: {a: {image: i}}"})
    assert (plain[0], plain[2]) == (0, "Using compose.yaml\n")
    found, out, err = config({"compose.yaml": "services: {a: {image: 'i:$TAG'}}"})
    assert (found, "image: i:7\n" in out) == (code, not code)
    assert said in err
