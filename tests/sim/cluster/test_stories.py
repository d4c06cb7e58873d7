"""Whole clusters survive their stories. Each run is a process, for a fixed hash seed."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.packages import ROOT

from .kinds import draw_any_story
from .shrink import shrink_story
from .storyfile import read_story

_PARTS = 10


def simulate(*arguments):
    """Return the output of a run in which every story has passed."""
    command = [sys.executable, "-m", "tests.sim.cluster.run", *arguments]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout[-5000:] + done.stderr
    return done


@pytest.mark.parametrize("first", range(_PARTS))
def test_drawn_stories_pass(first):
    """One of each kind. All parts take about two minutes; `make clusters` plays more."""
    assert "0 of 3 failed" in simulate("--seed", str(3 * first), "--count", "3").stderr


@pytest.mark.parametrize("first", range(_PARTS))
def test_stories_that_once_failed_pass(first):
    """Each file says what it has found."""
    files = sorted(Path(__file__).with_name("found").glob("*.story"))[first::_PARTS]
    assert f"0 of {len(files)} failed" in simulate(*files).stderr


def test_a_seed_always_gives_the_same_trace():
    """Also in a child process, and after another seed in the same process."""
    alone = simulate("--seed", "5", "--trace", "--jobs", "1").stdout.splitlines()
    later = simulate("--seed", "4", "--count", "2", "--trace").stdout.splitlines()
    assert later[-len(alone) :] == alone


def test_a_story_shrinks_to_the_lines_that_matter():
    """The first line forms the cluster."""
    story = list("abcdefghijk")
    assert shrink_story(story, lambda lines: {"d", "i"} <= set(lines)) == ["a", "d", "i"]


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_a_drawn_story_is_read_back_from_an_untidy_file(tmp_path, encoding):
    """Every form of line is accepted."""
    for seed in range(300):
        story, file = draw_any_story(seed), tmp_path / "story"
        file.write_text("\r\n  ".join([f"seed {seed}", "# comment", "", *story]), encoding)
        assert read_story(file) == (seed, [" ".join(line.split()) for line in story])


@pytest.mark.parametrize(
    "line",
    [
        "n3$ node ls",
        "after 0 cut n1 for 1",
        "secret n1 back",
        "wait 1.2.3",
        "wait -1",
        "n1$ node ls '",
        "n1$ stack deploy shop <<< {",
    ],
)
def test_a_wrong_line_is_named(tmp_path, line):
    """It lacks a host, an operand or a feature, or cannot be parsed."""
    (file := tmp_path / "story").write_text(f"seed 1\ncluster 1 1\n{line}\n")
    with pytest.raises(SystemExit) as caught:
        read_story(file)
    assert str(caught.value).endswith(line)


def test_the_common_checks_know_other_spellings_and_global_volumes(tmp_path):
    """Drawn stories have none of these."""
    create = "n1$ service create -d --no-resolve-image --name"
    lines = [
        *("seed 1", "cluster 1 1", *(f"{create} {name} web:1" for name in ("w", "x", "y", "z"))),
        f"{create} everywhere --mode global --mount source=own,target=/data web:1",
        *("n1$ service scale -d w=3", "n1$ service update -d --replicas=2 x", "n1$ service rm y z"),
        *("wait 5", "n1$ service update -d --force everywhere"),
    ]
    (file := tmp_path / "story").write_text("\n".join(lines))
    assert "0 of 1 failed" in simulate(file).stderr
