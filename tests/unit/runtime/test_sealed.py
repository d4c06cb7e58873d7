"""The copy of the runtime that containers' processes may see."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

from worker.runtime.linux.sealed_binary import SealedProgram


def test_a_sealed_program_runs_and_cannot_be_written_to(tmp_path: Path) -> None:
    """It has the program's name, by which its processes are found; a second daemon replaces it."""
    program = tmp_path / "runtime"
    program.write_bytes(Path("/bin/true").read_bytes())
    program.chmod(0o755)
    for _ in range(2):
        sealed = SealedProgram(str(program), tmp_path)
        path = Path(sealed.path)
        assert path != program
        assert path.name == "runtime"
        assert subprocess.run([sealed.path], check=False).returncode == 0
        with path.open("r+b", buffering=0) as file, pytest.raises(PermissionError):
            file.write(b"x")
        sealed.close()
        assert not path.exists()


def test_a_program_that_cannot_be_sealed_is_used_as_it_is(tmp_path: Path) -> None:
    """Be it missing, or too large for memory."""
    missing, large = tmp_path / "missing", tmp_path / "large"
    with large.open("wb") as file:
        file.truncate(1 << 23)
    assert SealedProgram(str(missing), tmp_path).path == str(missing)
    assert SealedProgram(str(large), tmp_path).path == str(large)
