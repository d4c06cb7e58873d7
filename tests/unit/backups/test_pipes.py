"""A dump counts only if each command of its pipe succeeds. These run the real shells."""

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
