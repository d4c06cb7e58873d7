"""What the installer and the package's build do before they run any other program."""

import shutil
import subprocess

import pytest

from tests.support.packages import ROOT

SCRIPT = (ROOT / "packaging/install.sh").read_text().replace("@URL@", "").rstrip()


def run_shell(script, *arguments):
    """Run a script from standard input, without programs to change the machine with."""
    return subprocess.run(
        ["/bin/sh", "-s", *arguments],
        input=script,
        env={"PATH": "/nonexistent"},
        capture_output=True,
        text=True,
        check=False,
    )


def test_a_cut_script_runs_no_command():
    """It is cut at each line's end, and after each brace, which could close the outer block."""
    assert "+ set -eu" in run_shell(SCRIPT, "-x", "--", "--help").stderr
    for end in range(SCRIPT.index("{") + 1, len(SCRIPT)):
        if SCRIPT[end - 1] in "}\n":
            done = run_shell(SCRIPT[:end], "-x")
            assert done.returncode
            assert "+ set -eu" not in done.stderr, end


@pytest.mark.parametrize(
    ("arguments", "reason"),
    [
        ("init", "--url URL"),
        ("--url", "--url needs a value"),
        ("--url example.com", "must start with https://"),
        ("--url=https://me:sesame@example.com", "must not contain a password"),
        ("SWMTKN-sesame", "expected --url, init or join"),
        ("join --token SWMTKN-sesame", "needs the address of a manager"),
        ("join SWMTKN-sesame a:2377", "the address of one manager"),
    ],
)
def test_bad_arguments_are_explained_without_secrets(arguments, reason):
    """They are checked first."""
    done = run_shell(SCRIPT, "--", *arguments.split())
    assert done.returncode == 1
    assert reason in done.stderr
    assert "sesame" not in done.stderr


def test_a_build_without_micromamba_says_so(tmp_path):
    """It has installed nothing by then."""
    (tmp_path / "dirname").symlink_to(shutil.which("dirname"))
    command = [ROOT / "tools/deb", "", tmp_path / "dist", "amd64"]
    done = subprocess.run(command, env={"PATH": tmp_path}, capture_output=True, check=False)
    assert done.returncode == 2
    assert b"micromamba is not on PATH" in done.stderr
