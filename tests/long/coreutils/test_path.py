"""The suite puts the Rust coreutils first on PATH, for the daemon and its children."""

import re
import shutil
import subprocess
from pathlib import Path

import pytest

from tests.integration.cluster.conftest import (  # noqa: F401 -- pytest finds fixtures by name
    _without_leftovers,
    make_cluster,
)
from tests.support.packages import ROOT
from tests.tidy.programs import LIST
from worker.replication.trees import read_output

FOLDER = ROOT / "dist/rust-coreutils"


def test_the_daemon_finds_them_first(make_cluster):  # noqa: F811 -- the fixture
    """It passes its PATH on."""
    cluster = make_cluster("rust", 1, 0, is_formed=False)
    variables = Path(f"/proc/{cluster.host('m1').daemon.pid}/environ").read_text().split("\0")
    path = next(text.removeprefix("PATH=") for text in variables if text.startswith("PATH="))
    assert shutil.which("cat", path=path) == str(FOLDER / "cat")


async def test_programs_of_backups_and_replication_find_them_first():
    """They get few other variables of the daemon."""
    pieces = [piece async for piece in read_output(("sh", "-c", "command -v cat"))]
    assert b"".join(pieces).decode() == f"{FOLDER / 'cat'}\n"


# Debian 13's package has no `stty`. Later versions document `-F`.
@pytest.mark.parametrize("program", sorted(LIST["coreutils"].keys() - {"stty"}))
@pytest.mark.parametrize("folder", [FOLDER, Path("/usr/bin")], ids=["rust", "gnu"])
def test_both_document_the_options_that_we_use(folder, program):
    """`packaging/programs.toml` lists them."""
    text = subprocess.check_output([folder / program, "--help"], text=True)
    documented = re.findall(r"(?m)(?:^ +|, )(--?[\w-]+)", text)
    assert set(LIST["coreutils"][program].split()) - set(documented) == set()
