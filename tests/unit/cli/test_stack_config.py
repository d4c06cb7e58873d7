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
