"""A dump counts only if each command of its pipe succeeds. These run the real shells."""

import shutil
import subprocess

import pytest

from worker.backups.commands import build_argv


@pytest.mark.parametrize(
    ("text", "code", "output"),
    [
        ("sh -c 'echo half; exit 3' | cat", 3, "half\n"),
        ('echo "it\'s $0$1" | tr -d a-z', 0, "' \n"),
        ("{ false | cat; } || true", 0, ""),
        ("false || echo whole", 0, "whole\n"),
    ],
)
def test_dump_fails_with_any_command_of_a_pipe(text, code, output):
    """Its text reaches the shell as it is."""
    done = subprocess.run(build_argv("dump", text), capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout) == (code, output)


@pytest.mark.parametrize(("text", "code"), [("false | true", 2), ("true", 0)])
def test_pipe_is_refused_without_pipefail(tmp_path, text, code):
    """The only shell rejects the option, as an old dash does."""
    shell = tmp_path / "sh"
    script = 'exec REAL -c "${2//pipefail)/unknown)}" "${@:3}"'
    bash = shutil.which("bash")
    shell.write_text(f"#!{bash}\n{script.replace('REAL', bash)}\n")
    shell.chmod(0o755)
    argv, env = build_argv("dump", text), {"PATH": str(tmp_path)}
    done = subprocess.run(argv, env=env, capture_output=True, text=True, check=False)
    assert done.returncode == code
    assert ("no shell with pipefail" in done.stderr) == bool(code)
